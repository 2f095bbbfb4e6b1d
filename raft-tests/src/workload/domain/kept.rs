//! Tracks the *attempts* (executions of a job's main()) on a simulated node. Normally, a node that loses its lease
//! ends its attempts. With the job option `on-lost-store: keep`, an attempt is *kept*: it continues, and the node
//! resumes supervising it after registering again.

use std::sync::Arc;
use std::time::Duration;

use kv_types::Revision;
use parking_lot::Mutex;
use records::JobId;
use records::record::PackageRef;
use tokio::time::Instant;

use super::job::Exit;
use super::process::Session;
use super::truth::MainProcess;

pub(crate) struct Attempt {
    pub job: JobId,
    pub packages: Vec<PackageRef>,
    /// The fencing token with which this node owns the job.
    pub epoch: Revision,
    pub is_kept: bool,
    /// `None` once main() has exited.
    pub main: Option<MainProcess>,
    pub started_at: Instant,
    /// How much longer main() runs if nothing stops it.
    pub remaining: Duration,
    /// Whether the store has recorded that main() started successfully ("created the job").
    pub is_created: bool,
    /// The exit that has yet to be reported to the store.
    pub exit: Option<Exit>,
}

/// The kept attempts, which wait here until their node has registered again. Clones share the list.
#[derive(Clone, Default)]
pub(crate) struct KeptAttempts(Arc<Mutex<Vec<Attempt>>>);

impl KeptAttempts {
    pub(crate) fn take(&self) -> Vec<Attempt> {
        std::mem::take(&mut *self.0.lock())
    }
}

/// Ends its attempt when dropped. If the node lost its lease without a crash, a kept attempt moves to [`KeptAttempts`].
pub(crate) struct AttemptGuard<'a> {
    pub attempt: Option<Attempt>,
    session: &'a Session,
    kept: &'a KeptAttempts,
}

impl<'a> AttemptGuard<'a> {
    pub(crate) fn new(attempt: Attempt, session: &'a Session, kept: &'a KeptAttempts) -> Self {
        Self { attempt: Some(attempt), session, kept }
    }

    /// Ends the attempt, even if it is a kept one.
    pub(crate) fn discard(mut self) {
        self.attempt = None;
    }
}

impl Drop for AttemptGuard<'_> {
    fn drop(&mut self) {
        if let Some(attempt) = self.attempt.take().filter(|attempt| attempt.is_kept)
            && self.session.has_lost_lease()
        {
            self.session.env.counters.count("main kept without a lease");
            self.kept.0.lock().push(attempt);
        }
    }
}
