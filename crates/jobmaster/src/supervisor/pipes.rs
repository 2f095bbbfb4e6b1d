//! Sends commands and lease deadlines to the job guards over their control pipes.

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::guard::control::{Boottime, Order};

/// The control pipes of all leased job guards, and their current deadline. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct GuardPipes {
    shared: Arc<PipesShared>,
}

#[derive(Debug, Default)]
struct PipesShared {
    deadline_ns: AtomicU64,
    pipes: Mutex<Vec<Arc<OwnedFd>>>,
}

/// How long an attempt may run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RightToRun {
    /// As long as the lease is renewed.
    Leased,
    /// Until it is stopped, even without a lease (`on-lost-store: keep`).
    Kept,
}

/// The control pipe of one job guard. Dropping it makes the guard kill the attempt.
#[derive(Debug)]
pub struct GuardPipe {
    fd: Arc<OwnedFd>,
    pipes: GuardPipes,
}

impl GuardPipes {
    /// The deadline as of the last acknowledged renewal.
    pub fn deadline(&self) -> Boottime {
        Boottime::from_ns(self.shared.deadline_ns.load(Ordering::SeqCst))
    }

    /// Stores a new deadline and sends it to every guard.
    pub(crate) fn push(&self, deadline: Boottime) {
        self.shared.deadline_ns.store(deadline.as_ns(), Ordering::SeqCst);
        for pipe in self.shared.pipes.lock().iter() {
            tell(pipe, Order::Deadline(deadline));
        }
    }

    /// Adds the (non-blocking) writing end of a guard's pipe. The guard must be started with a deadline read before, or
    /// with none if its attempt is kept.
    pub fn add(&self, fd: OwnedFd, right: RightToRun) -> GuardPipe {
        let fd = Arc::new(fd);
        if right == RightToRun::Leased {
            self.shared.pipes.lock().push(fd.clone());
            // A renewal may have happened since the caller read the deadline.
            tell(&fd, Order::Deadline(self.deadline()));
        }
        GuardPipe { fd, pipes: self.clone() }
    }
}

/// Ignores errors: a pipe is full only if its guard is stopped, and that guard still enforces its last deadline.
fn tell(pipe: &OwnedFd, order: Order) {
    let _ = rustix::io::write(pipe, order.line().as_bytes());
}

impl GuardPipe {
    /// Sends a command, without blocking.
    pub fn tell(&self, order: Order) {
        tell(&self.fd, order);
    }
}

impl Drop for GuardPipe {
    fn drop(&mut self) {
        self.pipes.shared.pipes.lock().retain(|other| !Arc::ptr_eq(other, &self.fd));
    }
}
