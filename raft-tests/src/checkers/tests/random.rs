//! Generates valid random histories on the reference model, with concurrent clients, lost responses and leases.

use std::time::Duration;

use meta_types::{Compare, DeleteRangeRequest, KeyRange, Op, PutRequest, RangeRequest, Txn};
use proptest::prelude::*;

use super::scenario::{Scenario, get, list, put, swap};
use crate::history::{Input, Outcome};

/// A finite sequence of random choices. The scenario ends when it is exhausted.
struct Choices<'a>(std::slice::Iter<'a, u16>);

impl Choices<'_> {
    /// A number below `bound`.
    fn below(&mut self, bound: u64) -> Option<u64> {
        self.0.next().map(|drawn| u64::from(*drawn) % bound)
    }
}

/// `None` if idle; otherwise the pending operation's index, and its outcome once it was executed.
type Client = Option<(usize, Option<Outcome>)>;

const CLIENTS: u64 = 5;

/// Builds the scenario that the random numbers describe.
pub fn scenario(drawn: &[u16]) -> Scenario {
    let mut choices = Choices(drawn.iter());
    let mut scenario = Scenario::new();
    let mut clients: Vec<Client> = vec![None; CLIENTS as usize];
    let watches = [scenario.watch(90, "", 0), scenario.watch(91, "k/", 2)];
    let mut late = Vec::new();
    while step(&mut scenario, &mut clients, &mut late, &mut choices).is_some() {}
    // Execute the operations whose clients gave up.
    for index in late {
        scenario.execute(index);
    }
    scenario.advance_ms(1);
    watches.into_iter().for_each(|watch| scenario.deliver(watch));
    scenario
}

fn step(
    scenario: &mut Scenario,
    clients: &mut [Client],
    late: &mut Vec<usize>,
    choices: &mut Choices<'_>,
) -> Option<()> {
    let client_id = choices.below(CLIENTS)?;
    match choices.below(10)? {
        0 => scenario.tick_leases(500 * choices.below(4)?),
        1 => scenario.advance_ms(1),
        2 => drop(scenario.complete(50 + client_id, list(""))),
        _ => {}
    }
    let client = &mut clients[client_id as usize];
    *client = match client.take() {
        None => Some((scenario.call(client_id, input(scenario, choices)?), None)),
        // Some operations are never executed, and some only after their client has given up.
        Some((index, None)) => match choices.below(12)? {
            0 => None,
            1 => {
                late.push(index);
                None
            }
            _ => {
                let outcome = scenario.execute(index);
                Some((index, Some(outcome)))
            }
        },
        Some((index, Some(outcome))) => {
            if choices.below(10)? > 0 {
                scenario.ret(index, outcome);
            }
            None
        }
    };
    Some(())
}

fn input(scenario: &Scenario, choices: &mut Choices<'_>) -> Option<Input> {
    let key = format!("k/{}", choices.below(4)?);
    // The operation's index makes the value unique.
    let value = scenario.history.operations.len().to_string();
    let revision = scenario.revision();
    let one = KeyRange::one(key.clone());
    Some(match choices.below(13)? {
        0..=2 => put(&key, &value),
        3 => Input::Put(PutRequest {
            key: key.into(),
            value: value.into(),
            lease: 1 + choices.below(3)? as i64,
            prev_kv: true,
            ..PutRequest::default()
        }),
        4 => Input::DeleteRange(DeleteRangeRequest { range: one, prev_kv: choices.below(2)? == 0 }),
        5 => Input::DeleteRange(DeleteRangeRequest { range: KeyRange::prefix("k/"), prev_kv: true }),
        6 => swap(&key, revision - choices.below(2)? as i64, &value),
        7 => Input::Txn(Txn {
            compare: vec![Compare::absent(key.clone())],
            success: vec![Op::put(key, value), Op::Range(RangeRequest::prefix("k/"))],
            failure: vec![Op::delete(key_of(choices)?)],
        }),
        8 => get(&key),
        9 => Input::Range(RangeRequest { serializable: true, ..RangeRequest::get(key) }),
        10 => Input::LeaseGrant { id: 1 + choices.below(3)? as i64, ttl: Duration::from_secs(2) },
        11 => match choices.below(3)? {
            0 => Input::LeaseRevoke(1 + choices.below(3)? as i64),
            1 => Input::LeaseTimeToLive(1 + choices.below(3)? as i64),
            _ => Input::LeaseKeepAlive(1 + choices.below(3)? as i64),
        },
        _ => list("k/"),
    })
}

fn key_of(choices: &mut Choices<'_>) -> Option<String> {
    Some(format!("k/{}", choices.below(4)?))
}

/// Generates the random numbers for a scenario of up to a few hundred operations.
pub fn drawn() -> impl Strategy<Value = Vec<u16>> {
    proptest::collection::vec(any::<u16>(), 100..900)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, ..ProptestConfig::default() })]

    #[test]
    fn every_history_of_the_model_is_valid(drawn in drawn()) {
        let (figures, found) = scenario(&drawn).check();
        prop_assert_eq!(found, vec![]);
        prop_assert!(figures.operations > 0);
    }
}
