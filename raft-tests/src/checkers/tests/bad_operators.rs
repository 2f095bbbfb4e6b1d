//! Tests `operators`, the checker of etcd's maintenance and cluster APIs, on correct and corrupted responses.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use etcd_api::snapshot::{Checksum, Summary, head, push_record};
use kv_types::{Alarm, AlarmKind, Command};
use state_machine::{Core, EntryPosition};

use super::scenario::{Scenario, delete, put};
use crate::checkers::{Replay, operators};
use crate::history::{Input, MemberResponse, OperatorResponse};

const ALARM: Alarm = Alarm { member: 7, kind: AlarmKind::NoSpace };

/// A store with several revisions, one compaction, and an alarm that was raised and cleared.
fn scenario() -> Scenario {
    let mut scenario = Scenario::new();
    for value in ["one", "two", "three"] {
        scenario.complete(1, put("a", value));
        scenario.complete(1, put("b", value));
    }
    scenario.complete(1, delete("b"));
    scenario.complete(1, Input::Compact(4));
    scenario.complete(1, put("c", "four"));
    for raised in [true, false] {
        scenario.commit(Command::SetAlarm { alarm: ALARM, raised });
        scenario.advance_ms(10);
    }
    scenario
}

/// Replays the log on the real state machine. A replica's log indexes start at 0, and the scenario's at 1.
fn core(scenario: &Scenario) -> Core {
    let mut core = Core::new();
    for entry in &scenario.log {
        let position = EntryPosition { index: entry.index - 1, term: entry.term };
        match &entry.batch {
            Some(batch) => drop(core.apply(position, batch.clone())),
            None => core.skip(position),
        }
    }
    core
}

/// A snapshot in two chunks: the data, then its checksum. Each chunk is paired with the number of bytes that remain.
fn snapshot(core: &Core) -> OperatorResponse {
    let summary = Summary {
        revision: core.revision(),
        compact_revision: core.compact_revision(),
        keys: core.key_count(),
        index: core.applied().map_or(0, |position| position.index),
        ..Summary::default()
    };
    let mut file = head(&summary);
    let mut frozen = core.freeze();
    let steps = std::iter::from_fn(|| Some(frozen.step(1 << 20)).filter(|step| !step.is_empty()));
    for (key, value) in steps.flatten() {
        push_record(&mut file, &key, &value);
    }
    let mut checksum = Checksum::default();
    checksum.add(&file);
    let end = checksum.end().to_vec();
    OperatorResponse::Snapshot { revision: core.revision(), chunks: vec![(file, end.len() as u64), (end, 0)] }
}

fn hash_kv(core: &Core) -> OperatorResponse {
    let hash = core.snapshot().hash_kv(6).unwrap(); // Revision 6 is above the compaction to 4.
    OperatorResponse::HashKv {
        revision: core.revision(),
        requested_revision: 6,
        hash_revision: 6,
        compact_revision: core.compact_revision(),
        hash: (hash ^ (hash >> 32)) as u32, // etcd's API has a hash of 32 bits.
    }
}

/// Returns the names of the findings for a response that has just arrived.
fn finding_names(scenario: &Scenario, message: OperatorResponse) -> Vec<&'static str> {
    let (replica, invoked_at, returned_at) =
        ("r1".to_owned(), scenario.now - Duration::from_millis(1), scenario.now);
    let responses = [MemberResponse { replica, invoked_at, returned_at, message }];
    let leaders = BTreeMap::from([(1, 11), (2, 12), (3, 13)]); // Term to the leader's member id.
    let findings =
        operators(&Replay::new(&scenario.log), &scenario.log, &responses, &leaders, Duration::ZERO);
    findings.iter().map(|finding| finding.name).collect()
}

type Chunks = Vec<(Vec<u8>, u64)>;

#[test]
fn only_an_intact_snapshot_of_a_committed_state_passes() {
    let scenario = scenario();
    let correct = core(&scenario);
    assert!(finding_names(&scenario, snapshot(&correct)).is_empty());

    let corrupted = |corrupt: fn(&mut i64, &mut Chunks)| {
        let OperatorResponse::Snapshot { mut revision, mut chunks } = snapshot(&correct) else {
            unreachable!()
        };
        corrupt(&mut revision, &mut chunks);
        finding_names(&scenario, OperatorResponse::Snapshot { revision, chunks })
    };
    assert_eq!(corrupted(|revision, _| *revision -= 1), ["snapshot"], "another revision in the header");
    assert_eq!(corrupted(|_, chunks| chunks[0].1 += 1), ["snapshot"], "wrong remaining bytes");
    assert_eq!(corrupted(|_, chunks| chunks[0].0[200] ^= 1), ["snapshot"], "a changed byte");
    assert_eq!(corrupted(|_, chunks| drop(chunks.pop())), ["snapshot"], "no checksum");

    // A well-formed snapshot of a state that the log never produced: the last command does not clear the alarm.
    let mut other = scenario.clone();
    let last = other.log.iter_mut().rev().find_map(|entry| entry.batch.as_mut()).unwrap();
    last.commands[0].command = Command::SetAlarm { alarm: ALARM, raised: true };
    assert_eq!(finding_names(&scenario, snapshot(&core(&other))), ["snapshot"]);
}

#[test]
fn finds_a_wrong_hash_or_revision_in_a_hash_kv_response() {
    let scenario = scenario();
    let correct = core(&scenario);
    assert!(finding_names(&scenario, hash_kv(&correct)).is_empty());
    let corrupted = |corrupt: fn(&mut i64, &mut i64, &mut i64, &mut u32)| {
        let mut message = hash_kv(&correct);
        if let OperatorResponse::HashKv { revision, hash_revision, compact_revision, hash, .. } = &mut message
        {
            corrupt(revision, hash_revision, compact_revision, hash);
        }
        finding_names(&scenario, message)
    };
    assert_eq!(corrupted(|_, _, _, hash| *hash ^= 1), ["hash-kv"]);
    assert_eq!(corrupted(|_, hashed, _, _| *hashed -= 1), ["hash-kv"], "not the requested revision");
    assert_eq!(corrupted(|_, _, compacted, _| *compacted = 0), ["hash-kv"], "wrong compact revision");
}

#[test]
fn finds_a_stale_alarm_a_wrong_leader_and_a_missing_member() {
    let scenario = scenario();
    let alarms =
        |alarms: &[(u64, i32)]| OperatorResponse::Alarms(BTreeSet::from_iter(alarms.iter().copied()));
    assert!(finding_names(&scenario, alarms(&[])).is_empty());
    let no_space = (ALARM.member, 1); // 1 is NOSPACE in etcd's protobuf enum.
    assert_eq!(finding_names(&scenario, alarms(&[no_space])), ["alarms"], "the alarm was cleared");

    // Member 12 leads term 2, and member 13 leads term 3. The call starts in term 1 and returns in term 2.
    let moved_to = |member| OperatorResponse::MoveLeader { member, from_term: 1, to_term: 2 };
    assert!(finding_names(&scenario, moved_to(12)).is_empty());
    assert_eq!(finding_names(&scenario, moved_to(13)), ["move-leader"], "leader of a later term");

    let listed = |is_listed| OperatorResponse::MemberList { member: 5, is_listed, expected: true };
    assert!(finding_names(&scenario, listed(true)).is_empty());
    assert_eq!(finding_names(&scenario, listed(false)), ["members"]);
}
