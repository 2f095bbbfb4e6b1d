//! Defines the wire form of Raft's own types: votes, log ids and the election messages.
//!
//! These layouts are frozen (`testdata/peer-protocol-v1.hex`). openraft's types never reach the wire, so upgrading
//! openraft changes only the conversions below.

use openraft::raft::{AppendError, TransferLeaderRequest, VoteRequest, VoteResponse};
use serde::{Deserialize, Serialize};

use crate::types::{LogId, TypeConfig, Vote, log_id, term_of};

/// The wire form of openraft's vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WireVote {
    term: u64,
    /// Always present. The option's tag byte is part of the format.
    voted_for: Option<u64>,
    committed: bool,
}

impl WireVote {
    /// Returns the member that the vote is for.
    pub(crate) fn member(&self) -> u64 {
        // No member has id 0.
        self.voted_for.unwrap_or(0)
    }
}

impl From<Vote> for WireVote {
    fn from(vote: Vote) -> Self {
        Self {
            term: vote.leader_id.term,
            voted_for: Some(vote.leader_id.voted_for),
            committed: vote.committed,
        }
    }
}

impl From<WireVote> for Vote {
    fn from(vote: WireVote) -> Self {
        let (term, member) = (vote.term, vote.member());
        if vote.committed { Self::new_committed(term, member) } else { Self::new(term, member) }
    }
}

/// The term and index of a log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WireLogId {
    term: u64,
    index: u64,
}

impl From<LogId> for WireLogId {
    fn from(id: LogId) -> Self {
        Self { term: term_of(&id), index: id.index }
    }
}

impl From<WireLogId> for LogId {
    fn from(id: WireLogId) -> Self {
        log_id(id.term, id.index)
    }
}

/// A request for a vote or a pre-vote.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct WireVoteRequest {
    pub(crate) vote: WireVote,
    last_log: Option<WireLogId>,
    /// The leader asked for this election, so its lease does not apply.
    leadership_transfer: bool,
}

impl WireVoteRequest {
    /// Converts the request for a voter whose vote is `current`.
    ///
    /// openraft needs the vote of the leader that asked for a transfer, where the wire format has a flag. The target of a
    /// transfer campaigns in the term after that leader's, and a term has one leader. So the request overrides only the
    /// lease of the preceding term's leader.
    pub(crate) fn for_voter(self, current: Vote) -> VoteRequest<TypeConfig> {
        let is_next_term = self.vote.term.checked_sub(1) == Some(current.leader_id.term);
        let is_authorized = self.leadership_transfer && current.committed && is_next_term;
        VoteRequest { leadership_transfer_from: is_authorized.then_some(current), ..self.into() }
    }
}

impl From<VoteRequest<TypeConfig>> for WireVoteRequest {
    fn from(VoteRequest { vote, last_log_id, leadership_transfer_from }: VoteRequest<TypeConfig>) -> Self {
        let leadership_transfer = leadership_transfer_from.is_some();
        Self { vote: vote.into(), last_log: last_log_id.map(Into::into), leadership_transfer }
    }
}

/// For a pre-vote, which is never part of a transfer. A vote needs `WireVoteRequest::for_voter`.
impl From<WireVoteRequest> for VoteRequest<TypeConfig> {
    fn from(request: WireVoteRequest) -> Self {
        Self::new(request.vote.into(), request.last_log.map(Into::into))
    }
}

/// The response to a [`WireVoteRequest`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct WireVoteResponse {
    vote: WireVote,
    granted: bool,
    last_log: Option<WireLogId>,
}

impl From<VoteResponse<TypeConfig>> for WireVoteResponse {
    fn from(VoteResponse { vote, vote_granted, last_log_id }: VoteResponse<TypeConfig>) -> Self {
        Self { vote: vote.into(), granted: vote_granted, last_log: last_log_id.map(Into::into) }
    }
}

impl From<WireVoteResponse> for VoteResponse<TypeConfig> {
    fn from(WireVoteResponse { vote, granted, last_log }: WireVoteResponse) -> Self {
        Self { vote: vote.into(), vote_granted: granted, last_log_id: last_log.map(Into::into) }
    }
}

/// A leader's request that member `to` takes over.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct WireTransferLeader {
    from: WireVote,
    to: u64,
    last_log: Option<WireLogId>,
}

impl From<TransferLeaderRequest<TypeConfig>> for WireTransferLeader {
    fn from(request: TransferLeaderRequest<TypeConfig>) -> Self {
        Self {
            from: (*request.from_leader()).into(),
            to: *request.to_node_id(),
            last_log: request.last_log_id().map(|id| (*id).into()),
        }
    }
}

impl From<WireTransferLeader> for TransferLeaderRequest<TypeConfig> {
    fn from(WireTransferLeader { from, to, last_log }: WireTransferLeader) -> Self {
        Self::new(from.into(), to, last_log.map(Into::into))
    }
}

/// The result of an append: the follower's last matching entry, or why it rejected the request.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct WireAppendResult(Result<Option<WireLogId>, Rejection>);

#[derive(Debug, Serialize, Deserialize)]
enum Rejection {
    /// The follower's log does not contain this entry. The format has no field for openraft's conflict hint.
    Conflict(WireLogId),
    /// The follower has seen this higher vote.
    HigherVote(WireVote),
}

type AppendResult = Result<Option<LogId>, AppendError<TypeConfig>>;

impl From<AppendResult> for WireAppendResult {
    fn from(result: AppendResult) -> Self {
        Self(match result {
            Ok(matched) => Ok(matched.map(Into::into)),
            Err(AppendError::Conflict { log_id, hint: _ }) => Err(Rejection::Conflict(log_id.into())),
            Err(AppendError::HigherVote(vote)) => Err(Rejection::HigherVote(vote.into())),
        })
    }
}

impl From<WireAppendResult> for AppendResult {
    fn from(result: WireAppendResult) -> Self {
        match result.0 {
            Ok(matched) => Ok(matched.map(Into::into)),
            Err(Rejection::Conflict(id)) => Err(AppendError::Conflict { log_id: id.into(), hint: None }),
            Err(Rejection::HigherVote(vote)) => Err(AppendError::HigherVote(vote.into())),
        }
    }
}

#[cfg(test)]
mod tests;
