//! Tests the autoscaler on jobs whose busy time does not show their load, so that it must judge a rescale by its
//! outcome.

use super::model::{ENRICH, Operator, Pipeline, SINK, Stream, Work};

struct FetchingSource {
    parallelism: u32,
    records_per_second: f64,
}

/// Returns a job with one source, whose subtasks each fetch 12 records a second and always look idle.
fn fetching(FetchingSource { parallelism, records_per_second: rate }: FetchingSource) -> Stream {
    Stream::new(
        vec![Operator { parallelism, work: Work::Fetches, ..Operator::new("source", &[], 12.0) }],
        rate,
    )
}

#[test]
fn a_shrink_after_which_the_lag_grows_is_undone_and_not_repeated() {
    let mut stream = fetching(FetchingSource { parallelism: 2, records_per_second: 20.0 });
    // Stay below a day, after which the autoscaler forgets the outcome of a rescale.
    stream.run_secs(20 * 3600);
    assert_eq!(stream.slots_after_each_rescale(), [1, 2]);
    assert!(stream.lag < 1.0 && stream.rescales[1].reason.ends_with("source waits for its fetches; 1 to 2"));
}

#[test]
fn a_throttled_source_is_scaled_up_once_as_a_trial_and_grows_when_the_throttle_is_lifted() {
    let mut stream = fetching(FetchingSource { parallelism: 4, records_per_second: 100.0 });
    stream.throttle = 30.0;
    stream.run_secs(20 * 3600);
    assert_eq!(stream.slots_after_each_rescale(), [8, 4]);
    assert!(
        stream.reported_limit().contains("more subtasks do not fetch more"),
        "{}",
        stream.reported_limit()
    );

    stream.throttle = f64::INFINITY;
    stream.lag = 0.0;
    stream.run_secs(1200);
    assert!(stream.lag < 1.0, "{:?}", stream.rescales);
}

#[test]
fn a_baseline_from_the_future_expires_within_a_day() {
    let mut stream = fetching(FetchingSource { parallelism: 4, records_per_second: 100.0 });
    stream.throttle = 30.0;
    stream.run_secs(3600);
    assert_eq!(stream.slots_after_each_rescale(), [8, 4]);
    // A baseline is an operator's throughput before its last growth. It keeps the failed trial from being repeated.
    // Date it a year ahead, as a wrong clock would.
    stream.baselines.values_mut().for_each(|baseline| baseline.at_ms += 365 * 86_400_000);
    stream.run_secs(25 * 3600);
    assert_eq!(stream.slots_after_each_rescale(), [8, 4, 8, 4]);
}

#[test]
fn a_job_does_not_shrink_while_its_lag_grows() {
    let mut stream = Stream::pipeline(Pipeline { enrich_parallelism: 16, records_per_second: 100.0 });
    // The source reads only a fifth of its input, so `enrich` looks nearly idle.
    stream.throttle = 20.0;
    stream.run_secs(7200);
    assert_eq!(stream.parallelism(), [1, 16, 1]);
}

#[test]
fn a_job_with_a_blocked_sink_keeps_its_size_and_catches_up_afterwards() {
    let mut stream = Stream::pipeline(Pipeline { enrich_parallelism: 4, records_per_second: 50.0 });
    stream.operators[SINK].capacity = 60.0;
    stream.policy.scale_down_after = "1m".parse().unwrap();
    stream.run_secs(300);
    stream.operators[SINK].shared_limit = 0.0;
    stream.run_secs(300);
    assert_eq!(stream.rescales, []);
    assert_eq!(stream.reported_limit(), "sink is blocked: it is busy, but processes no records");

    stream.operators[SINK].shared_limit = f64::INFINITY;
    stream.run_secs(600);
    assert!(stream.lag < 1.0, "{} {:?}", stream.lag, stream.rescales);
}

/// The first Flink window after a restart also holds the records that arrived during the pause, so it fires for longer.
/// `policy.window` is unrelated: it is the time over which the autoscaler measures the load.
#[test]
fn a_large_first_flink_window_after_a_restart_is_no_reason_to_grow() {
    let mut stream = Stream::pipeline(Pipeline { enrich_parallelism: 4, records_per_second: 52.0 });
    stream.operators[ENRICH].work = Work::Windows(10);
    stream.policy.window = "30s".parse().unwrap();
    for _ in 0..3 {
        stream.restart();
        stream.run_secs(300);
    }
    assert_eq!(stream.rescales, []);
}

#[test]
fn a_job_grows_as_far_as_a_slow_database_needs_and_shrinks_when_that_has_recovered() {
    // For `seconds`, a slow database reduces each subtask of `enrich` from 200 to `slow_capacity` records a second.
    for (slow_capacity, seconds) in [(2.0, 150), (2.0, 1500), (5.0, 1500), (0.5, 1500)] {
        let mut stream = Stream::pipeline(Pipeline { enrich_parallelism: 1, records_per_second: 20.0 });
        stream.policy.max_parallelism = 120;
        stream.operators[ENRICH].capacity = 200.0;
        stream.run_secs(300);
        stream.operators[ENRICH].capacity = slow_capacity;
        stream.run_secs(seconds);
        assert!(
            stream.keeps_up(20.0) && stream.reported_limit().is_empty(),
            "{} {:?}",
            stream.reported_limit(),
            stream.rescales
        );
        stream.operators[ENRICH].capacity = 200.0;
        stream.run_secs(2 * 3600);
        assert_eq!(stream.parallelism(), [1, 1, 1], "{:?}", stream.rescales);
    }
}

#[test]
fn a_busy_pipeline_does_not_hide_the_slow_fetches_of_another() {
    let mut stream = fetching(FetchingSource { parallelism: 1, records_per_second: 20.0 });
    // A second source, which may not be scaled. It reads in step with the first, 12 records a second, so it is 99% busy.
    stream.operators.push(Operator::new("other", &[], 12.1));
    stream.fixed.insert("other".into());
    stream.run_secs(90);
    assert_eq!(stream.parallelism(), [2, 1]);
}
