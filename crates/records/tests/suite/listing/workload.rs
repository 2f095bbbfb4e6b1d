//! Takes runs and jobs through their life cycle in a seeded random order, with the real planners.

use std::time::Duration;

use meta_client::TypedKey;
use meta_types::LeaseId;
use records::index::IndexStatus;
use records::jobs::{self, Cancel, Driven, Ending};
use records::keys::{CopyKey, IndexStatusKey, JobKey, NodeKey, RunKey, RunOwnerKey};
use records::ownership::Actor;
use records::record::{Capability, Exit, JobState, PackageRef, Role};
use records::runs::{self, Advance, Delete};
use records::{JobId, Plan, Rejection, TriggerId, TxnBuilder, View};

use crate::world::{Proc, World, admit_request, drive_request};

pub const LABELS: [(&str, &str); 3] = [("team", "a"), ("team", "a/b"), ("tier", "x=1")];
pub const USERS: [&str; 2] = ["alice", "bob"];
pub const NODES: [&str; 2] = ["n1", "n2"];

pub struct Workload {
    pub world: World,
    pub now_ms: u64,
    rng_state: u64,
    dispatcher: Proc,
    nodes: Vec<Proc>,
    program: PackageRef,
    admitted: Vec<(TriggerId, JobId)>,
    /// The retention leases of runs and of jobs.
    leases: [LeaseId; 2],
}

impl Workload {
    pub fn new(seed: u64) -> Self {
        // Other tests check the invariants, which would take most of the time here.
        let world = World { allows_replay: true, skipped_checks: 1 << 40, ..World::default() };
        let nodes = Vec::from(NODES.map(|name| world.start(name, &[Role::Jobmaster], 1000)));
        let (dispatcher, program) = (world.dispatcher("d1"), world.package("p:1", &nodes[0], "x"));
        let view = world.view();
        let copy = |node: &str| CopyKey::new(&program.unit, &node.to_owned());
        let mut txn = TxnBuilder::new().put(&copy("n2"), &view.get(&copy("n1")).unwrap().unwrap().value);
        for (key, mut node) in view.all::<NodeKey>().unwrap() {
            node.value.advertise(Capability::INDEXES);
            txn = txn.put_leased(&key, &node.value, node.lease);
        }
        let leases = [(); 2].map(|()| world.kv.grant(Duration::from_secs(60)).id);
        let workload = Self {
            world,
            now_ms: 0,
            rng_state: seed,
            dispatcher,
            nodes,
            program,
            admitted: Vec::new(),
            leases,
        };
        workload.write(txn);
        workload.trust_indexes(true);
        workload
    }

