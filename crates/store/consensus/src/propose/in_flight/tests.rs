//! Tests how a replica batches its proposals and tracks them until they are applied.
//!
//! Each command gets a sequence number. Number 1 is the *registration* of this proposer, so the first client command
//! has number 2. `take` returns the next batch to send, `settle` reports that a command was applied, and `abandon`
//! means that its caller stopped waiting. A batch's `low_water` is the lowest number that is still pending.

use std::time::Duration;

use fair_queue::Flow;
use kv_types::Response as Applied;

use super::*;

const OVERLOADED: ProposeError = ProposeError::NotSent(NotSent::Overloaded);
const NO_LEADER: ProposeError = ProposeError::NotSent(NotSent::NoLeader);

fn unregistered(max_batches: usize) -> InFlight {
    let limits = ProposerOptions { max_bytes: 1000, max_batches, ..ProposerOptions::default() };
    InFlight::new(limits, Bytes::from_static(b"register"))
}

/// Returns a proposer whose registration has been applied, with at most `max_batches` batches in flight.
fn registered(max_batches: usize) -> InFlight {
    let mut in_flight = unregistered(max_batches);
    in_flight.take();
    in_flight.settle(REGISTRATION, done());
    in_flight
}

fn done() -> Outcome {
    Outcome { revision: 1, result: Ok(Applied::Done) }
}

/// Returns a caller. `flow` identifies a client for fair queuing, and is `None` for the replica's own commands.
fn waiter(flow: Option<Flow>) -> Waiter {
    Waiter { flow, since: Instant::now(), deadline: Instant::now() + Duration::from_secs(7) }
}

fn client() -> Waiter {
    waiter(Some(Flow::of("client")))
}

fn add(in_flight: &mut InFlight) -> (Ticket, Response) {
    in_flight.add(Bytes::from_static(b"a"), client()).unwrap()
}

fn seqs(taken: &OutgoingBatch) -> Vec<u64> {
    taken.commands.iter().map(|(seq, _)| *seq).collect()
}

#[test]
fn the_registration_is_sent_first_in_a_batch_of_its_own() {
    let mut in_flight = unregistered(2);
    let _waiting = add(&mut in_flight);
    let first = in_flight.take().unwrap();
    assert_eq!((seqs(&first), first.low_water), (vec![REGISTRATION], REGISTRATION));
    assert!(in_flight.take().is_none(), "nothing is sent before the registration is applied");
    in_flight.settle(REGISTRATION, done());
    let second = in_flight.take().unwrap();
    assert_eq!((seqs(&second), second.low_water), (vec![2], 2));
}

#[test]
fn a_command_that_is_settled_just_after_its_timeout_is_not_reported_as_unsent() {
    let mut in_flight = registered(1);
    let (applied, _response) = add(&mut in_flight);
    in_flight.take();
    let (queued, _response) = add(&mut in_flight);
    in_flight.settle(2, done());
    assert_eq!(in_flight.abandon(applied, client()), None);
    assert!(matches!(in_flight.abandon(queued, client()), Some(ProposeError::NotSent(_))));
}

#[test]
fn a_single_caller_is_not_concurrent() {
    let mut in_flight = registered(1);
    add(&mut in_flight);
    assert!(!in_flight.has_concurrent_callers());
    add(&mut in_flight);
    assert!(in_flight.has_concurrent_callers());
    seqs(&in_flight.take().unwrap()).into_iter().for_each(|seq| in_flight.settle(seq, done()));
    add(&mut in_flight);
    assert!(in_flight.has_concurrent_callers(), "the last batch had two commands");
    in_flight.take();
    assert!(!in_flight.has_concurrent_callers());
}

#[test]
fn commands_queue_at_the_limit_of_batches_in_flight() {
    let mut in_flight = registered(1);
    let (_, mut response) = add(&mut in_flight);
    assert_eq!(seqs(&in_flight.take().unwrap()), [2]);
    add(&mut in_flight);
    add(&mut in_flight);
    assert!(in_flight.take().is_none());
    in_flight.settle(2, done());
    assert_eq!(response.try_recv().unwrap(), Ok(done()));
    assert_eq!(seqs(&in_flight.take().unwrap()), [3, 4]);
}

#[test]
fn a_batch_whose_callers_have_left_counts_until_the_leader_has_applied_it() {
    let mut in_flight = registered(1);
    let (left, _) = add(&mut in_flight);
    let number = in_flight.take().unwrap().number;
    assert_eq!(in_flight.abandon(left, client()), Some(ProposeError::Unknown));
    let (waiting, _response) = add(&mut in_flight);
    assert_eq!(in_flight.due(), Due::Nothing);
    in_flight.record_commit(number);
    let next = in_flight.take().unwrap();
    assert_eq!((seqs(&next), next.low_water), (vec![3], 3));

    add(&mut in_flight);
    in_flight.record_commit(next.number);
    assert_eq!(in_flight.due(), Due::Nothing, "this replica has not applied the batch");
    in_flight.abandon(waiting, client());
    assert_eq!(in_flight.due(), Due::Now);
}

