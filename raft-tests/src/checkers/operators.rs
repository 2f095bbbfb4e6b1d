//! Checks the responses of etcd's maintenance and cluster APIs, which operators use, against the committed log.
//!
//! * Snapshot: the file is complete, and restores to the same state as a replay of the log up to the snapshot's index.
//! * HashKV: the hash equals that of the replay at the requested revision, so all replicas agree on it. The revision
//!   and the compact revision in the response are a pair that the store really had.
//! * Alarms: the list equals the store's alarms at some point between the call and the response.
//! * MoveLeader: the target was the leader in one of the terms between the call and the response.
//! * MemberList: a member that the workload adds and removes is listed exactly while it is a member.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use etcd_api::snapshot::Reader;
use kv_types::{AlarmKind, KeyRange, RangeRequest, Revision};
use state_machine::{Core, EntryPosition, Snapshot};

use super::replay::{LogEntry, Replay};
use super::{Finding, Findings};
use crate::history::{MemberResponse, OperatorResponse};

/// The values of NOSPACE and CORRUPT in etcd's protobuf enum `AlarmType`.
const NO_SPACE: i32 = 1;
const CORRUPT: i32 = 2;

/// Checks every response. `leaders` maps each term to its leader's member id, and `max_skew` is the maximum clock skew.
pub fn operators(
    replay: &Replay,
    log: &[LogEntry],
    responses: &[MemberResponse],
    leaders: &BTreeMap<u64, u64>,
    max_skew: Duration,
) -> Vec<Finding> {
    let mut findings = Findings::new("operators");
    if responses.is_empty() {
        return Vec::new();
    }
    let states = StateHistory::from_log(log);
    for response in responses {
        let (name, result) = match &response.message {
            OperatorResponse::Snapshot { revision, chunks } => {
                ("snapshot", check_snapshot(replay, *revision, chunks))
            }
            OperatorResponse::HashKv { .. } => ("hash-kv", states.check_hash_kv(&response.message)),
            OperatorResponse::Alarms(alarms) => {
                ("alarms", states.check_alarms(alarms, response.invoked_at, response.returned_at + max_skew))
            }
            OperatorResponse::MoveLeader { member, from_term, to_term } => {
                let was_leader =
                    leaders.range(*from_term.min(to_term)..=*to_term).any(|(_, leader)| leader == member);
                let error = || format!("{member:x} was not the leader in terms {from_term} to {to_term}");
                ("move-leader", was_leader.then_some(()).ok_or_else(error))
            }
            OperatorResponse::MemberList { member, is_listed, expected } => {
                let error = || format!("{member:x} is listed: {is_listed}, expected: {expected}");
                ("members", (is_listed == expected).then_some(()).ok_or_else(error))
            }
        };
        if let Err(reason) = result {
            let text = format!("{} responded: {reason}", response.replica);
            findings.add_as(name, Some(response.returned_at), text);
        }
    }
    findings.into_vec()
}

/// Pairs of member id and protobuf alarm type.
type Alarms = BTreeSet<(u64, i32)>;

struct AfterEntry {
    committed_at: Option<Duration>,
    alarms: Alarms,
}

/// The store's intermediate states, from a replay of the log.
#[derive(Default)]
struct StateHistory {
    entries: Vec<AfterEntry>,
    /// Every (revision, compact revision) that the store had.
    revisions: BTreeSet<(Revision, Revision)>,
    /// For each compact revision, the last state before the next compaction.
    last_states: BTreeMap<Revision, Snapshot>,
}

impl StateHistory {
    fn from_log(log: &[LogEntry]) -> Self {
        let mut core = Core::new();
        let mut states = Self::default();
        for entry in log {
            let position = EntryPosition { index: entry.index, term: entry.term };
            match &entry.batch {
                Some(batch) => drop(core.apply(position, batch.clone())),
                None => core.skip(position),
            }
            let on_wire = |kind| if kind == AlarmKind::Corrupt { CORRUPT } else { NO_SPACE };
            let alarms = core.alarms().iter().map(|alarm| (alarm.member, on_wire(alarm.kind))).collect();
            states.entries.push(AfterEntry { committed_at: entry.committed_at, alarms });
            states.revisions.insert((core.revision(), core.compact_revision()));
            states.last_states.insert(core.compact_revision(), core.snapshot());
        }
        states
    }

