//! Matches the operations of the history to the commands of the committed log, and checks exactly-once execution.
//!
//! An acknowledged write is in the log exactly once, at the acknowledged revision. A write with unknown outcome is
//! there at most once. A failed write is not there, nor is a command that no client sent. Commands are identified by
//! content, so workloads write unique values. Identical commands, such as two deletes of a key, are matched in order.

use std::collections::BTreeMap;
use std::time::Duration;

use meta_types::codec::encode_body;
use meta_types::{Command, LeaseId, Op, Rejection, Response};

use super::replay::{Executed, Replay};
use super::{Finding, Findings};
use crate::history::{Failure, History, Input, Operation, Outcome, Reply};

/// The key prefix of the Lock and Election queues, which the server writes on behalf of its clients.
pub const LOCK_QUEUES: &str = "line/";

/// Whether the history covers every writer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recorded {
    /// Every writer was recorded, so an unmatched command is a phantom.
    All,
    /// Unrecorded clients, such as a dispatcher, also wrote, so unmatched commands are allowed.
    Some,
}

/// A one-to-one mapping between operations of the history and executed commands.
pub struct Matching {
    of_operation: Vec<Option<usize>>,
    of_executed: Vec<Option<usize>>,
    /// Writes that were lost, duplicated, never sent, executed despite a failure, or acknowledged at a wrong revision.
    pub findings: Vec<Finding>,
}

/// Operations and commands with identical content.
#[derive(Default)]
struct SameContent {
    operations: Vec<usize>,
    executed: Vec<usize>,
}

impl Matching {
    /// Matches each operation to its command.
    pub fn of(replay: &Replay, history: &History, recorded: Recorded) -> Self {
        let mut groups: BTreeMap<Vec<u8>, SameContent> = BTreeMap::new();
        for (index, operation) in history.operations.iter().enumerate() {
            if let Some(command) = command_of(operation) {
                groups.entry(content_key(&command)).or_default().operations.push(index);
            }
        }
        for (index, executed) in replay.executed.iter().enumerate() {
            if is_client_command(&executed.command) {
                groups.entry(content_key(&executed.command)).or_default().executed.push(index);
            }
        }
        let mut matcher = Matcher {
            replay,
            history,
            recorded,
            of_operation: vec![None; history.operations.len()],
            of_executed: vec![None; replay.executed.len()],
            unnamed: Vec::new(),
            findings: Findings::of("committed-once"),
        };
        groups.values().for_each(|group| matcher.match_group(group));
        matcher.match_unnamed_grants();
        let Matcher { of_operation, of_executed, findings, .. } = matcher;
        Self { of_operation, of_executed, findings: findings.into_vec() }
    }

    /// Returns an operation's command, as an index into [`Replay::executed`].
    pub fn executed(&self, operation: usize) -> Option<usize> {
        self.of_operation.get(operation).copied().flatten()
    }

    /// Returns a command's operation, as an index into [`History::operations`].
    pub fn operation(&self, executed: usize) -> Option<usize> {
        self.of_executed.get(executed).copied().flatten()
    }
}

struct Matcher<'a> {
    replay: &'a Replay,
    history: &'a History,
    recorded: Recorded,
    of_operation: Vec<Option<usize>>,
    of_executed: Vec<Option<usize>>,
    /// Lease grants whose id appears in no operation.
    unnamed: Vec<usize>,
    findings: Findings,
}

