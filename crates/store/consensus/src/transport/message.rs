//! Defines the messages between replicas. The encoding is positional, so a change needs a new [`PROTOCOL`] version.
//!
//! Every connection starts with [`Hello`] and [`HelloReply`]. A `Calls` connection then carries [`Request`]s with ids
//! and, in any order, their [`Reply`]s; the receiver handles appends in arrival order. A `Checkpoint` connection
//! carries one transfer (see `checkpoint::transfer`).

use openraft::raft::AppendEntriesRequest;
use serde::{Deserialize, Serialize};

use super::wire::{
    WireAppendResult, WireLogId, WireTransferLeader, WireVote, WireVoteRequest, WireVoteResponse,
};
use crate::state::hashes::StateHash;
use crate::types::member::{ChangeRejection, MemberChange};
use crate::types::member_record::MemberV1;
use crate::types::{LogId, TypeConfig, Vote};

/// Starts every hello, to tell a peer from an unrelated client.
pub(crate) const MAGIC: u32 = 0x4d53_5052;
/// Version of the messages in this module, on `Calls` and `Beacons` connections.
const PROTOCOL: u32 = 1;
/// Version of the admission requests on a `Discovery` connection: see `membership::admission`.
pub(crate) const PROTOCOL_OF_ADMISSION: u32 = 2;
/// Version of `Checkpoint` and `FetchCheckpoint` connections that transfer a checkpoint: see `checkpoint::transfer`.
const PROTOCOL_OF_TRANSFER: u32 = 3;
/// Version of the probes and formation votes on a `Discovery` connection: see `bootstrap::discovery`.
pub(crate) const PROTOCOL_OF_FORMATION: u32 = 4;
/// Version of `FetchCheckpoint` connections that ask for single records: see `checkpoint::copies`.
pub(crate) const PROTOCOL_OF_REPAIR: u32 = 5;

/// What a connection is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Purpose {
    /// Requests and responses.
    Calls,
    /// A checkpoint sent by a leader.
    Checkpoint,
    /// A checkpoint requested by a replica that has no usable state.
    FetchCheckpoint,
    /// A discovery or admission request. The sender need not be a member.
    Discovery,
    /// The receiver sends beacons: see `transport::beacon`.
    Beacons,
}

impl Purpose {
    /// Returns the protocol versions that a replica serves for this purpose. The first is the default of a hello.
    pub(crate) fn protocols(self) -> &'static [u32] {
        match self {
            Self::Calls | Self::Beacons => &[PROTOCOL],
            Self::Checkpoint => &[PROTOCOL_OF_TRANSFER],
            Self::FetchCheckpoint => &[PROTOCOL_OF_TRANSFER, PROTOCOL_OF_REPAIR],
            Self::Discovery => &[PROTOCOL_OF_FORMATION, PROTOCOL_OF_ADMISSION],
        }
    }
}

/// The first message on a connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hello {
    /// Always [`MAGIC`].
    pub(crate) magic: u32,
    /// One of [`Purpose::protocols`].
    pub(crate) protocol: u32,
    /// The kind of traffic that follows.
    pub(crate) purpose: Purpose,
    /// The sender's cluster id; 0 while it has none.
    pub(crate) cluster_id: u64,
    /// The sender's cluster name.
    pub(crate) cluster_name: String,
    /// The sender's member id.
    pub(crate) from: u64,
    /// The intended receiver's member id; 0 if unknown.
    pub(crate) to: u64,
}

/// The response to a hello.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum HelloReply {
    /// The connection is accepted.
    Welcome,
    /// The connection is rejected with a human-readable reason, and then closed.
    Rejected(String),
}

/// A request on a `Calls` connection. A variant has a tail only if its comment says so.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Entries, or a heartbeat. Tail: the concatenated payloads of `entries`.
    Append(Append),
    /// A candidate asks for a vote.
    Vote(WireVoteRequest),
    /// A follower asks whether it would get a vote.
    PreVote(WireVoteRequest),
    /// A leader asks this member to take over.
    TransferLeader(WireTransferLeader),
    /// A batch for the leader to stamp and propose. Tail: the batch.
    Forward,
    /// A follower asks the leader for the index that its waiting reads must observe.
    ReadIndex,
    /// A member asks the leader to record its new addresses.
    Announce {
        /// The member's id.
        id: u64,
        /// Its name and addresses.
        member: MemberV1,
    },
    /// A membership request for the leader.
    Members(MembershipRequest),
    /// Requests the receiver's recent state hashes.
    StateHashes,
    /// Asks whether the receiver finds its leader silent too.
    Suspects {
        /// The leader's term.
        term: u64,
    },
    /// A `cluster_clock::Query` for the leader, as JSON.
    Clock(String),
}

