//! Defines the recorded events of the job scheduler: requests to the run API, job processes and packages.
//! A *run* is a client's request to start a job. A node starts a process for the run, which executes a *package* (the
//! user's code). The run completes once that process reports that it has *created* the job.

use kv_types::Revision;

use super::Timestamp;

/// One request to the run API.
#[derive(Debug, Clone, PartialEq)]
pub struct RunOperation {
    /// The client's id.
    pub client: u64,
    /// When the call was made.
    pub invoked_at: Timestamp,
    /// When it returned; `None` if it never did.
    pub returned_at: Option<Timestamp>,
    /// The trigger id: the client's idempotency key, which identifies the run.
    pub trigger: String,
    /// The request.
    pub input: RunInput,
    /// The result, as the client saw it.
    pub outcome: RunOutcome,
}

/// The method of a request to the run API.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RunInput {
    /// Submits the run.
    Post {
        /// Identifies the request's content: requests with equal fingerprints are identical.
        fingerprint: String,
    },
    /// Reads the run's status.
    Get,
    /// Deletes the run, and cancels it if it has not created its job yet.
    Delete,
}

/// How a request to the run API completed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RunOutcome {
    /// A response arrived.
    Ok(RunResponse),
    /// The request definitely had no effect (503, or not sent).
    Failed(String),
    /// The request may have taken effect.
    Unknown,
}

/// A response of the run API.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RunResponse {
    /// POST: 200, this request or an identical earlier one was accepted.
    Accepted,
    /// POST: 409, the trigger belongs to a different request.
    TriggerConflict,
    /// POST: 409, the run was deleted.
    WasDeleted,
    /// POST: rejected (no such package, package not ready, bad request). Nothing is stored.
    Rejected(String),
    /// GET: the run exists and has not completed.
    InProgress,
    /// GET: completed with this job.
    Completed {
        /// The job's id.
        job: String,
    },
    /// GET: completed without a job.
    RunFailed {
        /// The failure's class.
        class: String,
    },
    /// GET, DELETE: 404.
    NotFound,
    /// DELETE: 200, the run is deleted. If the request cancelled a process, that process is dead.
    Deleted,
    /// DELETE: 202, the run is deleted and its process is being cancelled.
    Cancelling,
}

/// A job's process started or ended on a node. Recorded by the (simulated) node at the moment it happens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobEvent {
    /// When the event happened.
    pub time: Timestamp,
    /// The node.
    pub node: String,
    /// The trigger whose run created the job.
    pub trigger: String,
    /// The job's id.
    pub job: String,
    /// Which start of the job's process this is, counted from 1.
    pub attempt: u32,
    /// The fencing token that the node held when it started the process.
    pub epoch: Revision,
    /// What happened.
    pub kind: JobEventKind,
}

/// What happened to a job's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobEventKind {
    /// The node started the process, which runs the package's `main()`.
    Started,
    /// The process created the job, so the run may complete. Recorded before the node reports this to the store.
    Created,
    /// The process is dead: it exited, its supervisor (the job guard) killed it, or its host crashed.
    Ended,
}

/// An observation of a package: its record at one revision, and the nodes' disks at the same time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PackageObservation {
    /// When the disks were read.
    pub time: Timestamp,
    /// `name:version`.
    pub package: String,
    /// True if the package's record is READY, which means that jobs may use the package.
    pub ready: bool,
    /// Digest of the package's manifest (its list of files), once it has one.
    pub digest: Option<String>,
    /// Its copies: one for each node that has a record of a copy in the store, or files on its disk.
    pub copies: Vec<CopyOnNode>,
}

/// A package on one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopyOnNode {
    /// The node.
    pub node: String,
    /// True if the store records this copy as PRESENT, and the node wrote that record since it last registered.
    pub present: bool,
    /// Digest of the files on the node's disk; `None` if it has none.
    pub disk_digest: Option<String>,
}
