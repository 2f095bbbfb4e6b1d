//! Takes runs and jobs through their life cycle in a seeded random order, with the real planners.

use std::time::Duration;

use kv_client::TypedKey;
use kv_types::LeaseId;
use records::index::IndexStatus;
use records::jobs::{self, Cancel, Driven, Ending};
use records::keys::{CopyKey, IndexStatusKey, JobKey, RunKey, RunOwnerKey};
use records::ownership::Actor;
use records::record::{Exit, JobState, PackageRef, Usage};
use records::runs::{self, Advance, Delete};
use records::{JobId, Plan, Rejection, TriggerId, TxnBuilder, View};

use crate::world::{FullChecks, Proc, World, admit_request, drive_request, job};

pub(crate) const LABELS: [(&str, &str); 3] = [("team", "a"), ("team", "a/b"), ("tier", "x=1")];
pub(crate) const USERS: [&str; 2] = ["alice", "bob"];
pub(crate) const NODES: [&str; 2] = ["n1", "n2"];
const RETENTION: Duration = Duration::from_secs(60);

pub(crate) struct Workload {
    pub world: World,
    pub now_ms: u64,
    rng_state: u64,
    dispatcher: Proc,
    nodes: Vec<Proc>,
    program: PackageRef,
    admitted: Vec<(TriggerId, JobId)>,
    /// The leases on which completed runs and ended jobs expire.
    run_retention: LeaseId,
    job_retention: LeaseId,
}

impl Workload {
    pub(crate) fn with_seed(seed: u64) -> Self {
        // Other tests check the invariants, which would take most of the time here.
        let world = World { allows_replay: true, full_checks: FullChecks::Never, ..World::default() };
        let nodes = Vec::from(NODES.map(|name| world.node_with_slots(name, 1000)));
        let (dispatcher, program) = (world.dispatcher("d1"), world.package("p:1", &nodes[0], "x"));
        // Give the second node a copy of the package.
        let view = world.view();
        let copy = |node: &str| CopyKey::new(&program.id, &node.to_owned());
        let txn = TxnBuilder::new().put(&copy("n2"), &view.get(&copy("n1")).unwrap().unwrap().value);
        let run_retention = world.kv.grant(RETENTION).id;
        let job_retention = world.kv.grant(RETENTION).id;
        let workload = Self {
            world,
            now_ms: 0,
            rng_state: seed,
            dispatcher,
            nodes,
            program,
            admitted: Vec::new(),
            run_retention,
            job_retention,
        };
        workload.write(txn);
        workload.trust_indexes(true);
        workload
    }

