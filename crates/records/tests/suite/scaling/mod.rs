//! Tests the autoscaler against a model of a job whose records flow at known rates.

mod failures;
mod model;
mod never_worse;
mod outcomes;
mod recordings;
mod settling;

use self::model::{Operator, Stream};

#[test]
fn a_fivefold_load_increase_takes_at_most_two_rescales_and_its_lag_clears_in_ten_minutes() {
    for offset in 0..6 {
        let mut stream = Stream::pipeline(2, 24.0);
        stream.run(120 + 10 * offset);
        stream.rate = 120.0;
        stream.run(600);
        assert!(stream.lag < 1.0, "{}", stream.lag);
        stream.run(7200);
        assert!(matches!(stream.slots()[..], [9 | 10] | [_, 9 | 10]), "{:?}", stream.rescales);
    }
}

#[test]
fn a_reason_names_the_lag_the_operator_and_the_change() {
    let mut stream = Stream::pipeline(4, 120.0);
    stream.lag = 30_000.0;
    stream.run(70);
    assert_eq!(stream.rescales[0].1, "lag is 4m and growing; enrich is 100% busy; 4 to 13");
}

#[test]
fn campaign_growth_stops_at_a_hot_key_and_resumes_when_it_is_gone() {
    let cases = [(0.6, 50.0), (0.3, 100.0), (0.9, 25.0)];
    for (hot_share, rate) in cases.into_iter().take(testkit::campaign_size(1, cases.len())) {
        let mut stream = Stream::pipeline(2, rate);
        stream.operators[1].hot_share = hot_share;
        stream.policy.max_parallelism = 100;
        stream.run(26 * 3600);
        assert!(stream.rescales.len() <= 2, "{:?}", stream.rescales);
        assert!(stream.limit().contains("skewed"), "{}", stream.limit());

        stream.operators[1].hot_share = 0.0;
        stream.lag = 0.0;
        stream.rate = 1000.0;
        stream.run(1800);
        assert!(stream.lag < 1.0 && stream.limit().is_empty(), "{:?}", stream.rescales);
    }
}

#[test]
fn growth_stops_at_a_slow_sink_and_leaves_the_other_operators_alone() {
    let mut stream = Stream::pipeline(2, 30.0);
    stream.operators[2].shared_limit = 15.0;
    stream.run(7200);
    assert!(stream.rescales.len() <= 2 && stream.operators[1].parallelism <= 4, "{:?}", stream.rescales);
    assert!(
        stream.limit().contains("sink is 100% busy") && stream.limit().contains("slow sink"),
        "{}",
        stream.limit()
    );
}

#[test]
fn an_operator_with_a_fixed_parallelism_is_not_scaled_and_is_reported_as_the_limit() {
    let mut stream = Stream::pipeline(1, 100.0);
    stream.operators[2].capacity = 40.0;
    stream.fixed.insert("sink".into());
    stream.run(3600);
    assert_eq!(stream.parallelism(), [1, 3, 1], "enrich is sized for what the sink takes");
    assert!(
        stream.limit().ends_with("it stays at 1, because the program has fixed sink at 1"),
        "{}",
        stream.limit()
    );
}

#[test]
fn a_source_gets_no_more_subtasks_than_it_has_partitions() {
    let mut stream =
        Stream::new(vec![Operator { partitions: Some(6), ..Operator::new("source", &[], 10.0) }], 90.0);
    stream.run(3600);
    assert_eq!(stream.parallelism(), [6]);
    assert!(stream.limit().ends_with("its source has only 6 partitions"), "{}", stream.limit());
}

#[test]
fn operators_with_a_forward_connection_keep_one_parallelism() {
    let mut stream = Stream::pipeline(1, 50.0);
    stream.operators[2].is_forward = true;
    stream.run(1800);
    assert_eq!(stream.parallelism(), [1, 4, 4]);
}

#[test]
fn a_job_does_not_shrink_while_it_works_off_a_lag() {
    let mut stream = Stream::pipeline(4, 5.0);
    stream.lag = 15_000.0;
    stream.policy.scale_down_after = "30s".parse().unwrap();
    stream.run(190);
    assert!(stream.lag > 0.0 && stream.rescales.is_empty(), "{:?}", stream.rescales);
}

#[test]
fn an_operator_that_is_not_yet_busy_is_not_reported_as_a_limit() {
    let mut stream = Stream::pipeline(1, 100.0);
    stream.operators[2].capacity = 80.0;
    stream.available_slots = 1;
    stream.fixed.insert("sink".into());
    stream.run(120);
    assert_eq!(stream.limit(), "");
}

#[test]
fn a_source_that_has_finished_does_not_keep_its_slots() {
    let mut stream = Stream::pipeline(4, 5.0);
    stream.operators.push(Operator { parallelism: 4, ..Operator::new("bounded", &[], 1e5) });
    stream.run_with(3600, |reading| reading.vertices[3].running_subtasks = 0);
    assert_eq!(stream.slots(), [2, 1]);
}

#[test]
fn a_paused_task_manager_is_no_reason_to_grow() {
    let mut stream = Stream::pipeline(4, 50.0);
    stream.run(120);
    let mut last = None;
    stream.run_with(30, |reading| {
        let times = &mut reading.vertices[1].subtask_times[0];
        *times = *last.get_or_insert(*times);
    });
    // The subtask was processing a record all that time.
    stream.run_with(300, |reading| reading.vertices[1].subtask_times[0].0 += 20_000.0);
    assert_eq!(stream.rescales, []);
}

#[test]
fn new_limits_apply_without_a_delay() {
    let mut stream = Stream::pipeline(8, 100.0);
    stream.policy.max_parallelism = 6;
    stream.run(120);
    assert_eq!(stream.parallelism(), [1, 6, 1]);
    stream.policy.min_parallelism = 2;
    stream.run(120);
    assert_eq!(stream.parallelism(), [2, 6, 2]);
}

#[test]
fn a_job_shrinks_only_if_that_empties_a_task_manager() {
    let mut stream = Stream::pipeline(4, 10.0);
    stream.slots_per_step = 4;
    stream.run(7200);
    assert_eq!(stream.rescales, []);
}
