//! Builds a valid Raft log and client history by running operations on the reference model. A test of the checkers
//! scripts such a `Scenario`, corrupts its log or its history, and asserts which findings the checkers report.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kv_client::WatchRequest;
use kv_types::{
    Batch, Command, DeleteRangeRequest, Event, KeyRange, LeaseId, LeaseStamp, Op, Origin, PutRequest,
    RangeRequest, Rejection, Response, Revision, Sequenced, Txn,
};
use reference_model::Model;
use tonic::Code;

use crate::checkers::{
    CheckCounts, Evidence, FinalState, Finding, LeaseRules, Limits, LogEntry, Recorded, Replay, check_all,
};
use crate::history::{
    Failure, History, Input, Operation, Outcome, Reply, WatchHistory, WatchMessage, WatchResponse,
};

const ORIGIN: Origin = Origin { member: 1, boot: 11 }; // The process that proposes every command.
pub(crate) const LEASE_TICK_MS: u64 = 500;

#[derive(Clone)]
pub(crate) struct Scenario {
    pub log: Vec<LogEntry>,
    pub history: History,
    pub now: Duration,
    pub term: u64,
    pub model: Model,
    pub limits: Limits, // Bounds the linearizability checker's search.
    seq: u64,           // The last command's sequence number, by which the state machine detects duplicates.
}

pub(crate) fn put(key: &str, value: &str) -> Input {
    put_leased(key, value, 0)
}

pub(crate) fn put_leased(key: &str, value: &str, lease: LeaseId) -> Input {
    let (key, value) = (key.to_owned().into(), value.to_owned().into());
    Input::Put(PutRequest { key, value, lease, ..PutRequest::default() })
}

pub(crate) fn get(key: &str) -> Input {
    Input::Range(RangeRequest::get(key.to_owned()))
}

pub(crate) fn list(prefix: &str) -> Input {
    Input::Range(RangeRequest::prefix(prefix.to_owned()))
}

pub(crate) fn delete(key: &str) -> Input {
    Input::DeleteRange(DeleteRangeRequest { range: KeyRange::one(key.to_owned()), prev_kv: false })
}

/// A compare-and-set: puts `value` if the key was last written at `revision`, and otherwise reads the key.
pub(crate) fn compare_and_set(key: &str, revision: Revision, value: &str) -> Input {
    Input::Txn(Txn {
        compare: vec![kv_types::Compare::unchanged(key.to_owned(), revision)],
        success: vec![Op::put(key.to_owned(), value.to_owned())],
        failure: vec![Op::get(key.to_owned())],
    })
}

impl Scenario {
    pub(crate) fn new() -> Self {
        let mut scenario = Self {
            log: Vec::new(),
            history: History::default(),
            now: Duration::from_secs(1),
            term: 1,
            model: Model::default(),
            limits: Limits::default(),
            seq: 0,
        };
        scenario.append(None); // The first leader's blank entry.
        scenario.commit(Command::RegisterOrigin); // The first command of every proposer.
        scenario
    }

    pub(crate) fn advance_ms(&mut self, ms: u64) {
        self.now += Duration::from_millis(ms);
    }

    fn append(&mut self, batch: Option<Batch>) {
        let index = self.log.len() as u64 + 1;
        self.log.push(LogEntry { index, term: self.term, committed_at: Some(self.now), batch });
    }

    pub(crate) fn commit(&mut self, command: Command) -> kv_types::Outcome {
        self.seq += 1;
        let stamp = LeaseStamp { term: self.term, lease_time_ms: self.now.as_millis() as u64 };
        let commands = vec![Sequenced { seq: self.seq, command }];
        let batch = Batch { origin: ORIGIN, low_water: 0, stamp: Some(stamp), commands };
        let results = self.model.apply(self.term, &batch);
        self.append(Some(batch));
        results.into_iter().next().expect("a new number is executed").outcome
    }

    /// Starts a new term, and commits the new leader's blank entry.
    pub(crate) fn elect(&mut self) {
        self.term += 1;
        self.append(None);
    }