    pub(crate) fn random_below(&mut self, bound: usize) -> usize {
        self.rng_state =
            self.rng_state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.rng_state >> 33) as usize % bound
    }

    /// Returns a random one of `items` once in `odds` calls, and `None` otherwise.
    pub(crate) fn pick_one_time_in<T: Copy>(&mut self, odds: usize, items: &[T]) -> Option<T> {
        items.get(self.random_below(odds * items.len())).copied()
    }

    pub(crate) fn write(&self, txn: TxnBuilder) {
        self.world.kv.apply_txn(txn.returning(()).txn()).unwrap();
    }

    pub(crate) fn trust_indexes(&self, is_trusted: bool) {
        let (txn, key) = (TxnBuilder::new(), IndexStatusKey::current());
        self.write(if is_trusted { txn.put(&key, &IndexStatus::default()) } else { txn.delete(&key) });
    }

    /// Admits a run. Several share a millisecond, and their trigger ids sort differently from their job ids.
    pub(crate) fn admit(&mut self) {
        self.now_ms += self.random_below(2) as u64;
        let number = self.admitted.len();
        let trigger = format!("{}{number}", ["a", "~", "a/", "%"][self.random_below(4)]);
        // The random part shuffles the order of the job ids, and `number` keeps them unique.
        let job_number = (self.random_below(1000) * 1000 + number) as u128;
        // One run in five is admitted by a dispatcher whose clock is 3 ms behind.
        let clock_lag_ms = if self.random_below(5) == 0 { 3 } else { 0 };
        let now_ms = self.now_ms.saturating_sub(clock_lag_ms);
        let mut request = admit_request(&trigger, job(job_number), &self.program, &self.dispatcher);
        request.now_ms = now_ms;
        request.submission.hidden = self.random_below(12) == 0;
        request.submission.actor = self.pick_one_time_in(2, &USERS).map_or(Actor::ANONYMOUS, Actor::admin);
        // Every job has a team, and half of the jobs have a tier.
        let (teams, tiers) = LABELS.split_at(2);
        let labels = [Some(teams[self.random_below(teams.len())]), self.pick_one_time_in(2, tiers)];
        self.world.must(|view| runs::admit_run(view, &request));
        self.change(&JobKey::new(&request.job), |job| {
            job.options.labels =
                labels.into_iter().flatten().map(|(key, value)| (key.into(), value.into())).collect();
        });
        self.admitted.push((request.submission.trigger, request.job));
    }

    fn change<K: TypedKey>(&self, key: &K, change: impl FnOnce(&mut K::Value)) {
        let mut record = self.world.view().get(key).unwrap().unwrap().value;
        change(&mut record);
        self.write(TxnBuilder::new().put(key, &record));
    }

    /// Commits a step, unless the state of the run or job does not allow it.
    fn commit_if_allowed<T>(&self, planner: impl FnOnce(&View) -> Result<Plan<T>, Rejection>) -> Option<T> {
        self.world.commit(planner(&self.world.view()).ok()?)
    }

    /// Advances one of the latest runs, or its job, by a step. It never deletes a record.
    pub(crate) fn progress(&mut self) {
        let index = self.admitted.len() - 1 - self.random_below(self.admitted.len().min(8));
        let (trigger, id) = self.admitted[index].clone();
        let (run_retention, retention, now_ms) = (self.run_retention, self.job_retention, self.now_ms);
        let view = self.world.view();
        let Some(job) = jobs::job(&view, &id).unwrap() else { return };
        // The job has an epoch while a node owns it.
        match (self.random_below(8), job.epoch) {
            // A client cancels the job.
            (0, _) => {
                let cancel = Cancel { job: id, reason: "test".into(), retention, now_ms };
                self.commit_if_allowed(|view| jobs::request_cancel(view, &cancel));
            }
            // The dispatcher advances the run.
            (1..=3, _) => {
                let epoch = view.created_at(&RunOwnerKey::new(&trigger)).unwrap().unwrap_or(0);
                let advance = Advance { trigger, epoch, run_retention, token_retention: 0, now_ms };
                self.commit_if_allowed(|view| runs::advance(view, &advance));
            }
            // The owner reports that main() has created the job.
            (4, Some(epoch)) => {
                self.commit_if_allowed(|view| jobs::created(view, &id, epoch, now_ms));
            }
            // The job ends.
            (_, Some(epoch)) => {
                let state = [JobState::Finished, JobState::Failed][self.random_below(2)];
                let ending = Ending { state, exit: Exit::default(), created: true, retention, now_ms };
                self.commit_if_allowed(|view| jobs::ended(view, &id, epoch, &ending, Usage::default()));
            }
            // The job is placed and started.
            (_, None) => {
                if let Some(Driven::Placed(node)) =
                    self.commit_if_allowed(|view| jobs::drive(view, &drive_request(&id)))
                {
                    self.world.launch(&id, self.nodes.iter().find(|process| process.me == node).unwrap());
                }
            }
        }
    }

    /// Takes any step, including those that remove records.
    pub(crate) fn step(&mut self) {
        match self.random_below(200) {
            _ if self.admitted.is_empty() => self.admit(),
            0..=29 => self.admit(),
            30 => self.run_retention = self.expire_and_replace(self.run_retention),
            31 => self.job_retention = self.expire_and_replace(self.job_retention),
            32 => self.delete_run_as_an_earlier_release(),
            33..=35 => self.delete_run(),
            _ => self.progress(),
        }
    }

    /// Expires the records on a retention lease, and returns a new lease.
    fn expire_and_replace(&self, lease: LeaseId) -> LeaseId {
        self.world.kv.revoke(lease);
        self.world.kv.grant(RETENTION).id
    }

    fn random_trigger(&mut self) -> TriggerId {
        let index = self.random_below(self.admitted.len());
        let (trigger, _) = &self.admitted[index];
        trigger.clone()
    }

    fn delete_run(&mut self) {
        let trigger = self.random_trigger();
        let delete = Delete { trigger, token_retention: 0, job_retention: 0, now_ms: self.now_ms };
        self.commit_if_allowed(|view| runs::delete(view, &delete));
    }

    /// Deletes the record of a run, but leaves its index entries behind.
    fn delete_run_as_an_earlier_release(&mut self) {
        let trigger = self.random_trigger();
        self.write(TxnBuilder::new().delete(&RunKey::new(&trigger)));
    }
}