    pub fn random_below(&mut self, bound: usize) -> usize {
        self.rng_state =
            self.rng_state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.rng_state >> 33) as usize % bound
    }

    /// Returns a random one of `items` with a probability of 1 in `odds`, and `None` otherwise.
    pub fn sometimes<T: Copy>(&mut self, odds: usize, items: &[T]) -> Option<T> {
        items.get(self.random_below(odds * items.len())).copied()
    }

    pub fn write(&self, txn: TxnBuilder) {
        self.world.kv.apply_txn(txn.returning(()).txn()).unwrap();
    }

    pub fn trust_indexes(&self, is_trusted: bool) {
        let (txn, key) = (TxnBuilder::new(), IndexStatusKey::current());
        self.write(if is_trusted { txn.put(&key, &IndexStatus::default()) } else { txn.delete(&key) });
    }

    /// Admits a run. Several share a millisecond, and their trigger ids sort differently from their job ids.
    pub fn admit(&mut self) {
        self.now_ms += self.random_below(2) as u64;
        let number = self.admitted.len();
        let trigger = format!("{}{number}", ["a", "~", "a/", "%"][self.random_below(4)]);
        let job = (self.random_below(1000) * 1000 + number) as u128;
        // The clocks of dispatchers differ.
        let now_ms = self.now_ms.saturating_sub(self.sometimes(5, &[3]).unwrap_or(0));
        let mut request = admit_request(&trigger, job, &self.program, &self.dispatcher);
        request.now_ms = now_ms;
        request.hidden = self.random_below(12) == 0;
        request.actor = self.sometimes(2, &USERS).map_or(Actor::ANONYMOUS, Actor::admin);
        let labels = [self.sometimes(1, &LABELS[..2]), self.sometimes(2, &LABELS[2..])];
        self.world.must(|view| runs::admit_run(view, &request));
        self.change(&JobKey::new(&request.job), |job| {
            job.extra.insert("labels".into(), labels.into_iter().flatten().collect());
        });
        self.admitted.push((request.trigger, request.job));
    }

    fn change<K: TypedKey>(&self, key: &K, change: impl FnOnce(&mut K::Value)) {
        let mut record = self.world.view().get(key).unwrap().unwrap().value;
        change(&mut record);
        self.write(TxnBuilder::new().put(key, &record));
    }

    /// Commits a step, unless the state of the run or job does not allow it.
    fn attempt<T>(&self, planner: impl FnOnce(&View) -> Result<Plan<T>, Rejection>) -> Option<T> {
        self.world.commit(planner(&self.world.view()).ok()?)
    }

    /// Advances one of the latest runs, or its job, by a step. It never deletes a record.
    pub fn progress(&mut self) {
        let index = self.admitted.len() - 1 - self.random_below(self.admitted.len().min(8));
        let (trigger, id) = self.admitted[index].clone();
        let ([run_retention, retention], now_ms) = (self.leases, self.now_ms);
        let view = self.world.view();
        let Some(job) = jobs::job(&view, &id).unwrap() else { return };
        match (self.random_below(8), job.epoch) {
            (0, _) => {
                let cancel = Cancel { job: id, reason: "test".into(), retention, now_ms };
                self.attempt(|view| jobs::request_cancel(view, &cancel));
            }
            (1..=3, _) => {
                let epoch = view.created_at(&RunOwnerKey::new(&trigger)).unwrap().unwrap_or(0);
                let advance = Advance { trigger, epoch, run_retention, token_retention: 0, now_ms };
                self.attempt(|view| runs::advance(view, &advance));
            }
            (4, Some(epoch)) => {
                self.attempt(|view| jobs::created(view, &id, epoch, now_ms));
            }
            (_, Some(epoch)) => {
                let state = [JobState::Finished, JobState::Failed][self.random_below(2)];
                let ending = Ending { state, exit: Exit::default(), created: true, retention, now_ms };
                self.attempt(|view| jobs::ended(view, &id, epoch, &ending));
            }
            (_, None) => {
                if let Some(Driven::Placed(node)) =
                    self.attempt(|view| jobs::drive(view, &drive_request(&id)))
                {
                    self.world.launch(&id, self.nodes.iter().find(|server| server.me == node).unwrap());
                }
            }
        }
    }

    /// Takes any step, including those that remove records.
    pub fn step(&mut self) {
        match self.random_below(200) {
            _ if self.admitted.is_empty() => self.admit(),
            0..=29 => self.admit(),
            kind @ 30..=31 => {
                self.world.kv.revoke(self.leases[kind - 30]);
                self.leases[kind - 30] = self.world.kv.grant(Duration::from_secs(60)).id;
            }
            kind @ 32..=35 => {
                let index = self.random_below(self.admitted.len());
                let trigger = self.admitted[index].0.clone();
                if kind == 32 {
                    // An earlier release leaves the index entries behind.
                    self.write(TxnBuilder::new().delete(&RunKey::new(&trigger)));
                } else {
                    let delete =
                        Delete { trigger, token_retention: 0, job_retention: 0, now_ms: self.now_ms };
                    self.attempt(|view| runs::delete(view, &delete));
                }
            }
            _ => self.progress(),
        }
    }
}
