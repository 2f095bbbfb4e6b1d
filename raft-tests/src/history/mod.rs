//! Records the history that the checkers read: the store's operations and watches, and the scheduler's events.
//!
//! An operation that never returned has no return time and an unknown outcome. [`RecordingKv`] records every call to a
//! `Kv`, the store's client interface. Workloads pass the job scheduler's events directly to the [`Recorder`].

mod kv;
mod operators;
mod recorder;
mod recording_kv;
mod runs;
mod watch;

pub use self::kv::{Failure, Input, Operation, Outcome, Reply};
pub use self::operators::{MemberResponse, OperatorResponse};
pub(crate) use self::recorder::WatchId;
pub use self::recorder::{Clock, History, Pending, Recorder};
pub use self::recording_kv::RecordingKv;
pub use self::runs::{
    CopyOnNode, JobEvent, JobEventKind, PackageObservation, RunInput, RunOperation, RunOutcome, RunResponse,
};
pub use self::watch::{WatchHistory, WatchMessage, WatchResponse};

use std::time::Duration;

/// The time since the start of the test. In a simulation, this is virtual time.
pub type Timestamp = Duration;