impl Matcher<'_> {
    /// Matches each command, in log order, to the eligible operation that returned first. An operation with unknown
    /// outcome is chosen only if there is no other.
    fn match_group(&mut self, group: &SameContent) {
        for executed in group.executed.iter().copied() {
            let step = &self.replay.executed[executed];
            let operations = &self.history.operations;
            let is_free = |index: &usize| {
                self.of_operation[*index].is_none()
                    && step.at.is_none_or(|known| operations[*index].call <= known)
            };
            let free = || group.operations.iter().copied().filter(is_free);
            let acknowledged = free().filter(|index| has_response_of(&operations[*index], step));
            let unknown =
                || free().filter(|index| operations[*index].is_unknown() && step.outcome.result.is_ok());
            let chosen = acknowledged
                .min_by_key(|index| operations[*index].ret)
                .or_else(|| unknown().min_by_key(|index| operations[*index].call));
            if let Some(operation) = chosen {
                self.pair(operation, executed);
            }
        }
        for index in group.operations.iter().copied() {
            if self.of_operation[index].is_none() && self.history.operations[index].is_ok() {
                self.report_mismatch(index, &group.executed);
            }
        }
        for executed in group.executed.iter().copied() {
            if self.of_executed[executed].is_none() && self.replay.executed[executed].outcome.result.is_ok() {
                self.report_unmatched(executed, group);
            }
        }
    }

    fn pair(&mut self, operation: usize, executed: usize) {
        self.of_operation[operation] = Some(executed);
        self.of_executed[executed] = Some(operation);
    }

    /// Handles an acknowledged operation whose response matches no command. It is still paired with a command of the
    /// same content, if there is one, so that the difference is reported only once.
    fn report_mismatch(&mut self, index: usize, among: &[usize]) {
        let operation = &self.history.operations[index];
        let revision = operation.revision();
        let is_free = |executed: &&usize| {
            self.of_executed[**executed].is_none() && self.replay.executed[**executed].outcome.result.is_ok()
        };
        let at_revision =
            |executed: &&usize| Some(self.replay.executed[**executed].outcome.revision) == revision;
        let claim =
            format!("{} acknowledged {:?} at revision {revision:?}", operation.client, operation.input);
        let free = || among.iter().filter(is_free);
        if let Some(executed) = free().find(at_revision).copied() {
            self.pair(index, executed);
        } else if let Some(executed) = free().next().copied() {
            let actual = self.replay.executed[executed].outcome.revision;
            let text = format!("{claim}, the log has it at {actual}");
            self.findings.add_as("wrong-revision", operation.ret, text);
            self.pair(index, executed);
        } else {
            let instead = revision.and_then(|revision| self.replay.writer(revision));
            let instead = instead.map(|writer| &self.replay.executed[writer].command);
            let text = format!("{claim}, but the log lacks it; that revision is {instead:?}");
            self.findings.add_as("lost", operation.ret, text);
        }
    }

    /// Reports a committed command that no acknowledged or unknown operation accounts for.
    fn report_unmatched(&mut self, executed: usize, group: &SameContent) {
        let step = &self.replay.executed[executed];
        let operations = &self.history.operations;
        let denied = group.operations.iter().find(|index| {
            matches!(operations[**index].outcome, Outcome::Failed(_)) && self.of_operation[**index].is_none()
        });
        let (name, why) = match denied {
            Some(index) => ("denied", format!("{} was told that it failed", operations[*index].client)),
            None if self.is_repeated_grant(group) => return,
            None if !group.operations.is_empty() => ("duplicated", "more often than it was sent".into()),
            None if matches!(step.command, Command::LeaseGrant { .. }) => return self.unnamed.push(executed),
            None => return self.report_phantom(executed),
        };
        let text = format!("{name}: entry {} executed {:?}: {why}", step.index, step.command);
        self.findings.add_as(name, step.at, text);
    }

    /// Reports a command that no client sent.
    fn report_phantom(&mut self, executed: usize) {
        let step = &self.replay.executed[executed];
        if self.recorded == Recorded::All && !matches!(step.command, Command::Compact(_)) {
            let text =
                format!("phantom: entry {} executed {:?}: no client sent it", step.index, step.command);
            self.findings.add_as("phantom", step.at, text);
        }
    }

    /// Matches the grants that requested id 0. Runs after all other commands are matched.
    fn match_unnamed_grants(&mut self) {
        let mut unnamed = std::mem::take(&mut self.unnamed);
        unnamed.sort_unstable();
        for (position, executed) in unnamed.iter().copied().enumerate() {
            let command = &self.replay.executed[executed].command;
            let is_same = |other: &usize| {
                self.of_executed[*other].is_some() && self.replay.executed[*other].command == *command
            };
            // See `is_repeated_grant`: one operation was retried after its first lease had ended.
            let is_repeated = unnamed[..position].iter().any(is_same);
            if !is_repeated && !self.match_unnamed_grant(executed) {
                self.report_phantom(executed);
            }
        }
    }

    /// Returns an upper bound of a command's commit time: it was observed in the log, or a later one was acknowledged.
    fn committed_by(&self, executed: usize) -> Option<Duration> {
        let later =
            self.of_executed[executed + 1..].iter().flatten().map(|index| &self.history.operations[*index]);
        let acknowledged = later.filter(|operation| operation.is_ok()).filter_map(|operation| operation.ret);
        acknowledged.chain(self.replay.executed[executed].at).min()
    }

    /// True if the duplicate is a harmless retry of a grant with id 0. The client picks one id for all its retries, so
    /// a retry succeeds only after the first lease has ended, and no caller ever saw that lease.
    fn is_repeated_grant(&self, group: &SameContent) -> bool {
        let operations = group.executed.iter().filter_map(|executed| self.of_executed[*executed]);
        operations
            .map(|operation| &self.history.operations[operation].input)
            .any(|input| matches!(input, Input::LeaseGrant { id: 0, .. }))
    }

    /// Matches a grant to an operation with id 0 and unknown outcome. Picks the last one called before the commit,
    /// which leaves the earlier operations for earlier commands.
    fn match_unnamed_grant(&mut self, executed: usize) -> bool {
        let known = self.committed_by(executed);
        let unnamed = |index: &usize| {
            let operation = &self.history.operations[*index];
            let requested = matches!(operation.input, Input::LeaseGrant { id: 0, .. });
            let before = known.is_none_or(|known| operation.call <= known);
            requested && before && operation.is_unknown() && self.of_operation[*index].is_none()
        };
        let unnamed = (0..self.history.operations.len()).filter(unnamed);
        let last = unnamed.max_by_key(|index| self.history.operations[*index].call);
        let Some(operation) = last else { return false };
        self.pair(operation, executed);
        true
    }
}

