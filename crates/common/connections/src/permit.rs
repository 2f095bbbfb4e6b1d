//! Tracks one admitted connection: enforces its handshake deadline, and records whether it may be evicted.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::oneshot;

use crate::listener::ListenerKind;
use crate::pool::{Phase, Pool};

/// Time for a new connection to send a complete request head, HTTP/2 preface or peer hello.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// A connection's share of the descriptor limit. Dropping it releases the share.
pub struct Permit {
    kind: ListenerKind,
    activity: Activity,
    evicted: oneshot::Receiver<()>,
}

impl Permit {
    pub(crate) fn new(pool: Arc<Pool>, kind: ListenerKind, id: u64, evicted: oneshot::Receiver<()>) -> Self {
        let activity = Activity(Arc::new(Tracked { pool, id, is_established: AtomicBool::new(false) }));
        Self { kind, activity, evicted }
    }

    /// The handle through which the protocol reports what the connection is doing.
    pub fn activity(&self) -> Activity {
        self.activity.clone()
    }

    /// Runs `connection`, which must own the stream. Drops it and returns `None` if it is evicted, or if it reports
    /// no [`Activity`] within `handshake_timeout`.
    pub async fn run<F: Future>(mut self, handshake_timeout: Duration, connection: F) -> Option<F::Output> {
        let Tracked { pool, id, .. } = &*self.activity.0;
        let mut connection = pin!(connection);
        tokio::select! {
            biased;
            _ = &mut self.evicted => return None,
            output = &mut connection => return Some(output),
            () = tokio::time::sleep(handshake_timeout) => {}
        }
        if pool.phase(*id) == Some(Phase::Handshake) {
            self.kind.counters().timed_out.fetch_add(1, Ordering::Relaxed);
            return None;
        }
        tokio::select! {
            biased;
            _ = &mut self.evicted => None,
            output = connection => Some(output),
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.activity.0.pool.release(self.activity.0.id);
    }
}

/// Reports what a connection is doing. Each method also ends its handshake.
#[derive(Clone)]
pub struct Activity(Arc<Tracked>);

struct Tracked {
    pool: Arc<Pool>,
    id: u64,
    /// Lets the requests of an established connection skip the pool's lock.
    is_established: AtomicBool,
}

impl Activity {
    /// Lifts the handshake deadline. The connection is idle and can still be evicted.
    pub fn handshake_done(&self) {
        self.advance(|phase| if phase == Phase::Handshake { Phase::Idle } else { phase });
    }

    /// Protects the connection from eviction until the guard is dropped.
    pub fn begin_request(&self) -> InFlight {
        self.advance(|phase| match phase {
            Phase::Handshake | Phase::Idle => Phase::Busy(1),
            Phase::Busy(requests) => Phase::Busy(requests + 1),
            Phase::Established => phase,
        });
        InFlight(self.clone())
    }

    /// Protects the connection from eviction until it closes.
    pub fn establish(&self) {
        if !self.is_established() {
            self.advance(|_| Phase::Established);
            self.0.is_established.store(true, Ordering::Relaxed);
        }
    }

    /// Whether [`Activity::establish`] was called.
    pub fn is_established(&self) -> bool {
        self.0.is_established.load(Ordering::Relaxed)
    }

    fn advance(&self, next: impl FnOnce(Phase) -> Phase) {
        self.0.pool.advance(self.0.id, next);
    }
}

/// A request in flight, from [`Activity::begin_request`].
pub struct InFlight(Activity);

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.advance(|phase| match phase {
            Phase::Busy(1) => Phase::Idle,
            Phase::Busy(requests) => Phase::Busy(requests - 1),
            other => other,
        });
    }
}
