//! Drives the state machine without Raft. The test fixture `TestStore` numbers commands and log entries as a replica would.

use kv_types::{Batch, Command, LeaseId, LeaseStamp, Origin, Outcome, Rejection, Response, Sequenced};
use state_machine::{Applied, Core, EntryPosition, Frozen, Record};

/// The boot id of the member's first start. The value is arbitrary.
pub(crate) const FIRST_BOOT: u64 = 100;

/// The lease id of a key that has no lease.
pub(crate) const NO_LEASE: LeaseId = 0;

/// A state machine, the log that it has applied, and the state of the member that proposes the commands.
pub(crate) struct TestStore {
    pub core: Core,
    /// An entry without commands has no batch.
    pub log: Vec<(EntryPosition, Option<Batch>)>,
    /// The proposer: one start (*boot*) of one member. The state machine deduplicates by origin and sequence number.
    pub origin: Origin,
    pub next_seq: u64,
    /// The proposer has completed all commands with a lower sequence number, so the state machine rejects those.
    pub low_water: u64,
    pub term: u64,
}

impl TestStore {
    /// An empty store with a registered origin.
    pub(crate) fn new() -> Self {
        let origin = Origin { member: 1, boot: FIRST_BOOT };
        let mut store =
            Self { core: Core::new(), log: Vec::new(), origin, next_seq: 1, low_water: 1, term: 1 };
        assert_eq!(store.run(Command::RegisterOrigin), Ok(Response::Done));
        store
    }

    /// Builds a batch of new commands with the next sequence numbers, but does not apply it.
    pub(crate) fn batch(&mut self, commands: Vec<Command>) -> Batch {
        let first = self.next_seq;
        self.next_seq += commands.len() as u64;
        let commands = (first..).zip(commands).map(|(seq, command)| Sequenced { seq, command }).collect();
        Batch { origin: self.origin, low_water: self.low_water, stamp: None, commands }
    }

    /// Like [`Self::batch`], but the batch also advances lease time, the replicated clock by which leases expire.
    pub(crate) fn batch_at_lease_time(&mut self, commands: Vec<Command>, lease_time_ms: u64) -> Batch {
        let stamp = Some(LeaseStamp { term: self.term, lease_time_ms });
        Batch { stamp, ..self.batch(commands) }
    }

    pub(crate) fn next_position(&self) -> EntryPosition {
        EntryPosition { index: self.log.len() as u64 + 1, term: self.term }
    }

    pub(crate) fn apply(&mut self, batch: Batch) -> Applied {
        let position = self.next_position();
        let applied = self.core.apply(position, batch.clone());
        self.log.push((position, Some(batch)));
        applied
    }

    pub(crate) fn apply_empty_entry(&mut self) {
        let position = self.next_position();
        self.core.skip(position);
        self.log.push((position, None));
    }

    /// Applies one command, and returns its result with the store's revision.
    pub(crate) fn outcome_of(&mut self, command: Command) -> Outcome {
        let batch = self.batch(vec![command]);
        let mut applied = self.apply(batch);
        assert_eq!(applied.outcomes.len(), 1);
        let (_seq, outcome) = applied.outcomes.remove(0);
        outcome
    }

    /// Applies one command, and returns its result.
    pub(crate) fn run(&mut self, command: Command) -> Result<Response, Rejection> {
        self.outcome_of(command).result
    }

    /// Advances lease time to `ms`. A lower value has no effect.
    pub(crate) fn set_lease_time_ms(&mut self, ms: u64) {
        let batch = self.batch_at_lease_time(vec![Command::LeaseTick], ms);
        self.apply(batch);
    }
}

/// Returns the result of the first command of an applied batch.
pub(crate) fn first_result(applied: &Applied) -> Result<Response, Rejection> {
    let (_seq, outcome) = &applied.outcomes[0];
    outcome.result.clone()
}

/// Exports a frozen state as checkpoint records, about `chunk_bytes` at a time.
pub(crate) fn export_in_chunks(frozen: &mut Frozen, chunk_bytes: usize) -> impl Iterator<Item = Record> {
    let chunks = std::iter::repeat_with(move || frozen.step(chunk_bytes));
    chunks.take_while(|chunk| !chunk.is_empty()).flatten()
}

/// Applies the entries of `log` that `core` has not applied yet.
pub(crate) fn replay(core: &mut Core, log: &[(EntryPosition, Option<Batch>)]) {
    let applied = core.applied();
    for (position, batch) in log {
        if applied.is_some_and(|applied| position.index <= applied.index) {
            continue;
        }
        match batch {
            Some(batch) => drop(core.apply(*position, batch.clone())),
            None => core.skip(*position),
        }
    }
}
