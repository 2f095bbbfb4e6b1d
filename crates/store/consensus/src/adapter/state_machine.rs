//! Implements openraft's state machine: applies entries in steps, and installs received checkpoints.
//!
//! Only checkpoints make the state durable, so after a restart openraft replays the log from the last
//! checkpoint. Outcomes bypass openraft. Once a step is visible in the state, its outcomes go to this replica's
//! proposer and its events go to the apply hook, in log order.
//!
//! No value is read from disk under the state's lock. An entry that depends on one waits until it is loaded. The values
//! that a response returns are loaded afterwards, for the waiting caller alone.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use futures_util::{Stream, StreamExt};
use kv_types::{Batch, Outcome};
use openraft::entry::RaftEntry;
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine};
use openraft::type_config::alias::SnapshotOf;
use retry_policy::Policy;
use state_machine::{DeferredReply, EntryPosition, Loaded, Needs};

use super::log_store::LogStore;
use crate::checkpoint::store::{CheckpointBuilder, CheckpointData, Checkpoints};
use crate::propose::in_flight::Completion;
use crate::propose::proposer::Proposer;
use crate::seams::workers::blocking;
use crate::state::State;
use crate::state::hook::{AppliedBatch, ApplyHook};
use crate::state::lease_clock::LeaseClock;
use crate::types::payload::decode_batch;
use crate::types::{Entry, EntryPayload, LogId, SnapshotMeta, StoredMembership, TypeConfig, log_id, term_of};

/// Entries that are read from the log together, and applied under one write lock.
const STEP_ENTRIES: usize = 64;

/// Applies committed entries to the shared state and reports their outcomes.
pub(crate) struct StateMachine {
    pub(crate) log: LogStore,
    pub(crate) state: Arc<State>,
    pub(crate) checkpoints: Arc<Checkpoints>,
    pub(crate) hook: Arc<dyn ApplyHook>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) lease_clock: Arc<LeaseClock>,
}

/// The decoded payload of an entry.
enum Payload {
    Batch(Batch),
    Membership(StoredMembership),
    Blank,
}

struct DecodedEntry {
    position: EntryPosition,
    payload: Payload,
    responder: Option<ApplyResponder<TypeConfig>>,
}

impl DecodedEntry {
    fn new((entry, responder): (Entry, Option<ApplyResponder<TypeConfig>>)) -> io::Result<Self> {
        let id = entry.log_id();
        let payload = match entry.payload {
            EntryPayload::Blank => Payload::Blank,
            EntryPayload::Membership(membership) => {
                Payload::Membership(StoredMembership::new(Some(id), membership))
            }
            EntryPayload::Normal(proposal) => Payload::Batch(decode_batch(&proposal.0).map_err(|error| {
                let message = format!("failed to decode log entry {id}: {error}");
                io::Error::new(io::ErrorKind::InvalidData, message)
            })?),
        };
        Ok(Self { position: EntryPosition { index: id.index, term: term_of(&id) }, payload, responder })
    }
}

impl StateMachine {
    /// Applies entries in order, and loads the values that they depend on.
    async fn apply_all(&self, mut entries: VecDeque<DecodedEntry>) -> io::Result<()> {
        let (mut loaded, mut backoff) = (Loaded::default(), None);
        while let Some(needs) = self.apply_step(&mut entries, &mut loaded) {
            let result;
            (result, loaded) =
                blocking(&*self.checkpoints.workers, move || (needs.load(&mut loaded), loaded)).await?;
            let damage = &self.checkpoints.storage.damage;
            damage.set_blocked(entries.front().filter(|_| result.is_err()).map(|entry| entry.position.index));
            if let Err(error) = result {
                self.checkpoints.check_running().map_err(io::Error::other)?;
                tracing::warn!(%error, "cannot apply the next log entry; retrying");
                let backoff = backoff.get_or_insert_with(|| Policy::BACKGROUND.start_seeded(0));
                tokio::select! {
                    biased;
                    reason = self.state.failure() => return Err(io::Error::other(reason)),
                    () = damage.relieved.notified() => {}
                    () = tokio::time::sleep(backoff.next_delay()) => {}
                }
            }
        }
        if backoff.is_some() {
            self.checkpoints.storage.damage.set_blocked(None);
        }
        let unsaved = self.state.core.read().unsaved();
        if unsaved.is_increment {
            self.checkpoints.throttle(unsaved.recent).await;
        }
        Ok(())
    }