/// True if the command's result is the response that the operation received.
fn has_response_of(operation: &Operation, step: &Executed) -> bool {
    match (&operation.outcome, &step.outcome.result) {
        (Outcome::Ok { revision, reply }, Ok(response)) => {
            revision.is_none_or(|revision| revision == step.outcome.revision) && is_reply(reply, response)
        }
        (Outcome::Failed(Failure::Rejected { .. } | Failure::Compacted { .. }), Err(_)) => true,
        // A client that retries a revocation treats "lease not found" as success.
        (Outcome::Ok { .. }, Err(error)) => {
            *error == Rejection::LeaseNotFound && matches!(step.command, Command::LeaseRevoke { .. })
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
fn command_of(operation: &Operation) -> Option<Command> {
    match &operation.input {
        Input::Put(request) => Some(Command::Put(request.clone())),
        Input::DeleteRange(request) => Some(Command::DeleteRange(request.clone())),
        Input::Txn(txn) if !txn.is_read_only() => Some(Command::Txn(txn.clone())),
        Input::Compact(revision) => Some(Command::Compact(*revision)),
        Input::LeaseGrant { id, .. } => Some(Command::LeaseGrant { id: granted(operation, *id)?, ttl: 0 }),
        Input::LeaseRevoke(id) => Some(Command::LeaseRevoke { id: *id }),
        Input::Range(_) | Input::Txn(_) | Input::LeaseKeepAlive(_) | Input::LeaseTimeToLive(_) => None,
    }
}

fn granted(operation: &Operation, requested: LeaseId) -> Option<LeaseId> {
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

/// True if a client's reply equals the model's response.
pub(super) fn is_reply(reply: &Reply, response: &Response) -> bool {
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
