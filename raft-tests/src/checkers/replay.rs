//! Replays the committed log on the real state machine (`state_machine`) and on a naive reference model (`reference_model`), and
//! reports any disagreement between them. The other checkers compare the clients' history with this replay.

use std::collections::BTreeMap;
use std::time::Duration;

use kv_types::{Batch, Command, Origin, Outcome, Revision, RevisionEvents};
use reference_model::Model;
use state_machine::{Core, EntryPosition};

use super::{Finding, Findings};

/// The revision of the first write. An empty store is at revision 1.
const FIRST_REVISION: Revision = 2;

/// One committed entry.
#[derive(Debug, Clone)]
pub struct LogEntry {
    /// The index. Starts at 1 and has no gaps.
    pub index: u64,
    /// The term it was appended in.
    pub term: u64,
    /// When it was first known to be committed (`Invariants::committed_at`).
    pub committed_at: Option<Duration>,
    /// The payload; `None` for a blank or membership entry.
    pub batch: Option<Batch>,
}

/// A command that the state machine executed or rejected. Deduplicated retries are not included.
#[derive(Debug, Clone)]
pub struct Committed {
    /// The index of its entry.
    pub index: u64,
    /// Its entry's term.
    pub term: u64,
    /// When its entry was first known to be committed.
    pub committed_at: Option<Duration>,
    /// The proposer: a member, and the id of the process that it ran then.
    pub origin: Origin,
    /// The proposer's sequence number.
    pub seq: u64,
    /// The command.
    pub command: Command,
    /// Its outcome.
    pub outcome: Outcome,
    /// The revisions it wrote.
    pub events: Vec<RevisionEvents>,
    /// The replicated clock by which leases expire, when the command was executed.
    pub lease_time_ms: u64,
}

/// The result of replaying a log.
pub struct Replay {
    /// The index of the last entry.
    pub last_index: u64,
    /// Every executed or rejected command, in log order.
    pub executed: Vec<Committed>,
    /// The reference model's final state, which retains every version.
    pub model: Model,
    /// The final state of the real state machine.
    pub core: Core,
    /// Revision and state hash of `core` after each entry, at position `index - 1`.
    pub hashes: Vec<(Revision, u64)>,
    /// Disagreements between `core` and `model`, and gaps in the log.
    pub findings: Vec<Finding>,
    /// Each revision's writer (an index into `executed`) and events, at position `revision - FIRST_REVISION`.
    written: Vec<(usize, RevisionEvents)>,
}

impl Replay {
    /// Replays a log.
    pub fn new(log: &[LogEntry]) -> Self {
        let mut replay = Self {
            last_index: 0,
            executed: Vec::new(),
            model: Model::default(),
            core: Core::new(),
            hashes: Vec::new(),
            findings: Vec::new(),
            written: Vec::new(),
        };
        let mut findings = Findings::new("replay");
        for entry in log {
            if entry.index != replay.last_index + 1 {
                let text = format!("the log goes from entry {} to {}", replay.last_index, entry.index);
                findings.add(entry.committed_at, text);
                break;
            }
            replay.last_index = entry.index;
            replay.apply(entry, &mut findings);
            replay.hashes.push((replay.core.revision(), replay.core.state_hash()));
        }
        if replay.core.state_hash() != replay.core.recompute_hash() {
            findings.add(None, "incremental and recomputed hash differ".into());
        }
        replay.findings = findings.into_vec();
        replay
    }

    /// The revision at the end.
    pub fn revision(&self) -> Revision {
        self.model.keys.revision()
    }

    /// What was written at a revision.
    pub fn events(&self, revision: Revision) -> Option<&RevisionEvents> {
        self.written_at(revision).map(|(_, events)| events)
    }

    /// The command that wrote a revision, as an index of `executed`.
    pub(crate) fn writer_index(&self, revision: Revision) -> Option<usize> {
        self.written_at(revision).map(|(executed, _)| *executed)
    }

    fn written_at(&self, revision: Revision) -> Option<&(usize, RevisionEvents)> {
        self.written.get(usize::try_from(revision.checked_sub(FIRST_REVISION)?).ok()?)
    }

    /// Everything written from a revision on.
    pub(crate) fn events_from(&self, revision: Revision) -> impl Iterator<Item = &RevisionEvents> {
        let skip = usize::try_from(revision.saturating_sub(FIRST_REVISION)).unwrap_or(0);
        self.written.iter().skip(skip).map(|(_, events)| events)
    }

    /// The final compact revision; 0 if the store was never compacted.
    pub fn compact_revision(&self) -> Revision {
        self.model.keys.compacted().unwrap_or(0)
    }

    fn apply(&mut self, entry: &LogEntry, findings: &mut Findings) {
        let position = EntryPosition { index: entry.index, term: entry.term };
        let Some(batch) = &entry.batch else {
            self.core.skip(position);
            return;
        };
        let actual = self.core.apply(position, batch.clone());
        let expected = self.model.apply(entry.term, batch);
        let commands: BTreeMap<u64, &Command> =
            batch.commands.iter().map(|item| (item.seq, &item.command)).collect();
        let mut disagree =
            |text: String| findings.add(entry.committed_at, format!("entry {}: {text}", entry.index));
        let seqs: Vec<u64> = actual.outcomes.iter().map(|(seq, _)| *seq).collect();
        let model_seqs: Vec<u64> = expected.iter().map(|result| result.seq).collect();
        if seqs != model_seqs {
            disagree(format!("state_machine executed the commands {seqs:?}, the model {model_seqs:?}"));
        }
        for ((seq, outcome), model) in actual.outcomes.iter().zip(&expected) {
            if *outcome != model.outcome {
                disagree(format!(
                    "command {seq}: state_machine says {outcome:?}, the model {:?}",
                    model.outcome
                ));
            }
        }
        let events: Vec<RevisionEvents> = expected.iter().flat_map(|result| result.events.clone()).collect();
        if events != actual.events() {
            disagree(format!("state_machine wrote {:?}, the model {events:?}", actual.written));
        }
        if self.core.lease_time_ms() != self.model.leases.now_ms() {
            disagree("state_machine and the model differ in lease time".into());
        }
        for result in expected {
            let Some(command) = commands.get(&result.seq) else { continue };
            for events in &result.events {
                self.written.push((self.executed.len(), events.clone()));
            }
            self.executed.push(Committed {
                index: entry.index,
                term: entry.term,
                committed_at: entry.committed_at,
                origin: batch.origin,
                seq: result.seq,
                command: (*command).clone(),
                outcome: result.outcome,
                events: result.events,
                lease_time_ms: self.model.leases.now_ms(),
            });
        }
    }
}
