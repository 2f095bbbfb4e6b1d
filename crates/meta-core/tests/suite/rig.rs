//! Drives the state machine without Raft. The test fixture `Rig` numbers commands and log entries as a replica would.

use meta_core::{Applied, Core, EntryPosition};
use meta_types::{Batch, Command, LeaseStamp, Origin, Outcome, Rejection, Response, Sequenced};

/// The boot id of the member's first start. The value is arbitrary.
pub const FIRST_BOOT: u64 = 100;

/// A state machine, the log that it has applied, and the state of the member that proposes the commands.
pub struct Rig {
    pub core: Core,
    pub log: Vec<(EntryPosition, Option<Batch>)>,
    /// The proposer: one start (*boot*) of one member. The state machine deduplicates by origin and sequence number.
    pub origin: Origin,
    pub next_seq: u64,
    /// The proposer has completed all commands with a lower sequence number, so the state machine rejects those.
    pub low_water: u64,
    pub term: u64,
}

impl Rig {
    /// An empty store with a registered origin.
    pub fn new() -> Self {
        let origin = Origin { member: 1, boot: FIRST_BOOT };
        let mut rig = Self { core: Core::new(), log: Vec::new(), origin, next_seq: 1, low_water: 1, term: 1 };
        assert_eq!(rig.run(Command::RegisterOrigin), Ok(Response::Done));
        rig
    }

    /// Builds a batch of new commands with the next sequence numbers. `lease_time_ms` advances the clock of leases.
    pub fn batch(&mut self, commands: Vec<Command>, lease_time_ms: Option<u64>) -> Batch {
        let first = self.next_seq;
        self.next_seq += commands.len() as u64;
        let commands = (first..).zip(commands).map(|(seq, command)| Sequenced { seq, command }).collect();
        let stamp = lease_time_ms.map(|lease_time_ms| LeaseStamp { term: self.term, lease_time_ms });
        Batch { origin: self.origin, low_water: self.low_water, stamp, commands }
    }

    pub fn next_position(&self) -> EntryPosition {
        EntryPosition { index: self.log.len() as u64 + 1, term: self.term }
    }

    pub fn apply(&mut self, batch: Batch) -> Applied {
        let position = self.next_position();
        let applied = self.core.apply(position, batch.clone());
        self.log.push((position, Some(batch)));
        applied
    }

    /// Appends an entry without commands.
    pub fn skip(&mut self) {
        let position = self.next_position();
        self.core.skip(position);
        self.log.push((position, None));
    }

    /// Applies one command, and returns its result with the store's revision.
    pub fn outcome(&mut self, command: Command) -> Outcome {
        let batch = self.batch(vec![command], None);
        let mut applied = self.apply(batch);
        assert_eq!(applied.outcomes.len(), 1);
        applied.outcomes.remove(0).1
    }

    pub fn run(&mut self, command: Command) -> Result<Response, Rejection> {
        self.outcome(command).result
    }

    /// Advances lease time, the replicated clock by which leases expire, to `ms`. A lower value has no effect.
    pub fn set_lease_time(&mut self, ms: u64) {
        let batch = self.batch(vec![Command::LeaseTick], Some(ms));
        self.apply(batch);
    }
}

/// Applies the entries of `log` that `core` has not applied yet.
pub fn replay(core: &mut Core, log: &[(EntryPosition, Option<Batch>)]) {
    let applied = core.applied();
    for (position, batch) in
        log.iter().filter(|(position, _)| applied.is_none_or(|applied| position.index > applied.index))
    {
        match batch {
            Some(batch) => drop(core.apply(*position, batch.clone())),
            None => core.skip(*position),
        }
    }
}
