//! Tests that Raft messages keep the bytes of peer protocol 1.

use std::fmt::Debug;

use bytes::Bytes;
use kv_types::codec::{decode_body, encode_body};
use openraft::raft::AppendEntriesRequest;

use super::*;
use crate::transport::message::{Append, Purpose, Reply, Request};
use crate::types::{Entry, EntryPayload};

const GOLDEN: &str = include_str!("../../../testdata/peer-protocol-v1.hex");

fn golden(name: &str) -> Vec<u8> {
    let hex = GOLDEN.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')).unwrap();
    let hex = hex.replace(' ', "");
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
}

/// Asserts that `value` survives the conversion to `W` and back, and that its message has the golden bytes.
fn check<T, W, M>(name: &str, value: T, message: fn(W) -> M)
where
    T: Clone + Debug + PartialEq + From<W>,
    W: From<T>,
    M: Serialize + serde::de::DeserializeOwned + Debug,
{
    assert_eq!(T::from(W::from(value.clone())), value, "{name}");
    let message = message(value.into());
    assert_eq!(encode_body(&message).unwrap(), golden(name), "{name}");
    assert_eq!(format!("{:?}", decode_body::<M>(&golden(name)).unwrap()), format!("{message:?}"));
}

fn append(term: u64, commit: LogId) -> AppendEntriesRequest<TypeConfig> {
    AppendEntriesRequest {
        vote: Vote::new_committed(term, 2),
        prev_log_id: Some(log_id(3, 4)),
        entries: vec![Entry { log_id: log_id(term, 5), payload: EntryPayload::Blank }],
        leader_commit: Some(commit),
    }
}

#[test]
fn raft_messages_keep_their_released_bytes() {
    let (candidate, leader, last) = (Vote::new(7, 2), Vote::new_committed(7, 2), log_id(3, 4));
    let transfer = VoteRequest::<TypeConfig> {
        vote: candidate,
        last_log_id: Some(last),
        leadership_transfer_from: Some(Vote::new_committed(6, 1)),
    };
    assert_eq!(encode_body(&Request::Vote(transfer.into())).unwrap(), golden("vote"));
    check("pre-vote", VoteRequest::<TypeConfig>::new(candidate, None), Request::PreVote);
    check(
        "transfer",
        TransferLeaderRequest::<TypeConfig>::new(leader, 9, Some(last)),
        Request::TransferLeader,
    );
    check("granted", VoteResponse::<TypeConfig>::new(candidate, Some(last), true), Reply::Vote);
    check::<AppendResult, _, _>("matched", Ok(Some(last)), Reply::Append);
    check::<AppendResult, _, _>(
        "conflict",
        Err(AppendError::Conflict { log_id: last, hint: None }),
        Reply::Append,
    );
    check::<AppendResult, _, _>("higher-vote", Err(AppendError::HigherVote(leader)), Reply::Append);

    let (head, _) = Append::split(append(7, log_id(3, 1))).unwrap();
    assert_eq!(encode_body(&Request::Append(head)).unwrap(), golden("append"));
}

#[test]
fn a_leadership_transfer_overrides_only_the_lease_of_the_preceding_leader() {
    let received = |current| {
        let Request::Vote(request) = decode_body(&golden("vote")).unwrap() else { panic!() };
        request.for_voter(current)
    };
    let ordinary = VoteRequest::<TypeConfig>::new(Vote::new(7, 2), Some(log_id(3, 4)));
    let leader = Vote::new_committed(6, 1);
    assert_eq!(received(leader), VoteRequest { leadership_transfer_from: Some(leader), ..ordinary });
    for other in [Vote::new(6, 3), Vote::new_committed(5, 1), Vote::new_committed(7, 3)] {
        assert_eq!(received(other), ordinary);
    }
    assert_eq!(WireVoteRequest::from(ordinary.clone()).for_voter(leader), ordinary);
}

#[test]
fn failure_detection_messages_keep_their_bytes() {
    assert_eq!(encode_body(&Purpose::Beacons).unwrap(), golden("beacons"));
    assert_eq!(encode_body(&Request::Suspects { term: 7 }).unwrap(), golden("suspects"));
    assert_eq!(encode_body(&Reply::Suspects(true)).unwrap(), golden("suspected"));
}

#[test]
fn clock_messages_keep_their_bytes() {
    assert_eq!(encode_body(&Request::Clock("{}".into())).unwrap(), golden("clock"));
    assert_eq!(encode_body(&Reply::Clock(Some("{}".into()))).unwrap(), golden("clock-verdict"));
}

#[test]
fn a_commit_position_from_a_later_term_than_the_sender_is_ignored() {
    let received = |commit| {
        let (head, payloads) = Append::split(append(7, commit)).unwrap();
        head.join(Bytes::from(payloads.concat())).unwrap().leader_commit
    };
    assert_eq!(received(log_id(7, 5)), Some(log_id(7, 5)));
    assert_eq!(received(log_id(9, 5)), None);

    let Request::Append(head) = decode_body(&golden("append-later-commit")).unwrap() else { panic!() };
    assert_eq!(head.join(Bytes::from_static(&[1, 0])).unwrap().leader_commit, None);
}
