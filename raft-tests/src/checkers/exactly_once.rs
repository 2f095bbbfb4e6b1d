//! Matches the operations of the history to the commands of the committed log, and checks exactly-once execution.
//!
//! An acknowledged write must be in the log exactly once, at the acknowledged revision. A write with unknown outcome
//! may be there at most once. A failed write must not be there, nor a *phantom*: a command that no client sent.
//! Workloads write unique values, so content identifies a command. Identical commands are matched in order.
//!
//! A lease grant with id 0 means "any id": the client library picks one, and the history has it only if the grant was
//! acknowledged. The other such grants cannot be matched by content, so they are matched last, by time.

use std::collections::BTreeMap;
use std::time::Duration;

use kv_types::codec::encode_body;
use kv_types::{Command, LeaseId, Op, Rejection, Response};

use super::replay::{Committed, Replay};
use super::{Finding, Findings};
use crate::history::{Failure, History, Input, Operation, Outcome, Reply};

/// The key prefix of the Lock and Election queues, which the server writes on behalf of its clients.
pub(crate) const LOCK_QUEUES: &str = "line/";

/// Whether the history covers every writer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recorded {
    /// Every writer was recorded, so an unmatched command is a phantom.
    All,
    /// Unrecorded clients, such as the job scheduler, also wrote, so unmatched commands are allowed.
    Some,
}

/// A one-to-one mapping between operations of the history and executed commands.
pub struct Matching {
    op_to_command: Vec<Option<usize>>,
    command_to_op: Vec<Option<usize>>,
    /// Writes that were lost, duplicated, never sent, executed despite a failure, or acknowledged at a wrong revision.
    pub findings: Vec<Finding>,
}

/// The operations and commands that have one content, as indexes into the history and into `Replay::executed`.
#[derive(Default)]
struct SameContent {
    operations: Vec<usize>,
    commands: Vec<usize>,
}

impl Matching {
    /// Matches each operation to its command.
    pub fn new(replay: &Replay, history: &History, recorded: Recorded) -> Self {
        let mut groups: BTreeMap<Vec<u8>, SameContent> = BTreeMap::new();
        for (index, operation) in history.operations.iter().enumerate() {
            if let Some(command) = to_command(operation) {
                groups.entry(content_key(&command)).or_default().operations.push(index);
            }
        }
        for (index, executed) in replay.executed.iter().enumerate() {
            if is_client_command(&executed.command) {
                groups.entry(content_key(&executed.command)).or_default().commands.push(index);
            }
        }
        let mut matcher = Matcher {
            replay,
            history,
            recorded,
            op_to_command: vec![None; history.operations.len()],
            command_to_op: vec![None; replay.executed.len()],
            auto_id_grants: Vec::new(),
            findings: Findings::new("committed-once"),
        };
        groups.values().for_each(|group| matcher.match_group(group));
        matcher.match_auto_id_grants();
        let Matcher { op_to_command, command_to_op, findings, .. } = matcher;
        Self { op_to_command, command_to_op, findings: findings.into_vec() }
    }

    /// Returns an operation's command, as an index into [`Replay::executed`].
    pub(crate) fn command_index(&self, operation: usize) -> Option<usize> {
        self.op_to_command.get(operation).copied().flatten()
    }

    /// Returns a command's operation, as an index into [`History::operations`].
    pub(crate) fn operation_index(&self, command_index: usize) -> Option<usize> {
        self.command_to_op.get(command_index).copied().flatten()
    }
}

struct Matcher<'a> {
    replay: &'a Replay,
    history: &'a History,
    recorded: Recorded,
    op_to_command: Vec<Option<usize>>,
    command_to_op: Vec<Option<usize>>,
    auto_id_grants: Vec<usize>, // The committed lease grants whose id appears in no operation.
    findings: Findings,
}