#[test]
fn a_small_batch_lingers_for_callers_that_just_got_a_response() {
    let mut in_flight = registered(2);
    add(&mut in_flight);
    add(&mut in_flight);
    assert_eq!(in_flight.due(), Due::Now, "no caller has had a response yet");
    seqs(&in_flight.take().unwrap()).into_iter().for_each(|seq| in_flight.settle(seq, done()));
    assert_eq!(in_flight.due(), Due::Nothing);
    add(&mut in_flight);
    assert_eq!(in_flight.due(), Due::AfterLinger);
    add(&mut in_flight);
    assert_eq!(in_flight.due(), Due::Now);
    let both = seqs(&in_flight.take().unwrap());
    in_flight.settle(both[1], done());
    add(&mut in_flight);
    assert_eq!(in_flight.due(), Due::AfterBatchInFlight, "a small batch waits for the one in flight");
    in_flight.settle(both[0], done());
    assert_eq!(in_flight.due(), Due::AfterLinger);
    in_flight.end_linger();
    assert_eq!(in_flight.due(), Due::Now);
}

#[test]
fn a_large_batch_does_not_linger() {
    let mut in_flight = registered(2);
    let fill_batch = |in_flight: &mut InFlight| (0..LARGE_BATCH_COMMANDS).for_each(|_| drop(add(in_flight)));
    for _ in 0..2 {
        fill_batch(&mut in_flight);
        assert_eq!(in_flight.due(), Due::Now);
        assert_eq!(in_flight.take().unwrap().commands.len(), LARGE_BATCH_COMMANDS);
    }
    fill_batch(&mut in_flight);
    assert_eq!(in_flight.due(), Due::Nothing, "max_batches is reached");
}

#[test]
fn a_requeued_command_keeps_its_number_and_is_unknown_only_if_maybe_appended() {
    let mut in_flight = registered(1);
    let (first, _) = add(&mut in_flight);
    let (second, _) = add(&mut in_flight);
    let number = in_flight.take().unwrap().number;
    // The second argument says whether a leader may have appended the batch.
    in_flight.requeue(number, false);
    assert_eq!(in_flight.abandon(first, client()), Some(NO_LEADER), "the command was not appended");
    let again = in_flight.take().unwrap();
    assert_eq!((seqs(&again), again.low_water), (vec![3], 3));
    in_flight.requeue(again.number, true);
    assert_eq!(
        in_flight.abandon(second, client()),
        Some(ProposeError::Unknown),
        "the command may have been appended"
    );
    assert_eq!(in_flight.low_water(), 4);
}

#[test]
fn installing_a_checkpoint_fails_only_the_commands_already_sent() {
    let mut in_flight = registered(1);
    let (_, mut sent) = add(&mut in_flight);
    in_flight.take();
    let (_, mut waiting) = add(&mut in_flight);
    in_flight.fail_sent();
    assert_eq!(sent.try_recv().unwrap(), Err(ProposeError::Unknown));
    assert!(waiting.try_recv().is_err());
    assert_eq!(seqs(&in_flight.take().unwrap()), [3]);
}

#[test]
fn a_registration_pending_at_a_checkpoint_install_is_resent_with_a_new_number() {
    let mut in_flight = unregistered(1);
    in_flight.take();
    add(&mut in_flight);
    in_flight.fail_sent();
    let again = in_flight.take().unwrap();
    assert_eq!((seqs(&again), again.low_water), (vec![2], 2));
    assert_eq!(again.commands[0].1, "register");
    in_flight.settle(2, done());
    assert_eq!(seqs(&in_flight.take().unwrap()), [3]);
}

#[test]
fn the_byte_limit_rejects_the_caller_with_the_longest_backlog_and_never_the_replica() {
    let mut in_flight = registered(1);
    let mut add = |bytes: usize, waiter| in_flight.add(vec![0; bytes].into(), waiter).unwrap().1;
    // The limit is 1,000 bytes, so the third command is rejected.
    let mut flood = [add(400, client()), add(400, client()), add(400, client())];
    assert_eq!(flood[2].try_recv().unwrap(), Err(OVERLOADED));
    // Another client's command evicts the newest command of the flooding client.
    let mut light = add(400, waiter(Some(Flow::of("light"))));
    assert_eq!(flood[1].try_recv().unwrap(), Err(OVERLOADED));
    assert!(flood[0].try_recv().is_err() && light.try_recv().is_err());
    // The replica's own command is accepted even above the limit.
    let mut own = add(2000, waiter(None));
    assert!(own.try_recv().is_err());
    assert_eq!(in_flight.take().unwrap().commands.len(), 1);
}

#[test]
fn small_commands_do_not_starve_a_large_one() {
    let mut in_flight = registered(1);
    in_flight.limits.max_bytes = 64 << 20;
    for (bytes, expected) in [(MAX_BATCH_BYTES + 1, 2), (MAX_BATCH_ENTRY_BYTES - 1024, 1)] {
        let _large = in_flight.add(vec![0; bytes].into(), waiter(Some(Flow::of("large")))).unwrap();
        let _small = add(&mut in_flight);
        let batch = seqs(&in_flight.take().unwrap());
        assert_eq!(batch.len(), expected);
        batch.into_iter().for_each(|seq| in_flight.settle(seq, done()));
    }
}
