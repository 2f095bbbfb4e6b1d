//! Defines the status that a replica publishes about itself and its cluster.

use std::collections::BTreeSet;

use super::Membership;
use super::member::Member;

/// A member with its id and role.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberStatus {
    /// The member id.
    pub id: u64,
    /// Name and addresses.
    pub member: Member,
    /// True for a voter, false for a learner.
    pub voter: bool,
}

impl MemberStatus {
    /// Lists all members of a membership, ordered by id.
    pub(crate) fn all(membership: &Membership) -> Vec<Self> {
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        let member = |(id, member): (&u64, &Member)| Self {
            id: *id,
            member: member.clone(),
            voter: voters.contains(id),
        };
        membership.nodes().map(member).collect()
    }
}

/// A replica's view of the cluster. It may be stale: use it for display and routing, never for safety.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RaftStatus {
    /// This member's id.
    pub member_id: u64,
    /// The cluster's id.
    pub cluster_id: u64,
    /// The leader, if one is known.
    pub leader: Option<u64>,
    /// The current term.
    pub term: u64,
    /// Index of the last entry known to be committed.
    pub committed: u64,
    /// Index of the last entry applied to the state.
    pub applied: u64,
    /// Index of the last entry in the log.
    pub last_log: u64,
    /// Index of the last entry purged from the log, if any.
    pub purged: Option<u64>,
    /// Index of the newest checkpoint, if any.
    pub checkpoint: Option<u64>,
    /// The members of the newest membership, which may be uncommitted.
    pub members: Vec<MemberStatus>,
    /// True once the replica has applied a read index that a leader confirmed after startup, and until it stops.
    pub serving: bool,
    /// The reason why Raft stopped permanently, if it did, for example a disk failure.
    pub failed: Option<String>,
}

impl RaftStatus {
    /// Returns true if this member believes that it is the leader.
    pub fn is_leader(&self) -> bool {
        self.leader == Some(self.member_id)
    }

    /// Returns the leader and the current term.
    pub fn leadership(&self) -> (Option<u64>, u64) {
        (self.leader, self.term)
    }

    /// Looks up a member by id.
    pub fn member(&self, id: u64) -> Option<&MemberStatus> {
        self.members.iter().find(|member| member.id == id)
    }

    /// Returns true if this member is listed and does not vote.
    pub fn is_learner(&self) -> bool {
        self.member(self.member_id).is_some_and(|me| !me.voter)
    }

    /// Returns true until this member has the role that it was added with: a new voter first catches up as a learner.
    pub fn is_joining(&self) -> bool {
        self.member(self.member_id).is_none_or(|me| !me.voter && !me.member.stays_learner)
    }
}
