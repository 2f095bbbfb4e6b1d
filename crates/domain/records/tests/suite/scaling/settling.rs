//! Checks on generated graphs that the autoscaler converges, within its limits and with enough capacity.

use proptest::collection::vec;
use proptest::prelude::{Strategy, any};
use proptest::sample::{Index, select};
use proptest::test_runner::{Config, RngSeed, TestRunner};

use super::model::{Operator, Stream};

/// The limit in the policy of `Stream::new`.
const MAX_PARALLELISM: u32 = 24;

fn graphs() -> impl Strategy<Value = Vec<Operator>> {
    let partitions_or_key_groups = select(vec![None, Some(7), Some(12), Some(128), Some(720)]);
    let operator =
        (vec(any::<Index>(), 0..3), 5.0..500.0, 0.05..3.0, partitions_or_key_groups, 1..8_u32, 0..8_u8);
    vec(operator, 1..8).prop_map(|all| {
        let operator = |(
            index,
            (inputs, capacity, selectivity, partitions_or_key_groups, parallelism, skew_draw),
        ): (usize, (Vec<Index>, _, _, _, u32, _))| {
            // An operator reads only from earlier ones, so the first is a source.
            let mut inputs: Vec<_> =
                inputs.iter().filter(|_| index > 0).map(|input| input.index(index)).collect();
            inputs.sort_unstable();
            inputs.dedup();
            let (partitions, key_groups) = if inputs.is_empty() {
                (partitions_or_key_groups, None)
            } else {
                (None, partitions_or_key_groups)
            };
            // One keyed operator in eight has a hot key.
            let hot_share = if skew_draw == 0 && key_groups.is_some() { 0.3 } else { 0.0 };
            let base = Operator::new(&index.to_string(), &inputs, capacity);
            Operator { selectivity, partitions, key_groups, parallelism, hot_share, ..base }
        };
        all.into_iter().enumerate().map(operator).collect()
    })
}

#[test]
fn campaign_the_autoscaler_converges_on_generated_graphs() {
    let cases = testkit::campaign_size(10, 150);
    let config =
        Config { cases, rng_seed: RngSeed::Fixed(69), failure_persistence: None, ..Config::default() };
    let outcome = TestRunner::new(config).run(&(graphs(), vec(1.0..300.0, 1..3)), |(operators, rates)| {
        let mut stream = Stream::new(operators, 0.0);
        stream.policy.scale_down_after = "5m".parse().unwrap();
        for rate in rates {
            stream.rate = rate;
            stream.lag = 0.0;
            stream.rescales = Vec::new();
            stream.run_secs(3 * 3600);
            let count = stream.rescales.len();
            stream.run_secs(1800);
            let is_at_rest = stream.rescales.len() == count;
            assert!(count <= 8 && is_at_rest, "{:#?}", stream.rescales);
            // The job has caught up to within a minute, or the autoscaler says what limits it.
            assert!(
                stream.lag < 60.0 * rate || !stream.reported_limit().is_empty(),
                "{} {:#?}",
                stream.lag,
                stream.rescales
            );
            let is_allowed = |operator: &Operator| {
                let most_subtasks = operator.key_groups.or(operator.partitions).unwrap_or(u32::MAX);
                operator.parallelism <= most_subtasks.min(MAX_PARALLELISM)
            };
            assert!(stream.operators.iter().all(is_allowed));
        }
        Ok(())
    });
    outcome.unwrap();
}
