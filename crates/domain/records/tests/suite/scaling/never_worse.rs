//! Checks on generated graphs, with every kind of operator, that the autoscaler does not make a job worse.

use std::collections::BTreeSet;

use proptest::collection::vec;
use proptest::prelude::{Strategy, any};
use proptest::sample::{Index, select};
use proptest::test_runner::{Config, RngSeed, TestRunner};
use records::progress::{Judge, Meter};

use super::model::{Operator, Stream, Work};

const RATE: f64 = 100.0;
const READINGS_PER_HOUR: u32 = 360;
/// The kinds of work that a generated source, or another operator, is drawn from.
const SOURCES: [Work; 4] = [Work::InTask, Work::Fetches, Work::Ended, Work::OneSplit];
const OTHERS: [Work; 6] =
    [Work::InTask, Work::Requests, Work::Requests, Work::Timers, Work::Windows(10), Work::Windows(25)];

/// Generates graphs that keep up with `RATE`. The first operator is a source that reports its lag.
fn graphs() -> impl Strategy<Value = Vec<Operator>> {
    let partitions_or_key_groups = select(vec![None, Some(12), Some(128)]);
    // The loop below names the parts of this tuple.
    let operator = (
        vec(any::<Index>(), 0..3),
        any::<Index>(),
        1..12_u32,
        partitions_or_key_groups,
        0..2_u8,
        0.2..2.0,
        0.05..0.8_f64,
    );
    vec(operator, 1..7).prop_filter_map("the graph does not keep up with the rate", |all| {
        let mut stream = Stream::new(Vec::new(), RATE);
        for (
            index,
            (inputs, kind, parallelism, partitions_or_key_groups, sharing_group, selectivity, load),
        ) in all.into_iter().enumerate()
        {
            // An operator reads from earlier ones, but not from a window, which has its own sink.
            let senders: Vec<_> = (0..index)
                .filter(|index| !matches!(stream.operators[*index].work, Work::Windows(_)))
                .collect();
            let inputs: BTreeSet<_> =
                inputs.iter().filter(|_| index > 0).map(|input| *input.get(&senders)).collect();
            // Only the first two kinds of source report a lag.
            let (kinds, partitions, key_groups) = match index {
                0 => (&SOURCES[..2], partitions_or_key_groups, None),
                _ if inputs.is_empty() => (&SOURCES[..], None, None),
                _ => (&OTHERS[..], None, partitions_or_key_groups),
            };
            let base = Operator::new(&index.to_string(), &Vec::from_iter(inputs), 1.0);
            let work = *kind.get(kinds);
            let must_be_keyed = matches!(work, Work::Timers | Work::Windows(_));
            let key_groups = if must_be_keyed { Some(key_groups.unwrap_or(720)) } else { key_groups };
            stream.operators.push(Operator {
                work,
                parallelism,
                partitions,
                key_groups,
                sharing_group,
                selectivity,
                ..base
            });
            // The model makes all sources read in step. Give this one ample capacity, so that it never limits the
            // others.
            let load = if work == Work::OneSplit { 0.001 } else { load };
            // Choose the capacity so that `RATE` uses the share `load` of it.
            stream.operators[index].capacity = (RATE / load / stream.limits()[index]).max(0.01);
        }
        stream.keeps_up(1.1 * RATE).then_some(stream.operators)
    })
}

/// Runs `test` on each graph. Its second argument is the index of a random operator that gets records and has not ended.
fn check(test: impl Fn(Stream, usize)) {
    let cases = testkit::campaign_size(10, 300);
    let config = Config {
        cases,
        rng_seed: RngSeed::Fixed(81),
        failure_persistence: None,
        max_shrink_iters: 10,
        ..Config::default()
    };
    let outcome =
        TestRunner::new(config).run(&(graphs(), 1..5_u32, any::<Index>()), |(operators, slots, chosen)| {
            let mut stream = Stream::new(operators, RATE);
            stream.slots_per_step = slots;
            stream.policy.scale_down_after = "5m".parse().unwrap();
            let is_working = |index: &usize| {
                stream.volumes()[*index] > 0.0 && stream.operators[*index].work != Work::OneSplit
            };
            let chosen = *chosen.get(&Vec::from_iter((0..stream.operators.len()).filter(is_working)));
            test(stream, chosen);
            Ok(())
        });
    outcome.unwrap();
}

