//! Sends commands and lease deadlines to the job guards over their control pipes.

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::guard::control::{Boottime, Order};

/// The pipes to all guards, and the deadline they were last told. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct GuardPipes {
    shared: Arc<PipesShared>,
}

#[derive(Debug, Default)]
struct PipesShared {
    deadline_ns: AtomicU64,
    pipes: Mutex<Vec<Arc<OwnedFd>>>,
}

/// Until when an attempt may run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RightToRun {
    /// As long as the lease is renewed.
    Leased,
    /// Until it is told to end: of a job that is kept when the store is lost.
    Kept,
}

/// The pipe to one guard. When the last clone is dropped the guard kills.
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

    /// A new deadline, told to every guard.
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
            // A renewal between reading the deadline and this line is not lost.
            tell(&fd, Order::Deadline(self.deadline()));
        }
        GuardPipe { fd, pipes: self.clone() }
    }
}

/// A full pipe belongs to a guard that does not run: it will find its deadline by the clock.
fn tell(pipe: &OwnedFd, order: Order) {
    let _ = rustix::io::write(pipe, order.line().as_bytes());
}

impl GuardPipe {
    /// Gives an order.
    pub fn tell(&self, order: Order) {
        tell(&self.fd, order);
    }
}

impl Drop for GuardPipe {
    fn drop(&mut self) {
        self.pipes.shared.pipes.lock().retain(|other| !Arc::ptr_eq(other, &self.fd));
    }
}