/// The response to a [`Request`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Reply {
    /// The follower's last matching entry, or why it rejected the append.
    Append(WireAppendResult),
    /// The result of a vote or a pre-vote.
    Vote(WireVoteResponse),
    /// The error of a leadership transfer, or `None` on success.
    TransferLeader(Option<String>),
    /// The outcome of a forwarded batch.
    Forward(Forwarded),
    /// The index that a read must observe, or a hint at the leader.
    ReadIndex(Result<u64, NotLeader>),
    /// The error of an announcement, or `None` on success.
    Announce(Option<String>),
    /// The receiver has stopped.
    Stopped,
    /// The result of a membership request.
    Members(MembershipResponse),
    /// Recent state hashes, each with its log index.
    StateHashes(Vec<StateHash>),
    /// True if the receiver suspects the leader of that term.
    Suspects(bool),
    /// A `cluster_clock::Verdict` as JSON, or `None` if the receiver is not the leader.
    Clock(Option<String>),
}

/// The outcome of a batch at the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Forwarded {
    /// The leader has applied the batch.
    Applied,
    /// The batch entered no log, so it can be proposed elsewhere.
    NotAppended(NotLeader),
    /// The batch was appended and then discarded. Another leader may still commit it.
    Discarded,
}

/// The receiver is not the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NotLeader {
    /// The leader, if the receiver knows one.
    pub(crate) leader: Option<u64>,
}

/// A membership request to the leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum MembershipRequest {
    /// Apply a change.
    Change(MemberChange),
    /// A replica with an empty data directory claims its member slot.
    Claim {
        /// The temporary id that the replica generated.
        nonce: u64,
        /// Its name and addresses.
        advertised: MemberV1,
    },
}

/// The response to a membership request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum MembershipResponse {
    /// The change is applied, by this request or an earlier one.
    Done,
    /// The result of a claim.
    Claim(Admission),
    /// The change was rejected.
    Rejected(ChangeRejection),
    /// Nothing was changed: the receiver is not the leader.
    NotLeader(NotLeader),
    /// The entry was appended; whether it commits is unknown.
    OutcomeUnknown,
}

/// The result of claiming a member slot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Admission {
    /// The replica is now the member with this id.
    Member(u64),
    /// No slot has been added for it yet.
    NoSlot,
    /// It is rejected, for this reason.
    Rejected(String),
}

/// An append without its payloads.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Append {
    pub(crate) vote: WireVote,
    prev: Option<WireLogId>,
    commit: Option<WireLogId>,
    entries: Vec<EntryHead>,
}

/// An entry without its payload.
#[derive(Debug, Serialize, Deserialize)]
struct EntryHead {
    term: u64,
    index: u64,
    bytes: u32,
}

impl Append {
    /// Splits a request into its head and its entries' payloads.
    pub(crate) fn split(rpc: AppendEntriesRequest<TypeConfig>) -> std::io::Result<(Self, Vec<bytes::Bytes>)> {
        let mut payloads = Vec::with_capacity(rpc.entries.len());
        let mut entries = Vec::with_capacity(rpc.entries.len());
        for entry in &rpc.entries {
            let bytes = crate::types::payload::encode_entry(&entry.payload).map_err(invalid)?;
            entries.push(EntryHead {
                term: crate::types::term_of(&entry.log_id),
                index: entry.log_id.index,
                bytes: bytes.len() as u32,
            });
            payloads.push(bytes);
        }
        let prev = rpc.prev_log_id.map(Into::into);
        let commit = rpc.leader_commit.map(Into::into);
        Ok((Self { vote: rpc.vote.into(), prev, commit, entries }, payloads))
    }

    /// Reassembles a request. The payloads share the memory of `tail`.
    pub(crate) fn join(self, mut tail: bytes::Bytes) -> std::io::Result<AppendEntriesRequest<TypeConfig>> {
        let mut entries = Vec::with_capacity(self.entries.len());
        for head in self.entries {
            if (head.bytes as usize) > tail.len() {
                return Err(invalid("truncated append: the payload is shorter than its entries"));
            }
            let payload = tail.split_to(head.bytes as usize);
            entries
                .push(crate::types::payload::decode_entry(head.term, head.index, payload).map_err(invalid)?);
        }
        let vote = self.vote.into();
        Ok(AppendEntriesRequest {
            vote,
            prev_log_id: self.prev.map(Into::into),
            entries,
            leader_commit: valid_commit(&vote, self.commit.map(Into::into)),
        })
    }
}

/// Drops a commit position from a later term than the sender's vote.
///
/// A replication task that outlived its term could pair its old vote with such a position. The follower would then apply
/// entries that the later leader has overwritten.
fn valid_commit(vote: &Vote, commit: Option<LogId>) -> Option<LogId> {
    commit.filter(|commit| crate::types::term_of(commit) <= vote.leader_id.term)
}

fn invalid(reason: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> std::io::Error {
    std::io::Error::new(std::io::ErrorKind::InvalidData, reason)
}
