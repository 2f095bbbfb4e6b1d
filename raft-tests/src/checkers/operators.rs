//! Checks the responses of the maintenance and cluster APIs against the committed log.
//!
//! * Snapshot: the file is complete, and restores to the state of the replay and the reference model at its index.
//! * HashKV: the hash equals the replay's at the requested revision, and the store was at the response's revision and
//!   compact revision after some entry. So replicas agree on the hash of a revision.
//! * Alarms: the list equals the store's alarms at some point between the call and the response.
//! * MoveLeader: the target was the leader in one of the terms between the call and the response.
//! * MemberList: a member that a single operator adds and removes is listed exactly while it is a member.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use meta_api::snapshot::Reader;
use meta_core::{Core, EntryPosition, Snapshot};
use meta_types::{AlarmKind, KeyRange, RangeRequest, Revision};

use super::replay::{LogEntry, Replay};
use super::{Finding, Findings};
use crate::history::{MemberResponse, OperatorResponse};

/// NOSPACE and CORRUPT on the wire.
const NO_SPACE: i32 = 1;
const CORRUPT: i32 = 2;

/// Checks every response. `leaders` maps each term to its leader, and `grain` is the maximum clock skew.
pub fn operators(
    replay: &Replay,
    log: &[LogEntry],
    told: &[MemberResponse],
    leaders: &BTreeMap<u64, u64>,
    grain: Duration,
) -> Vec<Finding> {
    let mut findings = Findings::of("operators");
    if told.is_empty() {
        return Vec::new();
    }
    let states = StateHistory::of(log);
    for record in told {
        let (name, checked) = match &record.word {
            OperatorResponse::Snapshot { revision, chunks } => {
                ("snapshot", snapshot(replay, *revision, chunks))
            }
            OperatorResponse::HashKv { .. } => ("hash-kv", states.hash_kv(&record.word)),
            OperatorResponse::Alarms(alarms) => {
                ("alarms", states.alarms(alarms, record.call, record.ret + grain))
            }
            OperatorResponse::Leads { member, from_term, to_term } => {
                let led =
                    leaders.range(*from_term.min(to_term)..=*to_term).any(|(_, leader)| leader == member);
                let wrong = || format!("{member:x} was not the leader in terms {from_term} to {to_term}");
                ("move-leader", led.then_some(()).ok_or_else(wrong))
            }
            OperatorResponse::Listed { member, is, should } => {
                let wrong = || format!("{member:x} is listed: {is}, expected: {should}");
                ("members", (is == should).then_some(()).ok_or_else(wrong))
            }
        };
        if let Err(why) = checked {
            findings.add_as(name, Some(record.ret), format!("{} responded: {why}", record.replica));
        }
    }
    findings.into_vec()
}

/// An entry's commit time, and the alarms after it.
struct AfterEntry {
    at: Option<Duration>,
    alarms: BTreeSet<(u64, i32)>,
}

/// The store's intermediate states, from a replay of the log.
struct StateHistory {
    moments: Vec<AfterEntry>,
    /// The feature levels at each pair of (revision, compact revision) that the store passed through.
    levels: BTreeMap<(Revision, Revision), BTreeSet<u32>>,
    /// The last state of each compact revision.
    compacted: BTreeMap<Revision, Snapshot>,
}

impl StateHistory {
    fn of(log: &[LogEntry]) -> Self {
        let mut core = Core::new();
        let mut states = Self { moments: Vec::new(), levels: BTreeMap::new(), compacted: BTreeMap::new() };
        for entry in log {
            let position = EntryPosition { index: entry.index, term: entry.term };
            match &entry.batch {
                Some(batch) => drop(core.apply(position, batch.clone())),
                None => core.skip(position),
            }
            let on_wire = |kind| if kind == AlarmKind::Corrupt { CORRUPT } else { NO_SPACE };
            let alarms = core.alarms().iter().map(|alarm| (alarm.member, on_wire(alarm.kind))).collect();
            states.moments.push(AfterEntry { at: entry.at, alarms });
            let level = core.cluster().map_or(0, |cluster| cluster.feature_level);
            states.levels.entry((core.revision(), core.compact_revision())).or_default().insert(level);
            states.compacted.insert(core.compact_revision(), core.snapshot());
        }
        states
    }

    fn hash_kv(&self, word: &OperatorResponse) -> Result<(), String> {
        let OperatorResponse::HashKv { revision, asked, hash_revision, compact_revision, hash } = word else {
            return Ok(());
        };
        if *asked > 0 && asked != hash_revision {
            return Err(format!("asked for revision {asked}: {word:?}"));
        }
        let Some(levels) = self.levels.get(&(*revision, *compact_revision)) else {
            return Err(format!("the store never had this pair of revisions: {word:?}"));
        };
        let state = &self.compacted[compact_revision];
        let expected: Vec<_> =
            levels.iter().map(|level| state.hash_kv(*hash_revision, *level).map(fold)).collect();
        if expected.contains(&Ok(*hash)) { Ok(()) } else { Err(format!("expected {expected:?}: {word:?}")) }
    }

    fn alarms(&self, told: &BTreeSet<(u64, i32)>, call: Duration, ret: Duration) -> Result<(), String> {
        let before = self.moments.partition_point(|moment| moment.at.is_some_and(|at| at <= call));
        let until = self.moments.partition_point(|moment| moment.at.is_some_and(|at| at <= ret));
        let mut possible = self.moments[before.saturating_sub(1)..until].iter().map(|moment| &moment.alarms);
        if possible.any(|alarms| alarms == told) {
            return Ok(());
        }
        Err(format!("alarms {told:?}, which match no entry from {before} to {until}"))
    }
}

/// Folds a hash into the 32 bits of the protocol's field.
fn fold(hash: u64) -> u32 {
    (hash ^ (hash >> 32)) as u32
}

fn snapshot(replay: &Replay, revision: Revision, chunks: &[(Vec<u8>, u64)]) -> Result<(), String> {
    let mut rest: u64 = chunks.iter().map(|(chunk, _)| chunk.len() as u64).sum();
    for (chunk, declared) in chunks {
        rest -= chunk.len() as u64;
        if rest != *declared {
            return Err(format!("a snapshot announced {declared} remaining bytes, but {rest} followed"));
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
    // Raft indexes start at 0, and `LogEntry` indexes at 1.
    let entries = core.applied().map_or(0, |at| at.index as usize + 1);
    let expected = entries.checked_sub(1).and_then(|at| replay.hashes.get(at));
    let actual = (core.revision(), core.recompute_hash());
    if expected != Some(&actual) {
        return Err(format!("a snapshot after entry {entries} has {actual:?}, expected {expected:?}"));
    }
    // Many entries take no revision, so the index reveals a header and a body from different moments more often.
    if summary.index != core.applied().map_or(0, |at| at.index) {
        return Err(format!(
            "a snapshot whose header has index {}, and its state {:?}",
            summary.index,
            core.applied()
        ));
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