    /// Advances time by `ms` as a leader does: commits a lease tick periodically, and expires the leases that are due.
    pub(crate) fn tick_leases(&mut self, ms: u64) {
        for _ in 0..ms / LEASE_TICK_MS {
            self.advance_ms(LEASE_TICK_MS);
            self.commit(Command::LeaseTick);
            let leases = &self.model.leases;
            let is_due =
                |id: &LeaseId| leases.get(*id).is_some_and(|lease| lease.expires_at_ms <= leases.now_ms());
            let ids: Vec<LeaseId> = (1..=9).filter(is_due).collect(); // The tests grant only these ids.
            if !ids.is_empty() {
                self.commit(Command::LeaseExpire { term: self.term, ids });
            }
        }
    }

    pub(crate) fn revision(&self) -> Revision {
        self.model.keys.revision()
    }

    /// Invokes an operation and returns its index. Its outcome is unknown until `respond` is called.
    pub(crate) fn invoke(&mut self, client: u64, input: Input) -> usize {
        let operation =
            Operation { client, invoked_at: self.now, returned_at: None, input, outcome: Outcome::Unknown };
        self.history.operations.push(operation);
        self.history.operations.len() - 1
    }

    /// Executes an invoked operation now. This is its linearization point.
    pub(crate) fn execute(&mut self, index: usize) -> Outcome {
        let input = self.history.operations[index].input.clone();
        let command = match input {
            Input::Range(request) => {
                let reply = Reply::Range(self.model.keys.range(&request, self.revision()));
                return Outcome::Ok { revision: Some(self.revision()), reply };
            }
            Input::LeaseTimeToLive(id) => {
                let now = self.model.leases.now_ms();
                let remaining =
                    self.model.leases.get(id).map(|lease| lease.expires_at_ms.saturating_sub(now) / 1000);
                let reply = Reply::LeaseTimeToLive(remaining.map(Duration::from_secs));
                return Outcome::Ok { revision: None, reply };
            }
            Input::Put(request) => Command::Put(request),
            Input::DeleteRange(request) => Command::DeleteRange(request),
            Input::Txn(txn) => Command::Txn(txn),
            Input::Compact(revision) => Command::Compact(revision),
            Input::LeaseGrant { id, ttl } => Command::LeaseGrant { id, ttl: ttl.as_secs() as i64 },
            Input::LeaseKeepAlive(id) => Command::LeaseKeepAlive { ids: vec![id] },
            Input::LeaseRevoke(id) => Command::LeaseRevoke { id },
        };
        let has_revision = matches!(command, Command::Put(_) | Command::DeleteRange(_) | Command::Txn(_));
        let outcome = self.commit(command.clone());
        let reply = match outcome.result {
            Ok(Response::Done) => Reply::Done,
            Ok(Response::Put(reply)) => Reply::Put(reply),
            Ok(Response::DeleteRange(reply)) => Reply::DeleteRange(reply),
            Ok(Response::Txn(reply)) => Reply::Txn(reply),
            Ok(Response::LeaseGrant { id, ttl }) => {
                Reply::LeaseGrant { id, ttl: Duration::from_secs(ttl as u64) }
            }
            Ok(Response::LeaseKeepAlive { ttls }) => {
                Reply::LeaseKeepAlive((ttls[0] > 0).then(|| Duration::from_secs(ttls[0] as u64)))
            }
            Err(Rejection::Compacted { compact_revision }) => {
                return Outcome::Failed(Failure::Compacted { compact_revision });
            }
            Err(rejection) => {
                let message = rejection.to_string();
                return Outcome::Failed(Failure::Rejected { code: Code::NotFound as i32, message });
            }
        };
        Outcome::Ok { revision: has_revision.then_some(outcome.revision), reply }
    }

    /// Records an operation's return at the current time.
    pub(crate) fn respond(&mut self, index: usize, outcome: Outcome) {
        let operation = &mut self.history.operations[index];
        (operation.returned_at, operation.outcome) = (Some(self.now), outcome);
    }

