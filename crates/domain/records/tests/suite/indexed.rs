//! A fixture for tests of the job and run indexes: a cluster that maintains them, but can also write as an older
//! release without indexes would.

use std::time::Duration;

use kv_types::{LeaseId, Op, Txn};
use records::index::{Checked, Indexer, is_trusted};
use records::jobs::{self, Cancel, Ending};
use records::nodes::{Register, register};
use records::record::{Exit, JobState, PackageRef, Role, Usage};
use records::runs::{self, Advance};
use records::{Plan, Rejection, View, invariants};

use crate::world::{DEFAULT_SLOTS, LATER_MS, Proc, World, admit_request, drive_request, job, node, trigger};

pub(crate) struct Indexed {
    pub world: World,
    /// A dispatcher that is also a node.
    pub host: Proc,
    pub package: PackageRef,
    /// The retention lease of jobs and runs.
    pub retention: LeaseId,
    /// The retention lease of tokens.
    pub token_retention: LeaseId,
    /// True to drop the index entries from each transaction.
    pub omits_entries: bool,
}

impl Indexed {
    pub(crate) fn new() -> Self {
        let world = World::default();
        let lease = || world.kv.grant(Duration::from_secs(3600)).id;
        let node = node(&[Role::Dispatcher, Role::Jobmaster], DEFAULT_SLOTS, "h");
        let request = Register { name: "h".into(), node, lease: lease() };
        let host = Proc { me: world.must(|view| register(view, &request)), lease: request.lease };
        let package = world.package("p:1", &host, "x");
        let (retention, token_retention) = (lease(), lease());
        Self { world, host, package, retention, token_retention, omits_entries: false }
    }

    /// Commits a plan without checking the invariants, which is slow with many records.
    pub(crate) fn write<T>(&self, planner: impl FnOnce(&View) -> Result<Plan<T>, Rejection>) {
        let mut txn = planner(&self.world.view()).unwrap().txn().clone();
        let is_entry = |key: &[u8]| {
            let prefixes = ["/job-live/", "/job-assigned/", "/job-index/", "/run-live/", "/run-index/"];
            prefixes.iter().any(|prefix| key.starts_with(prefix.as_bytes()))
        };
        txn.success.retain(|op| match op {
            Op::Put(put) => !(self.omits_entries && is_entry(&put.key)),
            Op::DeleteRange(delete) => !(self.omits_entries && is_entry(&delete.range.key)),
            Op::Range(_) | Op::Txn(_) => true,
        });
        assert!(self.world.kv.apply_txn(&txn).unwrap().value.succeeded);
    }

    pub(crate) fn apply(&self, op: Op) {
        self.world.kv.apply_txn(&Txn { success: vec![op], ..Txn::default() }).unwrap();
    }

    /// Admits run `t<number>` with job `number`.
    pub(crate) fn admit(&self, number: u128) {
        let mut request = admit_request(&format!("t{number}"), job(number), &self.package, &self.host);
        request.now_ms = number as u64;
        self.write(|view| runs::admit_run(view, &request));
    }

    pub(crate) fn place(&self, number: u128) {
        self.write(|view| jobs::drive(view, &drive_request(&job(number))));
    }

    /// Ends a job that has no owner.
    pub(crate) fn cancel(&self, number: u128) {
        self.cancel_with_reason(number, "");
    }

    fn cancel_with_reason(&self, number: u128, text: &str) {
        let request = Cancel { job: job(number), reason: text.into(), retention: self.retention, now_ms: 1 };
        self.write(|view| jobs::request_cancel(view, &request));
    }

    /// Completes a run whose job has been created or has ended.
    pub(crate) fn complete(&self, number: u128) {
        let trigger = trigger(&format!("t{number}"));
        let epoch = runs::run(&self.world.view(), &trigger).unwrap().unwrap().epoch.unwrap();
        let (run_retention, token_retention) = (self.retention, self.token_retention);
        self.write(|view| {
            runs::advance(view, &Advance { trigger, epoch, run_retention, token_retention, now_ms: 2 })
        });
    }

    /// Admits and cancels a run, which leaves an ended job, a completed run and a token.
    pub(crate) fn finish(&self, number: u128) {
        self.finish_with_failure_text(number, "");
    }

    pub(crate) fn finish_with_failure_text(&self, number: u128, text: &str) {
        self.admit(number);
        self.cancel_with_reason(number, text);
        self.complete(number);
    }

    /// Starts a job and completes its run. Returns the function that ends the job.
    pub(crate) fn start(&self, number: u128) -> impl FnOnce() {
        self.admit(number);
        self.place(number);
        let epoch = self.world.launch(&job(number), &self.host);
        self.write(|view| jobs::created(view, &job(number), epoch, LATER_MS));
        self.complete(number);
        let (state, retention) = (JobState::Finished, self.retention);
        let ending = Ending { state, exit: Exit::default(), created: true, retention, now_ms: 2 };
        move || self.write(|view| jobs::ended(view, &job(number), epoch, &ending, Usage::default()))
    }

    pub(crate) async fn check(&self, indexer: &mut Indexer) -> Checked {
        indexer.check(&self.world.kv).await.unwrap()
    }

    pub(crate) fn keys(&self, prefix: &str) -> Vec<String> {
        let snapshot = self.world.kv.snapshot();
        snapshot.scan(prefix.as_bytes()).map(|kv| String::from_utf8(kv.key.to_vec()).unwrap()).collect()
    }

    pub(crate) fn is_trusted(&self) -> bool {
        is_trusted(&self.world.view()).unwrap()
    }

    pub(crate) fn violations(&self) -> Vec<String> {
        invariants(&self.world.view()).iter().map(ToString::to_string).collect()
    }

    #[track_caller]
    pub(crate) fn assert_consistent(&self) {
        assert!(self.is_trusted());
        assert_eq!(self.violations(), Vec::<String>::new());
    }
}
