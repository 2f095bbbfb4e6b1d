//! Counts the descriptors of the connections that share a limit, and chooses which connection to evict.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use crate::listener::ListenerKind;

/// Connections that each listener may have even if the pool is full, so that probes and metrics stay reachable.
const GUARANTEED_CONNECTIONS: usize = 4;
/// A connection is safe from eviction for 1 ms per connection in its queue, up to this. That lets a client in a
/// burst send its request, and still drains the listen backlog at 1,000 connections a second or more.
const MAX_GRACE: Duration = Duration::from_millis(100);

pub(crate) struct Pool {
    capacity: usize,
    state: Mutex<State>,
    /// Notified when a connection has closed.
    pub(crate) released: Notify,
}

/// The outcome of asking for a new connection's descriptors.
pub(crate) enum Admission {
    /// The connection's id, and the signal of its eviction.
    Admitted(u64, oneshot::Receiver<()>),
    /// Another connection was evicted. Ask again when it has closed.
    Evicting,
    /// The next connection to evict is in its grace period. Ask again at this time.
    RetryAt(Instant),
    /// No connection can be evicted.
    Rejected,
}

/// What a connection is doing. It can be evicted in the first two phases.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    Handshake,
    Idle,
    /// Holds the number of requests in flight.
    Busy(usize),
    Established,
}

struct Connection {
    kind: ListenerKind,
    phase: Phase,
    since: Instant,
    /// `None` once it is evicted.
    evict: Option<oneshot::Sender<()>>,
}

#[derive(Default)]
struct State {
    used: usize,
    last_id: u64,
    connections: BTreeMap<u64, Connection>,
    /// Open connections by the name of their listener.
    open: BTreeMap<&'static str, usize>,
    /// The connections that can be evicted, oldest first.
    in_handshake: BTreeSet<(Instant, u64)>,
    idle: BTreeSet<(Instant, u64)>,
    /// Set at the limit and cleared well below it, so that the log has one line for each change.
    is_saturated: bool,
}

impl State {
    fn queue(&mut self, phase: Phase) -> Option<&mut BTreeSet<(Instant, u64)>> {
        match phase {
            Phase::Handshake => Some(&mut self.in_handshake),
            Phase::Idle => Some(&mut self.idle),
            Phase::Busy(_) | Phase::Established => None,
        }
    }

    /// Evicts the oldest connection of the longer queue, so that a flood of one kind displaces only its own kind.
    fn evict(&mut self) -> Admission {
        let queue =
            if self.in_handshake.len() >= self.idle.len() { &mut self.in_handshake } else { &mut self.idle };
        let Some(&(since, id)) = queue.first() else { return Admission::Rejected };
        let safe_until = since + Duration::from_millis(queue.len() as u64).min(MAX_GRACE);
        if Instant::now() < safe_until {
            return Admission::RetryAt(safe_until);
        }
        queue.pop_first();
        if let Some(connection) = self.connections.get_mut(&id) {
            // Dropping the sender is the signal.
            connection.evict = None;
            connection.kind.counters().evicted.fetch_add(1, Ordering::Relaxed);
        }
        Admission::Evicting
    }
}

impl Pool {
    pub(crate) fn new(capacity: usize) -> Self {
        Self { capacity, state: Mutex::default(), released: Notify::new() }
    }

    /// Returns the number of connections of this kind that fit into the empty pool.
    pub(crate) fn limit(&self, kind: ListenerKind) -> usize {
        (self.capacity / kind.cost()).max(GUARANTEED_CONNECTIONS)
    }

    pub(crate) fn admit(&self, kind: ListenerKind) -> Admission {
        let state = &mut *self.state.lock();
        let open = state.open.entry(kind.name()).or_default();
        if state.used + kind.cost() > self.capacity && *open >= GUARANTEED_CONNECTIONS {
            if !std::mem::replace(&mut state.is_saturated, true) {
                tracing::warn!(
                    listener = kind.name(),
                    connections = state.connections.len(),
                    "reached the connection limit; closing idle connections, or new ones if none is idle. Check \
                     for leaked connections and the file descriptor limit (ulimit -n)"
                );
            }
            return state.evict();
        }
        *open += 1;
        state.used += kind.cost();
        state.last_id += 1;
        let (id, since) = (state.last_id, Instant::now());
        let (evict, evicted) = oneshot::channel();
        state.connections.insert(id, Connection { kind, phase: Phase::Handshake, since, evict: Some(evict) });
        state.in_handshake.insert((since, id));
        kind.counters().open.fetch_add(1, Ordering::Relaxed);
        Admission::Admitted(id, evicted)
    }

    pub(crate) fn phase(&self, id: u64) -> Option<Phase> {
        self.state.lock().connections.get(&id).map(|connection| connection.phase)
    }

    /// Moves a connection to its next phase, unless it is evicted or closed.
    pub(crate) fn advance(&self, id: u64, next: impl FnOnce(Phase) -> Phase) {
        let mut state = self.state.lock();
        let Some(connection) = state.connections.get_mut(&id).filter(|it| it.evict.is_some()) else { return };
        let (old, new, now) = (connection.phase, next(connection.phase), Instant::now());
        if old == new {
            return;
        }
        connection.phase = new;
        let since = std::mem::replace(&mut connection.since, now);
        if let Some(queue) = state.queue(old) {
            queue.remove(&(since, id));
        }
        if let Some(queue) = state.queue(new) {
            queue.insert((now, id));
        }
    }

    pub(crate) fn release(&self, id: u64) {
        let mut state = self.state.lock();
        let Some(Connection { kind, phase, since, .. }) = state.connections.remove(&id) else { return };
        if let Some(queue) = state.queue(phase) {
            queue.remove(&(since, id));
        }
        state.used -= kind.cost();
        state.open.entry(kind.name()).and_modify(|open| *open -= 1);
        kind.counters().open.fetch_sub(1, Ordering::Relaxed);
        if state.is_saturated && state.used <= self.capacity / 4 * 3 {
            state.is_saturated = false;
            let connections = state.connections.len();
            tracing::info!(listener = kind.name(), connections, "connections are below the limit again");
        }
        drop(state);
        self.released.notify_waiters();
    }
}
