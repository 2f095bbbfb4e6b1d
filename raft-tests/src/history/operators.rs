//! Defines the recorded responses of etcd's Maintenance and Cluster APIs, which a simulated *operator* (admin) calls.

use std::collections::BTreeSet;

use kv_types::Revision;

use super::Timestamp;

/// One replica's response to an operator's request.
#[derive(Debug, Clone, PartialEq)]
pub struct MemberResponse {
    /// The replica that received the request.
    pub replica: String,
    /// When the request was sent.
    pub invoked_at: Timestamp,
    /// When the response was complete.
    pub returned_at: Timestamp,
    /// The response body.
    pub message: OperatorResponse,
}

/// The body of a maintenance or cluster response.
#[derive(Debug, Clone, PartialEq)]
pub enum OperatorResponse {
    /// A snapshot that was streamed to its end.
    Snapshot {
        /// The revision in the headers.
        revision: Revision,
        /// Each chunk of the file, with the number of bytes that it announced as remaining.
        chunks: Vec<(Vec<u8>, u64)>,
    },
    /// A hash of the keys.
    HashKv {
        /// The revision in the header.
        revision: Revision,
        /// The requested revision.
        requested_revision: Revision,
        /// The revision that the replica reports to have hashed.
        hash_revision: Revision,
        /// The replica's compact revision.
        compact_revision: Revision,
        /// The hash.
        hash: u32,
    },
    /// The active alarms, as pairs of member id and protobuf alarm type.
    Alarms(BTreeSet<(u64, i32)>),
    /// A successful leadership transfer.
    MoveLeader {
        /// The target of the transfer.
        member: u64,
        /// The term before the request.
        from_term: u64,
        /// The term in the response.
        to_term: u64,
    },
    /// Whether the member list contains a member that only this operator adds and removes.
    MemberList {
        /// The member's id.
        member: u64,
        /// Whether the member is listed.
        is_listed: bool,
        /// Whether the member must be listed, given the operator's last change.
        expected: bool,
    },
}

impl OperatorResponse {
    /// The name under which the report counts the response.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Snapshot { .. } => "Snapshot",
            Self::HashKv { .. } => "HashKv",
            Self::Alarms(_) => "Alarms",
            Self::MoveLeader { .. } => "MoveLeader",
            Self::MemberList { .. } => "Members",
        }
    }
}