impl Matcher<'_> {
    /// Matches each command, in log order, to an unmatched operation that was called before the commit. Prefers the
    /// operation that returned first with the command's result, and falls back to one with unknown outcome.
    fn match_group(&mut self, group: &SameContent) {
        for command_index in group.commands.iter().copied() {
            let executed = &self.replay.executed[command_index];
            let operations = &self.history.operations;
            let is_eligible = |index: &usize| {
                self.op_to_command[*index].is_none()
                    && executed.committed_at.is_none_or(|time| operations[*index].invoked_at <= time)
            };
            let unmatched = || group.operations.iter().copied().filter(is_eligible);
            let acknowledged = unmatched().filter(|index| response_matches(&operations[*index], executed));
            let was_applied = executed.outcome.result.is_ok();
            let unknown = || unmatched().filter(|index| operations[*index].is_unknown() && was_applied);
            let chosen = acknowledged
                .min_by_key(|index| operations[*index].returned_at)
                .or_else(|| unknown().min_by_key(|index| operations[*index].invoked_at));
            if let Some(operation) = chosen {
                self.pair(operation, command_index);
            }
        }
        for index in group.operations.iter().copied() {
            if self.op_to_command[index].is_none() && self.history.operations[index].is_ok() {
                self.handle_mismatch(index, &group.commands);
            }
        }
        for command_index in group.commands.iter().copied() {
            if self.is_unmatched_success(command_index) {
                self.report_unmatched(command_index, group);
            }
        }
    }

    fn is_unmatched_success(&self, command: usize) -> bool {
        self.command_to_op[command].is_none() && self.replay.executed[command].outcome.result.is_ok()
    }

    fn pair(&mut self, operation: usize, command_index: usize) {
        self.op_to_command[operation] = Some(command_index);
        self.command_to_op[command_index] = Some(operation);
    }

    /// Handles an acknowledged operation whose response matches no command. If a command has the same content, the two
    /// are still paired, so that the difference is reported only once. The `witness` checker compares the bodies.
    fn handle_mismatch(&mut self, index: usize, commands: &[usize]) {
        let operation = &self.history.operations[index];
        let revision = operation.revision();
        let is_unmatched = |command: &&usize| self.is_unmatched_success(**command);
        let at_revision =
            |command: &&usize| Some(self.replay.executed[**command].outcome.revision) == revision;
        let acknowledgement =
            format!("{} acknowledged {:?} at revision {revision:?}", operation.client, operation.input);
        let unmatched = || commands.iter().filter(is_unmatched);
        if let Some(command_index) = unmatched().find(at_revision).copied() {
            self.pair(index, command_index);
        } else if let Some(command_index) = unmatched().next().copied() {
            let actual = self.replay.executed[command_index].outcome.revision;
            let text = format!("{acknowledgement}, the log has it at {actual}");
            self.findings.add_as("wrong-revision", operation.returned_at, text);
            self.pair(index, command_index);
        } else {
            let actual_writer = revision.and_then(|revision| self.replay.writer_index(revision));
            let actual_writer = actual_writer.map(|writer| &self.replay.executed[writer].command);
            let text = format!("{acknowledgement}, but the log lacks it; that revision is {actual_writer:?}");
            self.findings.add_as("lost", operation.returned_at, text);
        }
    }

    /// Reports a committed command that no acknowledged or unknown operation accounts for.
    fn report_unmatched(&mut self, command_index: usize, group: &SameContent) {
        let executed = &self.replay.executed[command_index];
        let operations = &self.history.operations;
        let failed = group.operations.iter().find(|index| {
            matches!(operations[**index].outcome, Outcome::Failed(_)) && self.op_to_command[**index].is_none()
        });
        let (name, reason) = match failed {
            Some(index) => ("denied", format!("{} was told that it failed", operations[*index].client)),
            None if self.is_repeated_grant(group) => return,
            None if !group.operations.is_empty() => ("duplicated", "more often than it was sent".into()),
            None if matches!(executed.command, Command::LeaseGrant { .. }) => {
                return self.auto_id_grants.push(command_index);
            }
            None => return self.report_phantom(command_index),
        };
        let text = format!("{name}: entry {} executed {:?}: {reason}", executed.index, executed.command);
        self.findings.add_as(name, executed.committed_at, text);
    }

    fn report_phantom(&mut self, command_index: usize) {
        let Committed { index, command, committed_at, .. } = &self.replay.executed[command_index];
        if self.recorded == Recorded::All && !matches!(command, Command::Compact(_)) {
            let text = format!("phantom: entry {index} executed {command:?}: no client sent it");
            self.findings.add_as("phantom", *committed_at, text);
        }
    }

    fn match_auto_id_grants(&mut self) {
        let mut auto_id_grants = std::mem::take(&mut self.auto_id_grants);
        auto_id_grants.sort_unstable();
        for (position, command_index) in auto_id_grants.iter().copied().enumerate() {
            let command = &self.replay.executed[command_index].command;
            let is_same = |other: &usize| {
                self.command_to_op[*other].is_some() && self.replay.executed[*other].command == *command
            };
            // See `is_repeated_grant`: one operation was retried after its first lease had ended.
            let is_repeated = auto_id_grants[..position].iter().any(is_same);
            if !is_repeated && !self.match_auto_id_grant(command_index) {
                self.report_phantom(command_index);
            }
        }
    }

    /// Returns an upper bound on the command's commit time: its observed commit, or a later command's acknowledgement.
    fn latest_commit_time(&self, command_index: usize) -> Option<Duration> {
        let later = self.command_to_op[command_index + 1..]
            .iter()
            .flatten()
            .map(|index| &self.history.operations[*index]);
        let acknowledged = later.filter(|op| op.is_ok()).filter_map(|op| op.returned_at);
        acknowledged.chain(self.replay.executed[command_index].committed_at).min()
    }

    /// True if the duplicate is a harmless retry of a grant with id 0. The client picks one id for all its retries, so
    /// a retry succeeds only after the first lease has ended, and no caller ever saw that lease.
    fn is_repeated_grant(&self, group: &SameContent) -> bool {
        let operations = group.commands.iter().filter_map(|index| self.command_to_op[*index]);
        operations
            .map(|operation| &self.history.operations[operation].input)
            .any(|input| matches!(input, Input::LeaseGrant { id: 0, .. }))
    }

    /// Matches a grant to an operation with id 0 and unknown outcome. Picks the last such operation that was called
    /// before the commit, which leaves the earlier operations for earlier commands.
    fn match_auto_id_grant(&mut self, command_index: usize) -> bool {
        let commit_time = self.latest_commit_time(command_index);
        let is_candidate = |index: &usize| {
            let operation = &self.history.operations[*index];
            let is_auto_id = matches!(operation.input, Input::LeaseGrant { id: 0, .. });
            let is_earlier = commit_time.is_none_or(|commit_time| operation.invoked_at <= commit_time);
            is_auto_id && is_earlier && operation.is_unknown() && self.op_to_command[*index].is_none()
        };
        let candidates = (0..self.history.operations.len()).filter(is_candidate);
        let last = candidates.max_by_key(|index| self.history.operations[*index].invoked_at);
        let Some(operation) = last else { return false };
        self.pair(operation, command_index);
        true
    }
}

