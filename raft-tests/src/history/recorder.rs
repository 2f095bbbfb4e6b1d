//! Collects what all clients and nodes observe during one simulation, as the history that the checkers read.

use std::sync::Arc;

use kv_client::WatchRequest;
use kv_types::Revision;
use parking_lot::Mutex;

use super::{
    Input, JobEvent, MemberResponse, Operation, Outcome, PackageObservation, RunOperation, Timestamp,
    WatchHistory, WatchMessage, WatchResponse,
};

/// Everything that clients and nodes observed in one simulation.
#[derive(Debug, Clone, Default)]
pub struct History {
    /// Operations on the store, in the order of their calls.
    pub operations: Vec<Operation>,
    /// Watch streams.
    pub watches: Vec<WatchHistory>,
    /// Requests to the job scheduler's run API, through which clients start jobs.
    pub runs: Vec<RunOperation>,
    /// Starts and exits of job processes.
    pub jobs: Vec<JobEvent>,
    /// Observations of packages, which hold the code of jobs.
    pub packages: Vec<PackageObservation>,
    /// Responses of the maintenance and cluster APIs.
    pub member_responses: Vec<MemberResponse>,
}

/// A call whose return is not recorded yet. Dropping it leaves the outcome unknown.
#[derive(Debug)]
#[must_use]
pub struct Pending(usize);

/// A watch in the history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WatchId(usize);

/// Measures the time since a fixed start. It reads `tokio`'s clock, which is virtual in a simulation.
#[derive(Debug, Clone, Copy)]
pub struct Clock {
    start: tokio::time::Instant,
    max_skew: Timestamp,
}

impl Clock {
    /// A clock that starts now.
    pub fn start() -> Self {
        Self::with_skew(Timestamp::ZERO)
    }

    /// A clock for clients whose times may differ by up to `max_skew`, as they do within one step of a simulation.
    pub(crate) fn with_skew(max_skew: Timestamp) -> Self {
        Self { start: tokio::time::Instant::now(), max_skew }
    }

    /// The time since the clock started.
    pub fn now(&self) -> Timestamp {
        self.start.elapsed()
    }

    /// The call time to record: backdated by the skew, so that concurrent operations never appear ordered.
    pub(crate) fn invocation_time(&self) -> Timestamp {
        self.now().saturating_sub(self.max_skew)
    }
}

/// A handle that appends to a history. Clones share the history.
#[derive(Debug, Clone, Default)]
pub struct Recorder {
    history: Arc<Mutex<History>>,
}

impl Recorder {
    /// An empty history.
    pub fn new() -> Self {
        Self::default()
    }

    /// What was recorded so far.
    pub fn history(&self) -> History {
        self.history.lock().clone()
    }

    /// Returns the history and clears it.
    pub fn take(&self) -> History {
        std::mem::take(&mut *self.history.lock())
    }

    /// Records an invocation. Its outcome is unknown until its return is recorded.
    pub(crate) fn record_invocation(&self, client: u64, invoked_at: Timestamp, input: Input) -> Pending {
        let operations = &mut self.history.lock().operations;
        let outcome = Outcome::Unknown;
        operations.push(Operation { client, invoked_at, returned_at: None, input, outcome });
        Pending(operations.len() - 1)
    }

    /// Records an operation's completion.
    pub(crate) fn record_return(&self, pending: Pending, returned_at: Timestamp, outcome: Outcome) {
        let operation = &mut self.history.lock().operations[pending.0];
        operation.returned_at = Some(returned_at);
        operation.outcome = outcome;
    }

    /// Records a watch request.
    pub(crate) fn record_watch(
        &self,
        client: u64,
        requested_at: Timestamp,
        request: WatchRequest,
    ) -> WatchId {
        let watches = &mut self.history.lock().watches;
        watches.push(WatchHistory { client, requested_at, request, created: None, responses: Vec::new() });
        WatchId(watches.len() - 1)
    }

    /// Records that the store confirmed a watch at `revision`.
    pub(crate) fn watch_created(&self, id: WatchId, created_at: Timestamp, revision: Revision) {
        self.history.lock().watches[id.0].created = Some((created_at, revision));
    }

    /// Records a response on a watch stream.
    pub(crate) fn watch_response(&self, id: WatchId, received_at: Timestamp, message: WatchMessage) {
        self.history.lock().watches[id.0].responses.push(WatchResponse { received_at, message });
    }

    /// Records a request to the run API, after it has completed or was abandoned.
    #[cfg(feature = "sim")]
    pub(crate) fn record_run(&self, operation: RunOperation) {
        self.history.lock().runs.push(operation);
    }

    /// Records an event of a job's process.
    #[cfg(feature = "sim")]
    pub(crate) fn record_job(&self, event: JobEvent) {
        self.history.lock().jobs.push(event);
    }

    /// Records an observation of a package.
    #[cfg(feature = "sim")]
    pub(crate) fn record_package(&self, observation: PackageObservation) {
        self.history.lock().packages.push(observation);
    }

    /// Records a maintenance or cluster response.
    #[cfg(feature = "sim")]
    pub(crate) fn member_response(&self, response: MemberResponse) {
        self.history.lock().member_responses.push(response);
    }
}
