//! Tests jobs whose busy time does not show their load.

use proptest::collection::vec;
use proptest::prelude::any;
use proptest::test_runner::{Config, RngSeed, TestRunner};

use super::model::{Operator, Stream, Work};

/// A source whose subtasks each fetch 12 records a second.
fn fetching(parallelism: u32, rate: f64) -> Stream {
    Stream::new(
        vec![Operator { parallelism, work: Work::Fetches, ..Operator::new("source", &[], 12.0) }],
        rate,
    )
}

#[test]
fn a_shrink_after_which_the_lag_grows_is_undone_and_not_repeated() {
    let mut stream = fetching(2, 20.0);
    stream.run(20 * 3600);
    assert_eq!(stream.slots(), [1, 2]);
    assert!(stream.lag < 1.0 && stream.rescales[1].1.ends_with("source waits for its fetches; 1 to 2"));
}

#[test]
fn a_throttled_source_gets_one_trial_and_grows_when_the_limit_is_lifted() {
    let mut stream = fetching(4, 100.0);
    stream.throttle = 30.0;
    stream.run(20 * 3600);
    assert_eq!(stream.slots(), [8, 4]);
    assert!(stream.limit().contains("more subtasks do not fetch more"), "{}", stream.limit());

    (stream.throttle, stream.lag) = (f64::INFINITY, 0.0);
    stream.run(1200);
    assert!(stream.lag < 1.0, "{:?}", stream.rescales);
}

#[test]
fn a_job_does_not_shrink_while_its_lag_grows() {
    let mut stream = Stream::pipeline(16, 100.0);
    stream.throttle = 20.0;
    stream.run(7200);
    assert_eq!(stream.parallelism(), [1, 16, 1]);
}

#[test]
fn a_job_with_a_blocked_sink_keeps_its_size_and_catches_up_afterwards() {
    let mut stream = Stream::pipeline(4, 50.0);
    (stream.operators[2].capacity, stream.policy.scale_down_after) = (60.0, "1m".parse().unwrap());
    stream.run(300);
    stream.operators[2].shared_limit = 0.0;
    stream.run(300);
    assert_eq!(stream.rescales, []);
    assert_eq!(stream.limit(), "sink is blocked: it is busy, but processes no records");

    stream.operators[2].shared_limit = f64::INFINITY;
    stream.run(600);
    assert!(stream.lag < 1.0, "{} {:?}", stream.lag, stream.rescales);
}

#[test]
fn a_source_that_has_read_all_is_neither_overloaded_nor_blocked() {
    let mut stream = Stream::new(vec![Operator::new("table", &[], 0.0)], 0.0);
    stream.run_with(600, |reading| reading.vertices[0].has_read_all = true);
    assert_eq!((stream.slots(), stream.limit()), (vec![], String::new()));
}

#[test]
fn a_generated_pipeline_that_kept_up_comes_to_rest_without_a_lag_or_a_limit() {
    let config =
        Config { cases: 60, rng_seed: RngSeed::Fixed(81), failure_persistence: None, ..Config::default() };
    let stages = vec((1..12_u32, 0.1..0.8, any::<bool>()), 1..5);
    let outcome = TestRunner::new(config).run(&stages, |stages| {
        let operator = |(at, (parallelism, load, looks_idle)): (usize, (u32, f64, bool))| {
            let hidden = if at == 0 { Work::Fetches } else { Work::Requests };
            let (inputs, capacity) =
                (Vec::from_iter(at.checked_sub(1)), 100.0 / load / f64::from(parallelism));
            let work = if looks_idle { hidden } else { Work::InTask };
            Operator { parallelism, work, ..Operator::new(&at.to_string(), &inputs, capacity) }
        };
        let mut stream = Stream::new(stages.into_iter().enumerate().map(operator).collect(), 100.0);
        stream.policy.scale_down_after = "5m".parse().unwrap();
        stream.run(4 * 3600);
        let count = stream.rescales.len();
        stream.run(3600);
        let is_well = stream.rescales.len() == count && stream.lag < 1.0 && stream.limit().is_empty();
        assert!(is_well, "{} {} {:#?}", stream.lag, stream.limit(), stream.rescales);
        Ok(())
    });
    outcome.unwrap();
}