    /// Applies entries under one lock, then notifies the hook, readers, the proposer and openraft. Stops at an entry that
    /// needs more values than `loaded`, which belongs to the first entry.
    fn apply_step(&self, entries: &mut VecDeque<DecodedEntry>, loaded: &mut Loaded) -> Option<Needs> {
        let (mut last, mut needs) = (None, None);
        let mut applied = Vec::new();
        let mut outcomes = Vec::new();
        let mut responders = Vec::new();
        let mut core = self.state.core.write();
        while let Some(entry) = entries.pop_front() {
            if let Payload::Batch(batch) = &entry.payload {
                needs = core.needs(batch, loaded);
            }
            if needs.is_some() {
                entries.push_front(entry);
                break;
            }
            let DecodedEntry { position, payload, responder } = entry;
            last = Some(position);
            match payload {
                Payload::Batch(batch) => {
                    let origin = batch.origin;
                    let (result, deferred) = core.apply_loaded(position, batch, &std::mem::take(loaded));
                    outcomes.push((origin, result.outcomes, deferred));
                    applied.push(AppliedBatch {
                        at: position,
                        revision: core.revision(),
                        compact_revision: core.compact_revision(),
                        written: result.written,
                    });
                }
                Payload::Membership(membership) => {
                    core.skip(position);
                    *self.state.membership.lock() = membership;
                }
                Payload::Blank => core.skip(position),
            }
            self.state.hashes.applied(position.index, || core.state_hash());
            responders.extend(responder);
        }
        let lease_time_ms = core.lease_time_ms();
        drop(core);
        let Some(last) = last else { return needs };
        self.lease_clock.on_applied(last.term, lease_time_ms);
        if !applied.is_empty() {
            self.hook.applied(applied);
        }
        self.state.announce(last.index);
        for (origin, outcomes, deferred) in outcomes {
            if self.proposer.is_retired_by(origin, &outcomes) {
                self.state.mark_failed(
                    "another process has registered as this member, so the cluster rejects this replica's writes. If a copy \
                     of its data directory was started, as in a cloned virtual machine, stop that copy. Then restart this replica"
                        .into(),
                );
            }
            let completions = deferred.into_iter().map(|(seq, deferred)| (seq, self.completion(deferred)));
            self.proposer.settle(origin, outcomes.into_iter(), completions);
        }
        responders.into_iter().for_each(|responder| responder.send(()));
        needs
    }

    fn completion(&self, deferred: DeferredReply) -> Completion {
        let workers = self.checkpoints.workers.clone();
        let load = move |mut outcome: Outcome| {
            let loaded = outcome.result.as_mut().map_or(Ok(()), |response| deferred.load(response));
            loaded
                .inspect_err(|error| tracing::warn!(%error, "failed to build the response to a write"))
                .ok()?;
            Some(outcome)
        };
        Box::new(move |outcome| {
            Box::pin(async move { blocking(&*workers, move || load(outcome)).await.ok()? })
        })
    }
}

/// Converts an entry's position to openraft's log id.
pub(crate) fn to_log_id(position: EntryPosition) -> LogId {
    log_id(position.term, position.index)
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = CheckpointData;
    type SnapshotBuilder = CheckpointBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let core = self.state.core.read();
        Ok((core.applied().map(to_log_id), self.state.membership.lock().clone()))
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + Send,
    {
        let mut chunks = entries.ready_chunks(STEP_ENTRIES);
        while let Some(entries) = chunks.next().await {
            let (entries, responders): (Vec<_>, Vec<_>) = entries.into_iter().collect::<io::Result<_>>()?;
            let decoded = self.log.load(entries)?.into_iter().zip(responders).map(DecodedEntry::new);
            let decoded = decoded.collect::<io::Result<VecDeque<_>>>()?;
            // Injected bug: the index is recorded before the data, so a checkpoint in between is inconsistent.
            #[cfg(feature = "positive-controls")]
            if kv_types::controls::active(kv_types::controls::Control::IndexApartFromData) {
                *self.state.recorded.lock() = decoded.back().map(|entry| entry.position);
                tokio::time::sleep(std::time::Duration::from_millis(2)).await;
            }
            self.apply_all(decoded).await?;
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
        let (core, no_checkpoint) = self.checkpoints.adopt(data).await?;
        let (revision, compact_revision) = (core.revision(), core.compact_revision());
        let old = self.state.replace(core, meta.last_membership.clone());
        drop(no_checkpoint);
        // Freeing a large state is slow, so do it off the runtime's threads.
        self.checkpoints.workers.blocking(Box::new(move || drop(old)));
        self.hook.jumped(revision, compact_revision);
        self.proposer.fail_sent();
        Ok(())
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<SnapshotOf<TypeConfig, CheckpointData>>, io::Error> {
        Ok(self.checkpoints.current())
    }
}
