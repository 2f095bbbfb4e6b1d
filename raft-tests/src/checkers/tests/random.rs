//! Generates random histories with concurrent clients, lost responses and leases. The reference model executes every
//! operation, so the histories are valid, and the checkers must accept them.

use std::time::Duration;

use kv_types::{Compare, DeleteRangeRequest, KeyRange, Op, PutRequest, RangeRequest, Txn};
use proptest::prelude::*;

use super::scenario::{LEASE_TICK_MS, Scenario, compare_and_set, get, list, put};
use crate::history::{Input, Outcome};

struct Choices<'a>(std::slice::Iter<'a, u16>);

impl Choices<'_> {
    fn below(&mut self, bound: u64) -> Option<u64> {
        self.0.next().map(|number| u64::from(*number) % bound)
    }
}

/// A client's operation in flight: its index in the history, and its outcome once the model has executed it.
type InFlight = (usize, Option<Outcome>);

const CLIENTS: u64 = 5;

pub(crate) fn scenario(numbers: &[u16]) -> Scenario {
    let mut choices = Choices(numbers.iter());
    let mut scenario = Scenario::new();
    let mut clients: Vec<Option<InFlight>> = vec![None; CLIENTS as usize];
    // Client 90 watches all keys from now on (revision 0). Client 91 watches the prefix `k/` from revision 2.
    let watches = [scenario.watch(90, "", 0), scenario.watch(91, "k/", 2)];
    let mut timed_out = Vec::new();
    while step(&mut scenario, &mut clients, &mut timed_out, &mut choices).is_some() {}
    // An operation may still take effect after its client has timed out.
    for index in timed_out {
        scenario.execute(index);
    }
    scenario.advance_ms(1);
    watches.into_iter().for_each(|watch| scenario.deliver(watch));
    scenario
}

/// Moves a random client one stage on: invoke, execute, respond. Returns `None` when the choices are exhausted.
fn step(
    scenario: &mut Scenario,
    clients: &mut [Option<InFlight>],
    timed_out: &mut Vec<usize>,
    choices: &mut Choices<'_>,
) -> Option<()> {
    let client_id = choices.below(CLIENTS)?;
    // Sometimes time passes first, or an extra client (50 and above) reads every key.
    match choices.below(10)? {
        0 => scenario.tick_leases(LEASE_TICK_MS * choices.below(4)?),
        1 => scenario.advance_ms(1),
        2 => drop(scenario.complete(50 + client_id, list(""))),
        _ => {}
    }
    let client = &mut clients[client_id as usize];
    *client = match client.take() {
        None => Some((scenario.invoke(client_id, random_input(scenario, choices)?), None)),
        // Some operations are never executed, and some only after their client has given up.
        Some((index, None)) => match choices.below(12)? {
            0 => None,
            1 => {
                timed_out.push(index);
                None
            }
            _ => Some((index, Some(scenario.execute(index)))),
        },
        Some((index, Some(outcome))) => {
            let response_arrives = choices.below(10)? > 0;
            if response_arrives {
                scenario.respond(index, outcome);
            }
            None
        }
    };
    Some(())
}

fn random_input(scenario: &Scenario, choices: &mut Choices<'_>) -> Option<Input> {
    let key = random_key(choices)?;
    // The operation's index makes the value unique.
    let value = scenario.history.operations.len().to_string();
    let revision = scenario.revision();
    let single_key = KeyRange::one(key.clone());
    Some(match choices.below(13)? {
        0..=2 => put(&key, &value),
        3 => Input::Put(PutRequest {
            key: key.into(),
            value: value.into(),
            lease: 1 + choices.below(3)? as i64,
            prev_kv: true,
            ..PutRequest::default()
        }),
        4 => Input::DeleteRange(DeleteRangeRequest { range: single_key, prev_kv: choices.below(2)? == 0 }),
        5 => Input::DeleteRange(DeleteRangeRequest { range: KeyRange::prefix("k/"), prev_kv: true }),
        6 => compare_and_set(&key, revision - choices.below(2)? as i64, &value),
        7 => Input::Txn(Txn {
            compare: vec![Compare::absent(key.clone())],
            success: vec![Op::put(key, value), Op::Range(RangeRequest::prefix("k/"))],
            failure: vec![Op::delete(random_key(choices)?)],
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

fn random_key(choices: &mut Choices<'_>) -> Option<String> {
    Some(format!("k/{}", choices.below(4)?))
}

pub(crate) fn random_numbers() -> impl Strategy<Value = Vec<u16>> {
    proptest::collection::vec(any::<u16>(), 100..900)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, ..ProptestConfig::default() })]

    #[test]
    fn every_history_of_the_model_is_valid(numbers in random_numbers()) {
        let (counts, findings) = scenario(&numbers).check();
        prop_assert_eq!(findings, vec![]);
        prop_assert!(counts.operations > 0);
    }
}
