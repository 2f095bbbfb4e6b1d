//! What single replicas told operators, against the committed log.
//!
//! * A snapshot is whole, says how long it is, and makes the very state that the log makes up to its entry; its keys are
//!   those of the naive model.
//! * A hash is that of the keys at its revision, and some entry of the log left the store at the response's revision and
//!   compact revision: so replicas that are asked for one revision agree.
//! * Alarms are those after an entry between the call and the answer.
//! * Who is said to lead by request led in one of the terms meanwhile.
//! * A member that only one operator adds and removes is listed exactly as long as it was added.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use meta_api::snapshot::Reader;
use meta_core::{Core, EntryPosition, Snapshot};
use meta_types::{AlarmKind, KeyRange, RangeRequest, Revision};

use super::replay::{LogEntry, Replay};
use super::{Finding, Findings};
use crate::history::{OperatorWord, Told};

/// NOSPACE and CORRUPT on the wire.
const NO_SPACE: i32 = 1;
const CORRUPT: i32 = 2;

/// Checks every answer. `leaders` are those of each term, `grain` is by how much clocks may differ.
pub fn operators(
    replay: &Replay,
    log: &[LogEntry],
    told: &[Told],
    leaders: &BTreeMap<u64, u64>,
    grain: Duration,
) -> Vec<Finding> {
    let mut findings = Findings::of("operators");
    if told.is_empty() {
        return Vec::new();
    }
    let past = Past::of(log);
    for one in told {
        let (name, checked) = match &one.word {
            OperatorWord::Snapshot { revision, chunks } => ("snapshot", snapshot(replay, *revision, chunks)),
            OperatorWord::HashKv { .. } => ("hash-kv", past.hash_kv(&one.word)),
            OperatorWord::Alarms(alarms) => ("alarms", past.alarms(alarms, one.call, one.ret + grain)),
            OperatorWord::Leads { member, from_term, to_term } => {
                let led =
                    leaders.range(*from_term.min(to_term)..=*to_term).any(|(_, leader)| leader == member);
                let wrong = || format!("{member:x} leads, in none of the terms {from_term} to {to_term}");
                ("move-leader", led.then_some(()).ok_or_else(wrong))
            }
            OperatorWord::Listed { member, is, should } => {
                let wrong = || format!("{member:x} is listed: {is}, and has to be: {should}");
                ("members", (is == should).then_some(()).ok_or_else(wrong))
            }
        };
        if let Err(why) = checked {
            findings.add_as(name, Some(one.ret), format!("{} told an operator: {why}", one.replica));
        }
    }
    findings.into_vec()
}

/// The store after an entry.
struct Moment {
    at: Option<Duration>,
    alarms: BTreeSet<(u64, i32)>,
}

/// What the log made, entry by entry.
struct Past {
    moments: Vec<Moment>,
    /// Revisions and compact revisions that the store was at together, and its feature levels then.
    stood: BTreeMap<(Revision, Revision), BTreeSet<u32>>,
    /// The last state of each compact revision.
    compacted: BTreeMap<Revision, Snapshot>,
}

impl Past {
    fn of(log: &[LogEntry]) -> Self {
        let mut core = Core::new();
        let mut past = Self { moments: Vec::new(), stood: BTreeMap::new(), compacted: BTreeMap::new() };
        for entry in log {
            let position = EntryPosition { index: entry.index, term: entry.term };
            match &entry.batch {
                Some(batch) => drop(core.apply(position, batch.clone())),
                None => core.skip(position),
            }
            let on_wire = |kind| if kind == AlarmKind::Corrupt { CORRUPT } else { NO_SPACE };
            let alarms = core.alarms().iter().map(|alarm| (alarm.member, on_wire(alarm.kind))).collect();
            past.moments.push(Moment { at: entry.at, alarms });
            let level = core.cluster().map_or(0, |cluster| cluster.feature_level);
            past.stood.entry((core.revision(), core.compact_revision())).or_default().insert(level);
            past.compacted.insert(core.compact_revision(), core.snapshot());
        }
        past
    }

    fn hash_kv(&self, word: &OperatorWord) -> Result<(), String> {
        let OperatorWord::HashKv { revision, asked, hash_revision, compact_revision, hash } = word else {
            return Ok(());
        };
        if *asked > 0 && asked != hash_revision {
            return Err(format!("asked for revision {asked}: {word:?}"));
        }
        let Some(levels) = self.stood.get(&(*revision, *compact_revision)) else {
            return Err(format!("the log never left the store at both revisions: {word:?}"));
        };
        let state = &self.compacted[compact_revision];
        let made: Vec<_> =
            levels.iter().map(|level| state.hash_kv(*hash_revision, *level).map(fold)).collect();
        if made.contains(&Ok(*hash)) { Ok(()) } else { Err(format!("the log makes {made:?}: {word:?}")) }
    }

    fn alarms(&self, told: &BTreeSet<(u64, i32)>, call: Duration, ret: Duration) -> Result<(), String> {
        let before = self.moments.partition_point(|moment| moment.at.is_some_and(|at| at <= call));
        let until = self.moments.partition_point(|moment| moment.at.is_some_and(|at| at <= ret));
        let mut possible = self.moments[before.saturating_sub(1)..until].iter().map(|moment| &moment.alarms);
        if possible.any(|alarms| alarms == told) {
            return Ok(());
        }
        Err(format!("alarms {told:?}, which no entry from {before} to {until} left"))
    }
}

/// 64 bits as the 32 that the protocol has room for.
fn fold(hash: u64) -> u32 {
    (hash ^ (hash >> 32)) as u32
}

fn snapshot(replay: &Replay, revision: Revision, chunks: &[(Vec<u8>, u64)]) -> Result<(), String> {
    let mut rest: u64 = chunks.iter().map(|(chunk, _)| chunk.len() as u64).sum();
    for (chunk, said) in chunks {
        rest -= chunk.len() as u64;
        if rest != *said {
            return Err(format!("a snapshot of which {said} bytes were to come, and {rest} came"));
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
    // Entries are counted from 1 here.
    let entries = core.applied().map_or(0, |at| at.index as usize + 1);
    let made = entries.checked_sub(1).and_then(|at| replay.hashes.get(at));
    let is = (core.revision(), core.recompute_hash());
    if made != Some(&is) {
        return Err(format!("a snapshot after entry {entries} that makes {is:?}, the log makes {made:?}"));
    }
    // Many entries take no revision, so the index reveals a header and a body from different moments more often.
    if summary.index != core.applied().map_or(0, |at| at.index) {
        return Err(format!(
            "a snapshot whose header has index {}, and its state {:?}",
            summary.index,
            core.applied()
        ));
    }
    let said = (summary.revision, summary.compact_revision, summary.keys, revision);
    let has = (core.revision(), core.compact_revision(), core.key_count(), core.revision());
    if said != has {
        return Err(format!("a snapshot that says it has {said:?} and has {has:?}"));
    }
    let everything = RangeRequest { range: KeyRange::between("\0", "\0"), ..RangeRequest::default() };
    let keys = core.range(&everything).map_err(|refusal| refusal.to_string())?;
    if keys == replay.model.keys.range(&everything, revision) {
        Ok(())
    } else {
        Err(format!("a snapshot whose {} keys are not those of revision {revision}", keys.count))
    }
}
