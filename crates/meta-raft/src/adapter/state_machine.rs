//! Implements openraft's state machine: applies entries in steps, and installs received checkpoints.
//!
//! The state is in memory and checkpoints are on disk, so after a restart openraft replays the log from the last
//! checkpoint. Outcomes bypass openraft. Once a step is visible in the state, its outcomes go to this replica's
//! proposer and its events go to the apply hook, in log order.

use std::io;
use std::sync::Arc;

use futures_util::{Stream, StreamExt};
use meta_core::EntryPosition;
use meta_types::Batch;
use openraft::entry::RaftEntry;
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine};
use openraft::type_config::alias::SnapshotOf;

use crate::checkpoint::store::{CheckpointBuilder, CheckpointData, Checkpoints};
use crate::propose::proposer::Proposer;
use crate::state::State;
use crate::state::hook::{AppliedBatch, ApplyHook};
use crate::state::lease_clock::LeaseClock;
use crate::types::payload::decode_batch;
use crate::types::{Entry, EntryPayload, LogId, SnapshotMeta, StoredMembership, TypeConfig, log_id, term_of};

/// Entries applied under one write lock.
const STEP_ENTRIES: usize = 64;

/// Applies committed entries to the shared state and reports their outcomes.
pub(crate) struct StateMachine {
    pub(crate) state: Arc<State>,
    pub(crate) checkpoints: Arc<Checkpoints>,
    pub(crate) hook: Arc<dyn ApplyHook>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) lease_clock: Arc<LeaseClock>,
}

/// The decoded payload of an entry.
enum Work {
    Batch(Batch),
    Membership(StoredMembership),
    Blank,
}

struct Step {
    at: EntryPosition,
    work: Work,
    responder: Option<ApplyResponder<TypeConfig>>,
}

impl Step {
    fn new((entry, responder): (Entry, Option<ApplyResponder<TypeConfig>>)) -> io::Result<Self> {
        let id = entry.log_id();
        let work = match entry.payload {
            EntryPayload::Blank => Work::Blank,
            EntryPayload::Membership(membership) => {
                Work::Membership(StoredMembership::new(Some(id), membership))
            }
            EntryPayload::Normal(proposal) => Work::Batch(decode_batch(&proposal.0).map_err(|error| {
                let message = format!("failed to decode log entry {id}: {error}");
                io::Error::new(io::ErrorKind::InvalidData, message)
            })?),
        };
        Ok(Self { at: EntryPosition { index: id.index, term: term_of(&id) }, work, responder })
    }
}

impl StateMachine {
    /// Applies several entries under one lock, then notifies the hook, readers, the proposer and openraft.
    fn apply_step(&self, steps: Vec<Step>) {
        let Some(last) = steps.last().map(|step| step.at) else { return };
        let mut applied = Vec::new();
        let mut outcomes = Vec::new();
        let mut responders = Vec::new();
        let mut core = self.state.core.write();
        for Step { at, work, responder } in steps {
            match work {
                Work::Batch(batch) => {
                    let origin = batch.origin;
                    let done = core.apply(at, batch);
                    outcomes.push((origin, done.outcomes));
                    applied.push(AppliedBatch {
                        at,
                        revision: core.revision(),
                        compact_revision: core.compact_revision(),
                        written: done.written,
                    });
                }
                Work::Membership(membership) => {
                    core.skip(at);
                    *self.state.membership.lock() = membership;
                }
                Work::Blank => core.skip(at),
            }
            self.state.hashes.applied(at.index, || core.state_hash());
            responders.extend(responder);
        }
        let lease_time_ms = core.lease_time_ms();
        drop(core);
        self.lease_clock.on_applied(last.term, lease_time_ms);
        if !applied.is_empty() {
            self.hook.applied(applied);
        }
        self.state.announce(last.index);
        for (origin, outcomes) in outcomes {
            self.proposer.settle(origin, outcomes.into_iter());
        }
        responders.into_iter().for_each(|responder| responder.send(()));
    }
}

/// Converts an entry's position to openraft's log id.
pub(crate) fn id_of(at: EntryPosition) -> LogId {
    log_id(at.term, at.index)
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = CheckpointData;
    type SnapshotBuilder = CheckpointBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let core = self.state.core.read();
        Ok((core.applied().map(id_of), self.state.membership.lock().clone()))
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + Send,
    {
        let mut steps = entries.ready_chunks(STEP_ENTRIES);
        while let Some(entries) = steps.next().await {
            let decoded = entries.into_iter().map(|entry| entry.and_then(Step::new));
            let steps = decoded.collect::<io::Result<Vec<_>>>()?;
            // Injected bug: the index is recorded before the data, so a checkpoint in between is inconsistent.
            #[cfg(feature = "positive-controls")]
            if meta_types::controls::active(meta_types::controls::Control::IndexApartFromData) {
                *self.state.recorded.lock() = steps.last().map(|step| step.at);
                tokio::time::sleep(std::time::Duration::from_millis(2)).await;
            }
            self.apply_step(steps);
            // Yield periodically, so that a long catch-up does not starve other tasks.
            tokio::task::consume_budget().await;
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<CheckpointBuilder> {
        Some(CheckpointBuilder { checkpoints: self.checkpoints.clone(), build: force })
    }

    async fn get_snapshot_builder(&mut self) -> CheckpointBuilder {
        CheckpointBuilder { checkpoints: self.checkpoints.clone(), build: true }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, data: CheckpointData) -> Result<(), io::Error> {
        let (core, revision, compact_revision) = {
            let core = self.checkpoints.adopt(data).await?;
            let revisions = (core.revision(), core.compact_revision());
            (core, revisions.0, revisions.1)
        };
        let old = self.state.replace(core, meta.last_membership.clone());
        // Freeing a large state is slow, so do it off the runtime's threads.
        self.checkpoints.workers.blocking(Box::new(move || drop(old)));
        self.hook.jumped(revision, compact_revision);
        self.proposer.skipped();
        Ok(())
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<SnapshotOf<TypeConfig, CheckpointData>>, io::Error> {
        Ok(self.checkpoints.current())
    }
}
