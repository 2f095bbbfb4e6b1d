//! Defines openraft's type configuration and the data types that the whole crate shares.

pub(crate) mod member;
pub(crate) mod member_record;
pub(crate) mod metrics;
pub(crate) mod payload;
pub(crate) mod status;

use std::fmt;

use bytes::Bytes;

use self::member::Member;

/// openraft's asynchronous runtime. One alias, so that a simulator replaces it in one place.
#[allow(deprecated)] // The other path would be a second dependency on the same type.
pub(crate) type Runtime = openraft::impls::TokioRuntime;

openraft::declare_raft_types!(
    /// The type parameters with which this crate instantiates openraft.
    pub TypeConfig:
        D = Proposal,
        R = (),
        NodeId = u64,
        Node = Member,
        Term = u64,
        LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>,
        AsyncRuntime = Runtime,
);

/// An encoded [`kv_types::Batch`] (see [`crate::types::payload`]). Clones share the bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proposal(pub Bytes);

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "batch of {} bytes", self.0.len())
    }
}

pub(crate) type LogId = openraft::type_config::alias::LogIdOf<TypeConfig>;
pub(crate) type CommittedLeaderId = openraft::type_config::alias::CommittedLeaderIdOf<TypeConfig>;
pub(crate) type Vote = openraft::type_config::alias::VoteOf<TypeConfig>;
pub(crate) type Entry = openraft::type_config::alias::EntryOf<TypeConfig>;
pub(crate) type EntryPayload = openraft::EntryPayload<Proposal, Membership>;
pub(crate) type Membership = openraft::Membership<u64, Member>;
pub(crate) type StoredMembership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;

/// Returns the log id of `index` in `term`. In standard Raft a term has one leader, so the term identifies it.
pub(crate) fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(CommittedLeaderId::new(term), index)
}

/// Returns the term of a log id.
pub(crate) fn term_of(id: &LogId) -> u64 {
    id.committed_leader_id().term
}
