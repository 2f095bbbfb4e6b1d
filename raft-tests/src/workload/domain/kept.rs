//! Tracks a node's running attempts, and those that outlive the node's lease (`on-lost-store: keep`).

use std::sync::Arc;
use std::time::Duration;

use meta_types::Revision;
use parking_lot::Mutex;
use records::JobId;
use records::record::PackageRef;
use tokio::time::Instant;

use super::job::Exit;
use super::process::Session;
use super::truth::Main;

/// A started attempt, as its node sees it.
pub struct Running {
    pub job: JobId,
    pub packages: Vec<PackageRef>,
    /// The owner's epoch.
    pub epoch: Revision,
    /// Whether the attempt survives the loss of the node's lease.
    pub is_kept: bool,
    /// `None` once main() has exited.
    pub main: Option<Main>,
    pub started_at: Instant,
    /// The remaining run time, unless the attempt is stopped.
    pub remaining: Duration,
    /// Whether the store has recorded that main() created the job.
    pub is_created: bool,
    /// The exit that has yet to be reported to the store.
    pub exit: Option<Exit>,
}

/// The attempts that one incarnation of a node passes to the next. Clones share the list.
#[derive(Clone, Default)]
pub struct Kept(Arc<Mutex<Vec<Running>>>);

impl Kept {
    /// Removes and returns all attempts.
    pub fn take(&self) -> Vec<Running> {
        std::mem::take(&mut *self.0.lock())
    }
}

/// Ends its attempt when dropped. If the node has only lost its lease, a kept attempt moves to [`Kept`] instead.
pub struct AttemptGuard<'a> {
    pub running: Option<Running>,
    session: &'a Session,
    kept: &'a Kept,
}

impl<'a> AttemptGuard<'a> {
    /// Guards an attempt that runs under `session`.
    pub fn new(running: Running, session: &'a Session, kept: &'a Kept) -> Self {
        Self { running: Some(running), session, kept }
    }

    /// Discards the attempt, so that it is not passed on.
    pub fn end(mut self) {
        self.running = None;
    }
}

impl Drop for AttemptGuard<'_> {
    fn drop(&mut self) {
        if let Some(running) = self.running.take().filter(|running| running.is_kept)
            && self.session.is_cut_off()
        {
            self.session.env.tally.count("main kept without a lease");
            self.kept.0.lock().push(running);
        }
    }
}
