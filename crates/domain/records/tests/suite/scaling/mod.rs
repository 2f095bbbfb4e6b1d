//! Tests the autoscaler against a model of a job whose records flow at known rates.
//!
//! Unless a test changes them, these values apply. The autoscaler gets a *reading* of the job's metrics every 10 s, and
//! judges the load over a window of 1 minute. It aims at 70% busy time and at most 24 subtasks. It shrinks a job after 30
//! minutes of low load, by at most half at a time. A subtask of `enrich` processes 20 records a second.
//! `lag < 1.0` means that the job has caught up.

mod failures;
mod model;
mod never_worse;
mod outcomes;
mod recordings;
mod settling;

use self::model::{ENRICH, Operator, Pipeline, SINK, Stream};

#[test]
fn a_fivefold_load_increase_takes_at_most_two_rescales_and_its_lag_clears_in_ten_minutes() {
    // Try the increase at each of the six readings of a window.
    for offset in 0..6 {
        let mut stream = Stream::pipeline(Pipeline { enrich_parallelism: 2, records_per_second: 24.0 });
        stream.run_secs(120 + 10 * offset);
        stream.rate = 120.0;
        stream.run_secs(600);
        assert!(stream.lag < 1.0, "{}", stream.lag);
        stream.run_secs(7200);
        // One or two rescales, of which the last ends at 9 or 10 slots.
        assert!(
            matches!(stream.slots_after_each_rescale()[..], [9 | 10] | [_, 9 | 10]),
            "{:?}",
            stream.rescales
        );
    }
}

#[test]
fn the_reason_for_a_rescale_names_the_lag_the_operator_and_the_change() {
    let mut stream = Stream::pipeline(Pipeline { enrich_parallelism: 4, records_per_second: 120.0 });
    stream.lag = 30_000.0;
    stream.run_secs(70);
    assert_eq!(stream.rescales[0].reason, "lag is 4m and growing; enrich is 100% busy; 4 to 13");
}

#[test]
fn campaign_growth_stops_at_a_hot_key_and_resumes_when_it_is_gone() {
    let cases = [(0.6, 50.0), (0.3, 100.0), (0.9, 25.0)];
    for (hot_share, rate) in cases.into_iter().take(testkit::campaign_size(1, cases.len())) {
        let mut stream = Stream::pipeline(Pipeline { enrich_parallelism: 2, records_per_second: rate });
        stream.operators[ENRICH].hot_share = hot_share;
        stream.policy.max_parallelism = 100;
        // Run for more than a day, after which the autoscaler may retry a growth that has not helped.
        stream.run_secs(26 * 3600);
        assert!(stream.rescales.len() <= 2, "{:?}", stream.rescales);
        assert!(stream.reported_limit().contains("skewed"), "{}", stream.reported_limit());

        stream.operators[ENRICH].hot_share = 0.0;
        stream.lag = 0.0;
        stream.rate = 1000.0;
        stream.run_secs(1800);
        assert!(stream.lag < 1.0 && stream.reported_limit().is_empty(), "{:?}", stream.rescales);
    }
}

#[test]
fn growth_stops_at_a_slow_sink_and_leaves_the_other_operators_alone() {
    let mut stream = Stream::pipeline(Pipeline { enrich_parallelism: 2, records_per_second: 30.0 });
    stream.operators[SINK].shared_limit = 15.0;
    stream.run_secs(7200);
    assert!(stream.rescales.len() <= 2 && stream.operators[ENRICH].parallelism <= 4, "{:?}", stream.rescales);
    assert!(
        stream.reported_limit().contains("sink is 100% busy")
            && stream.reported_limit().contains("slow sink"),
        "{}",
        stream.reported_limit()
    );
}

#[test]
fn an_operator_with_a_fixed_parallelism_is_not_scaled_and_is_reported_as_the_limit() {
    let mut stream = Stream::pipeline(Pipeline { enrich_parallelism: 1, records_per_second: 100.0 });
    stream.operators[SINK].capacity = 40.0;
    stream.fixed.insert("sink".into());
    stream.run_secs(3600);
    assert_eq!(stream.parallelism(), [1, 3, 1], "enrich is sized for what the sink takes");
    assert!(
        stream.reported_limit().ends_with("it stays at 1, because the program has fixed sink at 1"),
        "{}",
        stream.reported_limit()
    );
}