    fn check_hash_kv(&self, message: &OperatorResponse) -> Result<(), String> {
        let OperatorResponse::HashKv { revision, requested_revision, hash_revision, compact_revision, hash } =
            message
        else {
            return Ok(());
        };
        if *requested_revision > 0 && requested_revision != hash_revision {
            return Err(format!("asked for revision {requested_revision}: {message:?}"));
        }
        if !self.revisions.contains(&(*revision, *compact_revision)) {
            return Err(format!("the store never had this pair of revisions: {message:?}"));
        }
        let state = &self.last_states[compact_revision];
        let expected = state.hash_kv(*hash_revision).map(fold_to_u32);
        let is_correct = expected == Ok(*hash);
        is_correct.then_some(()).ok_or_else(|| format!("expected {expected:?}: {message:?}"))
    }

    fn check_alarms(&self, reported: &Alarms, from: Duration, to: Duration) -> Result<(), String> {
        let committed_by = |limit: Duration| {
            self.entries.partition_point(|entry| entry.committed_at.is_some_and(|time| time <= limit))
        };
        let (first, last) = (committed_by(from), committed_by(to));
        // The candidates are the state at the call, and the state after each entry that committed before the response.
        let mut possible = self.entries[first.saturating_sub(1)..last].iter().map(|entry| &entry.alarms);
        if possible.any(|alarms| alarms == reported) {
            return Ok(());
        }
        Err(format!("alarms {reported:?}, which match no entry from {first} to {last}"))
    }
}

fn fold_to_u32(hash: u64) -> u32 {
    (hash ^ (hash >> 32)) as u32
}

/// `revision` is from the gRPC response header. Each chunk comes with the number of bytes that it announced as remaining.
fn check_snapshot(replay: &Replay, revision: Revision, chunks: &[(Vec<u8>, u64)]) -> Result<(), String> {
    let mut remaining: u64 = chunks.iter().map(|(chunk, _)| chunk.len() as u64).sum();
    for (chunk, declared) in chunks {
        remaining -= chunk.len() as u64;
        if remaining != *declared {
            return Err(format!("a snapshot announced {declared} remaining bytes, but {remaining} followed"));
        }
    }
    let file: Vec<u8> = chunks.iter().flat_map(|(chunk, _)| chunk).copied().collect();
    let mut reader = Reader::open(&file[..], file.len() as u64).map_err(|error| error.to_string())?;
    let mut records = Vec::new();
    while let Some(record) = reader.record().map_err(|error| error.to_string())? {
        records.push(record);
    }
    let summary = reader.finish().map_err(|error| error.to_string())?;
    let core = Core::import(records.into_iter()).map_err(|error| error.to_string())?;
    // Compare the restored state with the replay after as many entries. The snapshot's log index counts from 0.
    let entries = core.applied().map_or(0, |position| position.index as usize + 1);
    let expected = entries.checked_sub(1).and_then(|index| replay.hashes.get(index));
    let actual = (core.revision(), core.recompute_hash());
    if expected != Some(&actual) {
        return Err(format!("a snapshot after entry {entries} has {actual:?}, expected {expected:?}"));
    }
    // The file's header must describe its state. Different states can have equal revisions, so compare log indexes too.
    let (header_index, applied) = (summary.index, core.applied());
    if header_index != applied.map_or(0, |position| position.index) {
        return Err(format!("a snapshot whose header has index {header_index}, and its state {applied:?}"));
    }
    let declared = (summary.revision, summary.compact_revision, summary.keys, revision);
    let restored = (core.revision(), core.compact_revision(), core.key_count(), core.revision());
    if declared != restored {
        return Err(format!("a snapshot's header has {declared:?}, but its state has {restored:?}"));
    }
    let everything = RangeRequest { range: KeyRange::between("\0", "\0"), ..RangeRequest::default() };
    let keys = core.range(&everything).map_err(|rejection| rejection.to_string())?;
    if keys == replay.model.keys.range(&everything, revision) {
        Ok(())
    } else {
        Err(format!("a snapshot whose {} keys are not those of revision {revision}", keys.count))
    }
}