    /// Invokes an operation as `client`, executes it and responds, advancing 1 ms after each step. Returns its index.
    pub(crate) fn complete(&mut self, client: u64, input: Input) -> usize {
        let index = self.invoke(client, input);
        self.advance_ms(1);
        let outcome = self.execute(index);
        self.advance_ms(1);
        self.respond(index, outcome);
        self.advance_ms(1);
        index
    }

    /// Creates a watch; `start_revision` 0 means now. The watch receives nothing until `deliver` is called.
    pub(crate) fn watch(&mut self, client: u64, prefix: &str, start_revision: Revision) -> usize {
        let range = KeyRange::prefix(prefix.to_owned());
        let request = WatchRequest { range, start_revision, prev_kv: true };
        let created = Some((self.now, self.revision()));
        let watch = WatchHistory { client, requested_at: self.now, request, created, responses: Vec::new() };
        self.history.watches.push(watch);
        self.history.watches.len() - 1
    }

    /// Delivers all events, one response per revision, followed by a progress notification.
    pub(crate) fn deliver(&mut self, index: usize) {
        let replay = Replay::new(&self.log);
        let revision = self.revision();
        let watch = &mut self.history.watches[index];
        let first = watch.first_revision().expect("the watch was created");
        for written in replay.events_from(first) {
            let events = written.events.iter().filter(|event| watch.request.range.contains(&event.kv.key));
            let events: Vec<Event> = events.cloned().collect();
            if !events.is_empty() {
                let message = WatchMessage::Events { revision: written.revision, events };
                watch.responses.push(WatchResponse { received_at: self.now, message });
            }
        }
        let message = WatchMessage::Progress { revision };
        watch.responses.push(WatchResponse { received_at: self.now, message });
    }

    pub(crate) fn operation(&mut self, index: usize) -> &mut Operation {
        &mut self.history.operations[index]
    }

    /// Returns the final states of three replicas that have converged.
    pub(crate) fn final_states(&self) -> Vec<FinalState> {
        let replay = Replay::new(&self.log);
        let (revision, hash) = *replay.hashes.last().expect("the log is not empty");
        let applied_index = replay.last_index;
        let state = |replica| FinalState { replica, applied_index, revision, hash, recomputed_hash: hash };
        (1..=3).map(state).collect()
    }

    pub(crate) fn check(&self) -> (CheckCounts, Vec<Finding>) {
        check_all(&Evidence {
            log: &self.log,
            history: &self.history,
            final_states: &self.final_states(),
            recorded: Recorded::All,
            lease_rules: LeaseRules { slack: Duration::ZERO, end: Some(self.now) },
            limits: self.limits,
        })
    }

    #[track_caller]
    pub(crate) fn assert_passes(&self) -> CheckCounts {
        let (counts, findings) = self.check();
        assert_eq!(findings, []);
        counts
    }

    /// Asserts that the findings have exactly these names.
    #[track_caller]
    pub(crate) fn assert_findings(&self, names: &[&str]) {
        let (_, findings) = self.check();
        let found_names: BTreeSet<&str> = findings.iter().map(|finding| finding.name).collect();
        assert_eq!(found_names, names.iter().copied().collect(), "{findings:#?}");
    }
}

pub(crate) fn range_reply(operation: &mut Operation) -> &mut kv_types::RangeReply {
    match &mut operation.outcome {
        Outcome::Ok { reply: Reply::Range(reply), .. } => reply,
        other => panic!("not a range response: {other:?}"),
    }
}

pub(crate) fn header_revision(operation: &mut Operation) -> &mut Revision {
    match &mut operation.outcome {
        Outcome::Ok { revision: Some(revision), .. } => revision,
        other => panic!("no revision in {other:?}"),
    }
}

pub(crate) fn modify_kv(kv: &mut Arc<kv_types::KeyValue>, modify: impl FnOnce(&mut kv_types::KeyValue)) {
    let mut changed = (**kv).clone();
    modify(&mut changed);
    *kv = Arc::new(changed);
}
