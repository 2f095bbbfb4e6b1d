//! Names the kinds of listeners and holds the process's connection counters for each.

use std::sync::atomic::{AtomicU64, Ordering};

/// What a listener serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListenerKind {
    /// A replica's client port.
    Client,
    /// A replica's port for metrics and probes.
    Metrics,
    /// A replica's peer port.
    Peer,
    /// A dispatcher's REST API.
    Rest,
    /// A node's node API.
    Node,
}

static COUNTERS: [Counters; ListenerKind::ALL.len()] = [const { Counters::new() }; ListenerKind::ALL.len()];

impl ListenerKind {
    const ALL: [Self; 5] = [Self::Client, Self::Metrics, Self::Peer, Self::Rest, Self::Node];

    /// The name in logs and metric labels.
    pub fn name(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Metrics => "metrics",
            Self::Peer => "peer",
            Self::Rest => "rest",
            Self::Node => "node",
        }
    }

    /// Returns the number of descriptors that one connection counts as.
    pub(crate) fn cost(self) -> usize {
        match self {
            Self::Client | Self::Metrics | Self::Peer => 1,
            // A request may also open a file and a connection to another node.
            Self::Rest | Self::Node => 3,
        }
    }

    pub(crate) fn counters(self) -> &'static Counters {
        &COUNTERS[self as usize]
    }
}

#[derive(Debug)]
pub(crate) struct Counters {
    pub(crate) limit: AtomicU64,
    pub(crate) open: AtomicU64,
    pub(crate) rejected: AtomicU64,
    pub(crate) evicted: AtomicU64,
    pub(crate) timed_out: AtomicU64,
}

impl Counters {
    const fn new() -> Self {
        Self {
            limit: AtomicU64::new(0),
            open: AtomicU64::new(0),
            rejected: AtomicU64::new(0),
            evicted: AtomicU64::new(0),
            timed_out: AtomicU64::new(0),
        }
    }
}

/// The connection counts of all listeners of one kind in this process.
#[derive(Debug, Clone, Copy)]
pub struct Stats {
    /// The kind of listener.
    pub kind: ListenerKind,
    /// Maximum number of connections, if the listeners that share its limit have none.
    pub limit: u64,
    /// Connections that are open.
    pub open: u64,
    /// New connections that were closed at the limit.
    pub rejected: u64,
    /// Connections that were closed at the limit to admit a new one.
    pub evicted: u64,
    /// Connections that were closed because they did not complete their handshake in time.
    pub timed_out: u64,
}

impl Stats {
    /// The counts of each kind of listener that this process has started.
    pub fn all() -> impl Iterator<Item = Self> {
        let read = |kind: ListenerKind| {
            let Counters { limit, open, rejected, evicted, timed_out } = kind.counters();
            let [limit, open, rejected, evicted, timed_out] =
                [limit, open, rejected, evicted, timed_out].map(|counter| counter.load(Ordering::Relaxed));
            Self { kind, limit, open, rejected, evicted, timed_out }
        };
        ListenerKind::ALL.into_iter().map(read).filter(|stats| stats.limit > 0)
    }
}