/// True if the command's result is the response that the operation received.
fn response_matches(operation: &Operation, executed: &Committed) -> bool {
    match (&operation.outcome, &executed.outcome.result) {
        (Outcome::Ok { revision, reply }, Ok(response)) => {
            revision.is_none_or(|revision| revision == executed.outcome.revision)
                && reply_matches(reply, response)
        }
        (Outcome::Failed(Failure::Rejected { .. } | Failure::Compacted { .. }), Err(_)) => true,
        // A client that retries a revocation treats "lease not found" as success.
        (Outcome::Ok { .. }, Err(error)) => {
            *error == Rejection::LeaseNotFound && matches!(executed.command, Command::LeaseRevoke { .. })
        }
        _ => false,
    }
}

/// True for commands that correspond to one client operation. The server batches keep-alives, and writes the Lock and
/// Election queues itself.
fn is_client_command(command: &Command) -> bool {
    let is_queue_key = |key: &[u8]| key.starts_with(LOCK_QUEUES.as_bytes());
    match command {
        Command::DeleteRange(request) => !is_queue_key(&request.range.key),
        Command::Txn(txn) => !txn.ops().all(|op| match op {
            Op::Range(request) => is_queue_key(&request.range.key),
            Op::Put(request) => is_queue_key(&request.key),
            Op::DeleteRange(request) => is_queue_key(&request.range.key),
            Op::Txn(_) => false,
        }),
        Command::Put(_) | Command::Compact(_) | Command::LeaseGrant { .. } | Command::LeaseRevoke { .. } => {
            true
        }
        Command::RegisterOrigin
        | Command::LeaseKeepAlive { .. }
        | Command::LeaseExpire { .. }
        | Command::LeaseTick
        | Command::SetCluster { .. }
        | Command::SetAlarm { .. }
        | Command::Auth(_) => false,
        Command::AsUser { command, .. } => is_client_command(command),
    }
}

/// Returns the command that an operation becomes in the log, if it can be identified.
fn to_command(operation: &Operation) -> Option<Command> {
    match &operation.input {
        Input::Put(request) => Some(Command::Put(request.clone())),
        Input::DeleteRange(request) => Some(Command::DeleteRange(request.clone())),
        Input::Txn(txn) if !txn.is_read_only() => Some(Command::Txn(txn.clone())),
        Input::Compact(revision) => Some(Command::Compact(*revision)),
        Input::LeaseGrant { id, .. } => Some(Command::LeaseGrant { id: granted_id(operation, *id)?, ttl: 0 }),
        Input::LeaseRevoke(id) => Some(Command::LeaseRevoke { id: *id }),
        Input::Range(_) | Input::Txn(_) | Input::LeaseKeepAlive(_) | Input::LeaseTimeToLive(_) => None,
    }
}

fn granted_id(operation: &Operation, requested: LeaseId) -> Option<LeaseId> {
    match &operation.outcome {
        Outcome::Ok { reply: Reply::LeaseGrant { id, .. }, .. } => Some(*id),
        _ => (requested != 0).then_some(requested),
    }
}

/// Encodes a command for comparison. A grant is identified by its id alone, because the server may raise its TTL.
fn content_key(command: &Command) -> Vec<u8> {
    let normalized = match command {
        Command::LeaseGrant { id, .. } => Command::LeaseGrant { id: *id, ttl: 0 },
        other => other.clone(),
    };
    encode_body(&normalized).expect("a command can be encoded")
}

pub(super) fn reply_matches(reply: &Reply, response: &Response) -> bool {
    match (reply, response) {
        (Reply::Put(actual), Response::Put(expected)) => actual == expected,
        (Reply::DeleteRange(actual), Response::DeleteRange(expected)) => actual == expected,
        (Reply::Txn(actual), Response::Txn(expected)) => actual == expected,
        (Reply::LeaseGrant { id, ttl }, Response::LeaseGrant { id: expected, ttl: expected_s }) => {
            id == expected && i64::try_from(ttl.as_secs()) == Ok(*expected_s)
        }
        (Reply::Done, Response::Done) => true,
        _ => false,
    }
}
