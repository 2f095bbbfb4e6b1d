//! Keeps a replica out of elections while its log may lack entries that it has acknowledged.
//!
//! A voter rejects a candidate whose log is behind its own, which is what keeps committed entries in every leader's
//! log. With a shortened log, that check would pass candidates that lack them.

use tokio::sync::watch;

use crate::types::LogId;

/// The candidates that this replica may vote for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Candidates {
    /// The log is whole: any that Raft allows, itself too.
    #[default]
    All,
    /// Other replicas whose log reaches this entry.
    Reaching(Option<LogId>),
    None,
}

/// The current [`Candidates`].
#[derive(Debug, Default)]
pub(crate) struct VoteGate(watch::Sender<Candidates>);

impl VoteGate {
    pub(crate) fn set(&self, candidates: Candidates) {
        self.0.send_replace(candidates);
    }

    /// True if this replica takes part in elections like any other.
    pub(crate) fn is_open(&self) -> bool {
        *self.0.borrow() == Candidates::All
    }

    /// True if a candidate whose log ends at `last` may get this replica's vote.
    pub(crate) fn admits(&self, last: Option<LogId>) -> bool {
        match *self.0.borrow() {
            Candidates::All => true,
            Candidates::Reaching(bound) => last >= bound,
            Candidates::None => false,
        }
    }

    /// Waits until the gate is open.
    pub(crate) async fn opened(&self) {
        // The sender lives as long as `self`.
        let _ = self.0.subscribe().wait_for(|candidates| *candidates == Candidates::All).await;
    }
}
