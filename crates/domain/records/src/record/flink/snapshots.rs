//! Defines what a job's record keeps of its state on a Flink cluster: checkpoints, savepoints and the requests for them.

use kv_client::Extra;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The number of savepoints and of requests that a job's record keeps.
const MAX_SAVEPOINTS: usize = 10;
const MAX_REQUESTS: usize = 5;

/// A completed Flink checkpoint or savepoint.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case", default)]
pub struct StateSnapshot {
    /// Flink's checkpoint id, which orders a job's checkpoints and savepoints.
    pub id: u64,
    /// Where a job can restore it from. Null if Flink has discarded it, or kept it only in memory.
    pub path: Option<String>,
    /// When it completed, in milliseconds since the Unix epoch.
    pub completed_at: u64,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    #[schema(ignore)]
    pub(crate) extra: Extra,
}

impl StateSnapshot {
    /// Creates a snapshot from its fields.
    pub fn new(id: u64, path: Option<String>, completed_at: u64) -> Self {
        Self { id, path, completed_at, extra: Extra::new() }
    }
}

/// What the owner of a job does on the Flink cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum SnapshotAction {
    /// Takes a savepoint.
    Savepoint,
    /// Stops the job with a savepoint.
    Stop,
    /// Cancels the job. Unlike a cancel request, this waits for an owner, which records the job's last checkpoint.
    Cancel,
    /// Deletes a savepoint.
    Dispose,
}

/// A request to a job's owner, and its result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct SnapshotRequest {
    /// Counts the job's requests, from 1.
    pub number: u32,
    /// The idempotency key of a user's request. Null for a request of the job's deployment.
    pub id: Option<String>,
    /// What to do.
    pub action: SnapshotAction,
    /// The directory for the savepoint, or the savepoint to delete.
    pub target: Option<String>,
    /// When it was stored, in milliseconds since the Unix epoch.
    pub requested_at: u64,
    /// True from before an owner sends it to Flink.
    pub started: bool,
    /// The path of the savepoint that was taken or deleted.
    pub savepoint: Option<String>,
    /// Why it failed.
    pub error: Option<String>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    #[schema(ignore)]
    pub(crate) extra: Extra,
}

impl SnapshotRequest {
    /// True until it has a result.
    pub fn is_pending(&self) -> bool {
        self.savepoint.is_none() && self.error.is_none()
    }

    /// Returns its trigger id on the Flink cluster. Every owner derives the same one, and so joins the same operation.
    pub fn flink_trigger(&self) -> String {
        format!("{:016x}{:016x}", self.requested_at, self.number)
    }
}

/// The checkpoints and savepoints of a job on a Flink cluster, as its owner has observed them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case", default)]
pub struct Snapshots {
    /// The checkpoint interval, or 0 without checkpointing. Null until the job has run.
    pub interval_ms: Option<u64>,
    /// True if Flink keeps the latest checkpoint when the job fails.
    pub retained_on_failure: bool,
    /// True if Flink keeps the latest checkpoint when the job is cancelled.
    pub retained_on_cancellation: bool,
    /// The latest completed checkpoint.
    pub checkpoint: Option<StateSnapshot>,
    /// The last 10 savepoints, oldest first.
    pub savepoints: Vec<StateSnapshot>,
    /// True if the job was stopped with the last of these savepoints.
    pub stopped: bool,
    /// True if the cluster reported all this after the job's end, so that there is no later snapshot.
    pub confirmed: bool,
    /// The last 5 requests, oldest first. Only the last can be pending.
    pub requests: Vec<SnapshotRequest>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    #[schema(ignore)]
    pub(crate) extra: Extra,
}

impl Snapshots {
    /// Returns the checkpoint or savepoint with the newest state.
    pub fn latest(&self) -> Option<&StateSnapshot> {
        self.checkpoint.iter().chain(self.savepoints.last()).max_by_key(|snapshot| snapshot.id)
    }

    /// Returns the request that has no result yet.
    pub fn pending(&self) -> Option<&SnapshotRequest> {
        self.requests.last().filter(|request| request.is_pending())
    }

    /// Records a checkpoint, unless a later one is known. Flink caches its statistics, so they can go back in time.
    pub(crate) fn note_checkpoint(&mut self, checkpoint: StateSnapshot) {
        if !self.stopped && self.checkpoint.as_ref().is_none_or(|known| known.id <= checkpoint.id) {
            self.checkpoint = Some(checkpoint);
        }
    }

    /// Records a savepoint, unless a later one is known.
    pub(crate) fn note_savepoint(&mut self, savepoint: StateSnapshot) {
        if !self.stopped && self.savepoints.last().is_none_or(|known| known.id < savepoint.id) {
            self.savepoints.push(savepoint);
            keep_last(&mut self.savepoints, MAX_SAVEPOINTS);
        }
    }

    /// Records the savepoint that the job was stopped with, which completes a pending stop. Flink's response has no
    /// checkpoint id, so the savepoint gets the next one unless the statistics have shown it.
    pub(crate) fn note_stop(&mut self, path: &str, now_ms: u64) {
        if self.latest().and_then(|latest| latest.path.as_deref()) != Some(path) {
            let id = self.latest().map_or(1, |latest| latest.id + 1);
            self.note_savepoint(StateSnapshot::new(id, Some(path.into()), now_ms));
        }
        (self.stopped, self.confirmed) = (true, true);
        // The savepoint subsumes the checkpoint.
        self.checkpoint.iter_mut().for_each(|checkpoint| checkpoint.path = None);
        if let Some(stop) = self.pending().filter(|request| request.action == SnapshotAction::Stop) {
            self.complete(stop.number, Ok(path.into()));
        }
    }

    /// Records that a request is about to be sent to Flink.
    pub fn start(&mut self, number: u32) {
        self.requests.iter_mut().filter(|it| it.number == number).for_each(|it| it.started = true);
    }

    /// Records the result of a request, if it is still pending.
    pub fn complete(&mut self, number: u32, result: Result<String, String>) {
        let Some(request) = self.requests.last_mut().filter(|it| it.number == number && it.is_pending())
        else {
            return;
        };
        (request.savepoint, request.error) = (result.clone().ok(), result.err());
        if request.action == SnapshotAction::Dispose && request.savepoint.is_some() {
            self.savepoints.retain(|savepoint| savepoint.path != request.savepoint);
        }
    }

    /// Adds a request. None may be pending.
    pub(crate) fn request(
        &mut self,
        action: SnapshotAction,
        id: Option<&str>,
        target: Option<&str>,
        now_ms: u64,
    ) {
        self.requests.push(SnapshotRequest {
            number: self.requests.last().map_or(1, |last| last.number + 1),
            id: id.map(Into::into),
            action,
            target: target.map(Into::into),
            requested_at: now_ms,
            started: false,
            savepoint: None,
            error: None,
            extra: Extra::new(),
        });
        keep_last(&mut self.requests, MAX_REQUESTS);
    }
}

/// Drops the first items of a list that has more than `count`.
pub(crate) fn keep_last<T>(items: &mut Vec<T>, count: usize) {
    items.drain(..items.len().saturating_sub(count));
}
