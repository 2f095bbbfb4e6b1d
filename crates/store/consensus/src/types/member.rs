//! Defines members, membership changes and the errors of those changes.

use std::fmt;

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// Maximum number of members, including learners. The leader sends a copy of every entry to each of them.
pub const MAX_MEMBERS: usize = 16;

/// The prefix of a member address that requires TLS, regardless of the caller's configuration.
pub const HTTPS: &str = "https://";

/// Returns the `host:port` part of a member address.
pub fn without_scheme(address: &str) -> &str {
    address.strip_prefix(HTTPS).unwrap_or(address)
}

/// A member's entry in the replicated membership.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Member {
    /// The member's name, unique in the cluster. Empty until the member has started for the first time.
    pub name: String,
    /// The address for peers: `host:port`, optionally prefixed with [`HTTPS`].
    pub peer_addr: String,
    /// The address for clients, in the same form.
    pub client_addr: String,
    /// The temporary id of the data directory that claimed this slot. 0 for a founder and for a vacant slot.
    pub claim: u64,
    /// True if the member was added as a learner, so that it is not promoted automatically.
    pub stays_learner: bool,
}

impl Member {
    /// Returns true for a member slot that no replica has claimed yet.
    pub fn is_vacant(&self) -> bool {
        self.name.is_empty()
    }
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.name, self.peer_addr)
    }
}

/// A membership change. Repeating it has no further effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberChange {
    /// Creates a member slot for a replica that will start with an empty data directory.
    Add {
        /// The new member's id. It must be random and never used before.
        id: u64,
        /// The new member's peer address.
        peer_addr: String,
        /// If true, the member stays a learner until an operator promotes it.
        learner: bool,
    },
    /// Removes a member permanently.
    Remove {
        /// The id of the member to remove.
        id: u64,
    },
    /// Changes a member's peer address.
    Update {
        /// The id of the member to update.
        id: u64,
        /// The new peer address.
        peer_addr: String,
    },
    /// Makes a learner a voter.
    Promote {
        /// The id of the learner to promote.
        id: u64,
    },
}

/// The reason why a membership change was rejected. The membership is unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum ChangeRejection {
    /// No member has the given id.
    #[error("member not found")]
    NotFound,
    /// Another member has the peer address.
    #[error("another member has that peer address")]
    AddressTaken,
    /// Only a learner can be promoted.
    #[error("the member is already a voter")]
    NotLearner,
    /// The learner is unreachable or lags too far behind the leader.
    #[error("the learner is not in sync with the leader")]
    NotInSync,
    /// The cluster already has `cluster.max-learners` learners.
    #[error("too many learners")]
    TooManyLearners,
    /// The cluster already has [`MAX_MEMBERS`] members.
    #[error("a cluster has at most {MAX_MEMBERS} members")]
    TooManyMembers,
    /// After the change, the reachable voters would not form a quorum.
    #[error("the reachable voters would not form a quorum after the change")]
    LosesMajority,
}

/// The reason why a membership change did not report success.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ChangeError {
    /// The leader rejected the change.
    #[error(transparent)]
    Rejected(#[from] ChangeRejection),
    /// No leader accepted the change before the deadline. It was not applied and never will be.
    #[error("timed out waiting for a leader")]
    NoLeader,
    /// The change may have been applied. List the members to find out.
    #[error("outcome unknown: check the member list to see whether the change was applied")]
    Unknown,
}
