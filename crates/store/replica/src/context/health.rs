//! Decides whether this replica works. `Status`, the probes and the metrics all report this verdict.
//!
//! A replica works if it reaches a leader that has a quorum, and its disk accepts the log. If its state differs or its boot
//! was retired, consensus stops, and the replica has no leader from then on.

use std::fmt;
use std::time::Duration;

use etcd_api::status::{NO_LEADER, NOT_SERVING};

use super::Context;

/// A write or sync of the log that runs for longer counts as stalled.
const SYNC_LIMIT: Duration = Duration::from_secs(5);
/// Time to wait for a read index, if the last probe of the quorum got none.
const RECHECK_TIMEOUT: Duration = Duration::from_millis(300);

/// Why a replica does not work.
pub(crate) enum Problem {
    /// It may still serve from memory, but it acknowledges no entry, and so does not count towards a quorum.
    DiskStalled(Duration),
    CannotCatchUp(String),
    /// It knows a leader, but has not caught up since its start.
    Starting,
    NoLeader,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DiskStalled(time) => {
                write!(f, "metastore: the disk is stalled: a sync of the log has run for {}s", time.as_secs())
            }
            Self::CannotCatchUp(error) => {
                write!(f, "metastore: cannot catch up: failed to store the leader's checkpoint: {error}")
            }
            Self::Starting => f.write_str(NOT_SERVING),
            Self::NoLeader => f.write_str(NO_LEADER),
        }
    }
}

pub(crate) struct Health {
    /// The leader, if it has a quorum. Raft itself keeps the last leader that it has heard from, even if that is this replica.
    pub(crate) leader: Option<u64>,
    pub(crate) problem: Option<Problem>,
}

impl Context {
    /// Returns the health as of the last probe of the quorum.
    pub(crate) fn health(&self) -> Health {
        let has_quorum = *self.has_leader.borrow();
        self.health_given(has_quorum)
    }

    /// Like [`Self::health`], but repeats a failed probe, which lags behind a start or an election.
    pub(crate) async fn current_health(&self) -> Health {
        let mut has_quorum = *self.has_leader.borrow();
        if !has_quorum && self.status.borrow().leader.is_some() {
            has_quorum = self.consensus.read_index(RECHECK_TIMEOUT).await.is_ok();
        }
        self.health_given(has_quorum)
    }

    /// Returns true if this replica is the leader, and has a quorum.
    pub(crate) fn leads_a_quorum(&self) -> bool {
        self.health().leader == Some(self.headers.member_id)
    }

    /// Returns the part of the verdict that does not depend on the other members.
    pub(crate) fn disk_problem(&self) -> Option<Problem> {
        let pending = self.consensus.sync_pending_for();
        if pending > SYNC_LIMIT {
            return Some(Problem::DiskStalled(pending));
        }
        self.consensus.catch_up_error().map(Problem::CannotCatchUp)
    }

    fn health_given(&self, has_quorum: bool) -> Health {
        let status = self.status.borrow().clone();
        let leader = match status.leader {
            _ if status.failed.is_some() => Err(Problem::NoLeader),
            Some(leader) if has_quorum => Ok(leader),
            Some(_) if !status.serving => Err(Problem::Starting),
            Some(_) | None => Err(Problem::NoLeader),
        };
        Health { leader: leader.as_ref().ok().copied(), problem: self.disk_problem().or(leader.err()) }
    }
}