#[test]
fn campaign_a_job_that_kept_up_recovers_from_a_bad_rescale_within_two_decisions() {
    check(|mut stream, _| {
        // The number of rescales after which the job last kept up, and the seconds for which it has been behind since.
        let (mut kept_up_after, mut behind_for) = (0, 0);
        for _ in 0..3 * READINGS_PER_HOUR {
            let count = stream.rescales.len();
            stream.run_secs(10);
            if stream.rescales.len() > count && stream.keeps_up(RATE) {
                kept_up_after = stream.rescales.len();
            }
            behind_for = if stream.rescales.len() == kept_up_after { 0 } else { behind_for + 10 };
            // At most two rescales may leave the job behind: the one that made it too slow, and the first correction.
            assert!(
                stream.rescales.len() <= kept_up_after + 2 && behind_for <= 600,
                "{behind_for} s: {:#?}",
                stream.rescales
            );
        }
        // Afterwards there is no further rescale, and the lag is less than 30 s of input.
        let count = stream.rescales.len();
        stream.run_secs(1800);
        assert!(
            stream.rescales.len() == count && stream.lag < 30.0 * RATE,
            "the autoscaler must settle: {:#?}",
            stream.rescales
        );
    });
}

#[test]
fn campaign_a_scale_up_that_did_not_help_is_not_repeated() {
    check(|mut stream, limited| {
        // An external system limits the operator to 70% of its input, whatever its parallelism.
        stream.operators[limited].shared_limit = 0.7 * RATE * stream.volumes()[limited];
        let first = stream.operators[limited].parallelism;
        let mut has_tried_growth = false;
        for _ in 0..2 * READINGS_PER_HOUR {
            let before = stream.operators[limited].parallelism;
            stream.run_secs(10);
            let after = stream.operators[limited].parallelism;
            assert!(!has_tried_growth || after <= before, "{:#?}", stream.rescales);
            // A growth of less than a quarter is lost in the noise, and is judged together with the next.
            has_tried_growth |= 4 * after >= 5 * first;
        }
        assert!(stream.rescales.len() <= 5, "{:#?}", stream.rescales);
    });
}

#[test]
fn campaign_a_job_keeps_its_size_while_an_operator_is_down() {
    check(|mut stream, down| {
        stream.policy.scale_down_after = "10m".parse().unwrap();
        // The outage starts before a scale-down can be due, and lasts beyond that time.
        stream.run_secs(480);
        let count = stream.rescales.len();
        stream.operators[down].shared_limit = 0.0;
        stream.run_secs(600);
        // A source that cannot fetch looks like one without input.
        assert!(
            stream.rescales.len() == count || stream.operators[down].work == Work::Fetches,
            "{:#?}",
            stream.rescales
        );
        stream.operators[down].shared_limit = f64::INFINITY;
        stream.run_secs(3 * 3600);
        assert!(
            stream.lag < 30.0 * RATE,
            "{} {} {:#?}",
            stream.lag,
            stream.reported_limit(),
            stream.rescales
        );
    });
}

#[test]
fn campaign_a_healthy_job_reports_no_problem() {
    check(|mut stream, _| {
        let (mut meter, mut judge) = (Meter::default(), Judge::default());
        for _ in 0..READINGS_PER_HOUR {
            let rescales = stream.rescales.clone();
            stream.run_secs_with(10, |reading| {
                // Every rescale restarts the job, but the model does not count restarts.
                reading.restarts = Some(rescales.len() as u64);
                let totals = meter.measure(reading, 0).totals;
                assert_eq!(judge.observe(reading, &totals, None, reading.now_ms), [], "{rescales:#?}");
            });
            assert_eq!(stream.reported_limit(), "", "{rescales:#?}");
        }
    });
}