#[test]
fn a_source_gets_no_more_subtasks_than_it_has_partitions() {
    let mut stream =
        Stream::new(vec![Operator { partitions: Some(6), ..Operator::new("source", &[], 10.0) }], 90.0);
    stream.run_secs(3600);
    assert_eq!(stream.parallelism(), [6]);
    assert!(
        stream.reported_limit().ends_with("its source has only 6 partitions"),
        "{}",
        stream.reported_limit()
    );
}

#[test]
fn operators_with_a_forward_connection_keep_one_parallelism() {
    let mut stream = Stream::pipeline(Pipeline { enrich_parallelism: 1, records_per_second: 50.0 });
    stream.operators[SINK].is_forward = true;
    stream.run_secs(1800);
    assert_eq!(stream.parallelism(), [1, 4, 4]);
}

#[test]
fn a_job_does_not_shrink_while_it_works_off_a_lag() {
    let mut stream = Stream::pipeline(Pipeline { enrich_parallelism: 4, records_per_second: 5.0 });
    stream.lag = 15_000.0;
    stream.policy.scale_down_after = "30s".parse().unwrap();
    // The job works off 75 records a second, so the lag lasts for 200 s.
    stream.run_secs(190);
    assert!(stream.lag > 0.0 && stream.rescales.is_empty(), "{:?}", stream.rescales);
}

/// The fixed sink is too slow for the input. But `enrich` gets no slots to grow, and passes on only 20 records a second,
/// so the sink is 25% busy.
#[test]
fn an_operator_that_would_limit_the_job_only_after_a_rescale_is_not_reported() {
    let mut stream = Stream::pipeline(Pipeline { enrich_parallelism: 1, records_per_second: 100.0 });
    stream.operators[SINK].capacity = 80.0;
    stream.available_slots = 1;
    stream.fixed.insert("sink".into());
    stream.run_secs(120);
    assert_eq!(stream.reported_limit(), "");
}

#[test]
fn a_source_that_has_finished_does_not_keep_its_slots() {
    let mut stream = Stream::pipeline(Pipeline { enrich_parallelism: 4, records_per_second: 5.0 });
    stream.operators.push(Operator { parallelism: 4, ..Operator::new("bounded", &[], 1e5) });
    let bounded = stream.operators.len() - 1;
    stream.run_secs_with(3600, |reading| reading.vertices[bounded].running_subtasks = 0);
    assert_eq!(stream.slots_after_each_rescale(), [2, 1]);
}

#[test]
fn a_paused_task_manager_is_no_reason_to_grow() {
    let mut stream = Stream::pipeline(Pipeline { enrich_parallelism: 4, records_per_second: 50.0 });
    stream.run_secs(120);
    stream.run_secs_with_a_frozen_subtask(30);
    // The subtask was processing a record during the pause, so its busy time jumps afterwards.
    stream.run_secs_with(300, |reading| {
        let (busy_ms, _) = &mut reading.vertices[ENRICH].subtask_times[0];
        *busy_ms += 20_000.0;
    });
    assert_eq!(stream.rescales, []);
}

/// A change of the policy's minimum or maximum does not wait for `scale_down_after`.
#[test]
fn new_limits_apply_without_a_delay() {
    let mut stream = Stream::pipeline(Pipeline { enrich_parallelism: 8, records_per_second: 100.0 });
    stream.policy.max_parallelism = 6;
    stream.run_secs(120);
    assert_eq!(stream.parallelism(), [1, 6, 1]);
    stream.policy.min_parallelism = 2;
    stream.run_secs(120);
    assert_eq!(stream.parallelism(), [2, 6, 2]);
}

#[test]
fn a_job_shrinks_only_if_that_empties_a_task_manager() {
    let mut stream = Stream::pipeline(Pipeline { enrich_parallelism: 4, records_per_second: 10.0 });
    // One subtask would be enough, but all four slots belong to one TaskManager.
    stream.slots_per_step = 4;
    stream.run_secs(7200);
    assert_eq!(stream.rescales, []);
}
