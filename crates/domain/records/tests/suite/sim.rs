//! Simulates a cluster. Processes plan on current or stale views. Their transactions are applied at once, late, twice
//! or never, responses are lost, and processes crash with transactions in flight. The `sim_*` modules add the actions.
//!
//! Besides the records, the simulation tracks the real state: which node has which files, and which main() runs where.
//! It panics if:
//! - a job starts on a node that lacks its files;
//! - files are deleted under a running main();
//! - a job runs twice at the same time;
//! - a package becomes READY with too few copies;
//! - a READY package disappears without a removal.
//!
//! A *planner* is a function that turns a view of the records into a transaction. A *trigger* is the idempotency key of
//! a run. A *kept* job has `OnLostStore::Keep`: its main() keeps running while its node is partitioned from the store.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kv_client::Stored;
use kv_types::Txn;
use records::nodes::{Register, register};
use records::record::{JobState, NodeRef, OnLostStore, Package, PackageRef, PackageState, Policy, Role};
use records::{JobId, PackageId, Plan, Rejection, TriggerId, View, keys, nodes};

use crate::sim_disk::PackageDir;
use crate::sim_literal::NaiveSteps;
use crate::world::{Proc, World, node};

pub(crate) const NODES: [&str; 3] = ["n1", "n2", "n3"];
pub(crate) const DISPATCHERS: [&str; 2] = ["d1", "d2"];
const TTL: Duration = Duration::from_secs(15);

/// What a process does outside the store once it learns that its transaction has committed.
#[derive(Debug, Clone)]
pub(crate) enum Effect {
    None,
    /// The coordinator starts to run a create. The fields are the operation id and the package's content.
    RunCreate(String, String),
    /// The node starts the job's main() in this epoch.
    Start(JobId, i64),
}

/// A transaction that was sent and has not reached the store yet.
pub(crate) struct InFlight {
    txn: Txn,
    effect: Effect,
    from: Proc,
    planner: &'static str,
}

#[derive(PartialEq)]
enum Response {
    Arrives,
    IsLost,
}

/// A job's main() process on a node.
#[derive(Debug, Clone)]
pub(crate) struct Main {
    pub node: NodeRef,
    pub packages: Vec<PackageRef>,
    pub epoch: i64,
    /// The final state, if the process has exited and the store does not know that yet.
    pub exit_state: Option<JobState>,
}

/// The package ids of the full simulation. There are few, so that operations conflict. Two names differ only in case.
const PACKAGES: [&str; 4] = ["a:1", "a:2", "A:3", "b:1"];
/// The only planners that may take a package out of READY.
const REMOVALS: [&str; 3] = ["remove", "force_remove", "sweep_private"];

pub(crate) struct Sim {
    pub world: World,
    /// Each process by name, or `None` while it is down.
    pub procs: BTreeMap<&'static str, Option<Proc>>,
    /// The content of each package directory, by node and package.
    pub disk: BTreeMap<(String, PackageId), PackageDir>,
    /// The coordinator and the content of each create that a live process is running, by operation id.
    pub creates: BTreeMap<String, (NodeRef, String)>,
    /// Operations that were READY at some time.
    pub was_ready: BTreeSet<String>,
    /// Operations that were being purged at some time.
    pub purged: BTreeSet<String>,
    /// The operation id and digest of each package that became READY and has not been removed.
    ready_packages: BTreeMap<PackageId, (String, Option<String>)>,
    /// The revision and the disk contents at the last call of `check_copies`.
    pub checked_revision: i64,
    pub checked_disk: BTreeMap<(String, PackageId), PackageDir>,
    /// The package ids that the actions choose from.
    pub packages: &'static [&'static str],
    pub naive: NaiveSteps,
    pub mains: BTreeMap<JobId, Main>,
    /// The epochs whose owner has decided to end or release the job. The owner starts nothing more in them.
    pub given_up: BTreeSet<(JobId, i64)>,
    /// Every job that each trigger has ever had.
    pub jobs_of: BTreeMap<TriggerId, BTreeSet<JobId>>,
    /// Recent views, from which stale reads are served.
    views: Vec<View>,
    pub in_flight: Vec<InFlight>,
    rng_state: u64,
    /// A counter for unique job and operation ids.
    pub next: u128,
    /// While true, views are current, transactions are applied at once, and no response is lost.
    pub faults_disabled: bool,
    pub log: Vec<String>,
    /// The number of committed transactions of each planner.
    pub commits: BTreeMap<&'static str, u32>,
}

impl Sim {
    /// Returns the full simulation, which starts with two READY packages.
    pub(crate) fn new(seed: u64) -> Self {
        let mut sim = Self { packages: &PACKAGES, ..Self::empty(seed) };
        sim.add_ready_package("base:1", "base");
        sim.add_ready_package("b:1", "first");
        sim
    }

    /// Creates a READY package on the first node.
    pub(crate) fn add_ready_package(&mut self, id: &str, files: &str) {
        let node = self.procs["n1"].clone().expect("n1 has just started");
        let package = self.world.package(id, &node, files);
        self.publish("n1", &package.id, &package.op, files);
        // Start to track the package. "begin" stands in for the name of a planner.
        self.check_ready_packages("begin");
    }

    /// Returns a simulation in which all processes are running and no package or job exists.
    pub(crate) fn empty(seed: u64) -> Self {
        let mut sim = Self {
            world: World::default(),
            procs: NODES.iter().chain(&DISPATCHERS).map(|name| (*name, None)).collect(),
            disk: BTreeMap::new(),
            creates: BTreeMap::new(),
            was_ready: BTreeSet::new(),
            purged: BTreeSet::new(),
            ready_packages: BTreeMap::new(),
            checked_revision: 0,
            checked_disk: BTreeMap::new(),
            packages: &["a:1", "b:1"],
            naive: NaiveSteps::default(),
            mains: BTreeMap::new(),
            given_up: BTreeSet::new(),
            jobs_of: BTreeMap::new(),
            views: vec![],
            in_flight: vec![],
            rng_state: seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1,
            next: 1,
            faults_disabled: false,
            log: vec![],
            commits: BTreeMap::new(),
        };
        for name in NODES.iter().chain(&DISPATCHERS) {
            sim.boot(name);
        }
        // Mark the indexes as trusted, so that the invariants also compare their entries with the records.
        sim.world.must(|view| records::index::publish(view, view.revision()));
        sim
    }

    /// Returns a random number below `bound`.
    pub(crate) fn random_below(&mut self, bound: usize) -> usize {
        self.rng_state ^= self.rng_state << 13;
        self.rng_state ^= self.rng_state >> 7;
        self.rng_state ^= self.rng_state << 17;
        (self.rng_state >> 16) as usize % bound.max(1)
    }

    /// Returns true with a probability of 1 in `odds`.
    pub(crate) fn one_in(&mut self, odds: usize) -> bool {
        self.random_below(odds) == 0
    }

    pub(crate) fn pick<T: Clone>(&mut self, from: &[T]) -> Option<T> {
        if from.is_empty() { None } else { Some(from[self.random_below(from.len())].clone()) }
    }

    /// Returns the view that a process plans on: usually the current one, sometimes a stale one.
    pub(crate) fn view(&mut self) -> View {
        let now = self.world.view();
        self.views.push(now.clone());
        if self.views.len() > 30 {
            self.views.remove(0);
        }
        if self.faults_disabled || self.random_below(10) < 7 {
            return now;
        }
        let stale = self.views.clone();
        self.pick(&stale).unwrap_or(now)
    }

    /// Returns a random live process among `names`.
    pub(crate) fn alive(&mut self, names: &[&'static str]) -> Option<Proc> {
        let alive: Vec<Proc> = names.iter().filter_map(|name| self.procs[name].clone()).collect();
        self.pick(&alive)
    }

    /// Starts and registers a process, unless its previous registration still exists.
    pub(crate) fn boot(&mut self, name: &'static str) {
        let lease = self.world.kv.grant(TTL).id;
        let roles: &[Role] = if NODES.contains(&name) { &[Role::Jobmaster] } else { &[Role::Dispatcher] };
        let slots = 3;
        let node = node(roles, slots, &format!("{name}-{lease}"));
        let request = Register { name: name.into(), node, lease };
        match register(&self.world.view(), &request) {
            Ok(plan) => {
                let me = self.world.commit(plan).expect("planned on the newest view");
                self.log.push(format!("boot {me:?}"));
                // The new incarnation inherits the main() processes that kept running during the partition.
                let kept = self.mains.values_mut().filter(|main| main.node.node == name);
                kept.for_each(|main| main.node = me.clone());
                self.procs.insert(name, Some(Proc { me, lease }));
            }
            // The lease of the previous incarnation has not expired yet.
            Err(_) => drop(self.world.kv.revoke(lease)),
        }
    }

    /// Kills a process and its jobs. Its lease and its in-flight transactions outlive it.
    pub(crate) fn crash(&mut self, name: &'static str) {
        if let Some(proc) = self.procs.insert(name, None).flatten() {
            self.log.push(format!("crash {:?}", proc.me));
            self.mains.retain(|_, main| main.node != proc.me);
            // Uploaded files are in the staging directory, which the next start clears.
            self.creates.retain(|_, (by, _)| *by != proc.me);
        }
    }

    /// Partitions a node from the store until its lease expires and it registers again. The process survives, and so do
    /// its jobs with `OnLostStore::Keep`.
    pub(crate) fn partition(&mut self, name: &'static str) {
        let Some(proc) = self.procs.insert(name, None).flatten() else { return };
        self.log.push(format!("cut off {:?}", proc.me));
        let view = self.world.view();
        let keeps = |job: &JobId| {
            let found = view.get(&keys::JobKey::new(job)).unwrap();
            found.is_some_and(|found| found.spec.on_lost_store == OnLostStore::Keep)
        };
        self.mains.retain(|job, main| main.node != proc.me || keeps(job));
    }

    /// Lets a whole TTL pass, so that the leases of dead processes expire.
    pub(crate) fn expire_dead_leases(&mut self) {
        self.advance_time();
        self.advance_time();
    }

    /// Renews the leases of live processes and advances time by half a TTL.
    pub(crate) fn advance_time(&mut self) {
        for proc in self.procs.values().flatten() {
            assert!(self.world.kv.keep_alive(proc.lease), "{proc:?} lost its lease");
        }
        let before = self.world.kv.revision();
        self.world.kv.advance(TTL / 2);
        if self.world.kv.revision() == before {
            return;
        }
        let violations = records::invariants(&self.world.view());
        assert!(violations.is_empty(), "{violations:#?}\n{:#?}", self.log);
    }

    /// Sends a plan's transaction, which is randomly applied, delayed or lost. The response may be lost too.
    pub(crate) fn send<T>(
        &mut self,
        planner: &'static str,
        from: &Proc,
        plan: Result<Plan<T>, Rejection>,
        effect: Effect,
    ) {
        let Ok(plan) = plan else { return };
        if plan.is_empty() {
            self.apply_effect(from, effect);
            return;
        }
        let flight = InFlight { txn: plan.txn().clone(), effect, from: from.clone(), planner };
        if self.faults_disabled {
            return self.apply(flight, Response::Arrives);
        }
        match self.random_below(10) {
            // The request is lost.
            0 => {}
            // The request is delayed.
            1 | 2 => self.in_flight.push(flight),
            3 => self.apply(flight, Response::IsLost),
            _ => self.apply(flight, Response::Arrives),
        }
    }

    /// Delivers a random delayed transaction.
    pub(crate) fn deliver_delayed(&mut self) {
        if !self.in_flight.is_empty() {
            let at = self.random_below(self.in_flight.len());
            let flight = self.in_flight.swap_remove(at);
            self.apply(flight, Response::Arrives);
        }
    }

    /// Applies a transaction. Its effect happens only if the sender gets the response.
    fn apply(&mut self, flight: InFlight, response: Response) {
        let is_node = NODES.contains(&flight.from.me.node.as_str());
        let world = if is_node { self.world.on(&flight.from) } else { self.world.clone() };
        let revision = match world.try_apply(&flight.txn) {
            Ok(revision) => revision,
            Err(violations) => {
                panic!("{} of {:?}: {violations}\n{:#?}", flight.planner, flight.from, self.log)
            }
        };
        if revision.is_none() {
            return;
        }
        *self.commits.entry(flight.planner).or_default() += 1;
        self.log.push(format!("{} {} by {:?}", self.world.view().revision(), flight.planner, flight.from.me));
        self.check_triggers();
        self.check_ready_packages(flight.planner);
        let sender_is_alive = self.procs.values().flatten().any(|proc| proc.me == flight.from.me);
        if response == Response::Arrives && sender_is_alive {
            self.apply_effect(&flight.from, flight.effect);
        }
    }

    /// Checks that a trigger never creates a second job. Run tokens never expire in this simulation.
    fn check_triggers(&mut self) {
        let jobs = self.world.view().all::<keys::JobKey>().unwrap();
        for (key, job) in jobs {
            self.jobs_of.entry(job.trigger.clone()).or_default().insert(key.job);
        }
        let duplicate = self.jobs_of.iter().find(|(_, jobs)| jobs.len() > 1);
        assert!(duplicate.is_none(), "{duplicate:?} {:#?}", self.log);
    }

    /// Checks that a package becomes READY only with as many intact copies as its policy requires. It then stays READY,
    /// with the same content, until it is removed.
    fn check_ready_packages(&mut self, planner: &str) {
        let packages = self.world.view().all::<keys::PackageKey>().unwrap();
        let purging = packages.iter().filter(|(_, found)| found.state == PackageState::Purging);
        self.purged.extend(purging.map(|(_, found)| found.op.clone()));
        let is_ready = |package: &PackageId, op: &str| {
            packages.iter().any(|(key, found)| {
                key.package == *package && found.op == op && found.state == PackageState::Ready
            })
        };
        let gone = self.ready_packages.iter().find(|(package, (op, _))| !is_ready(package, op));
        assert!(gone.is_none() || REMOVALS.contains(&planner), "{planner} ended {gone:?} {:#?}", self.log);
        self.ready_packages.retain(|package, (op, _)| is_ready(package, op));
        for (keys::PackageKey { package }, found) in
            packages.iter().filter(|(_, found)| found.state == PackageState::Ready)
        {
            let Some((_, digest)) = self.ready_packages.get(package) else {
                // The package has just become READY.
                let (on_disk, needed_copies) =
                    (self.intact_copies(package, found), self.needed_copies(found));
                let log = &self.log;
                assert!(
                    on_disk >= needed_copies,
                    "{package} is READY on {on_disk} of {needed_copies} by {planner} {:#?} {log:#?}",
                    self.disk
                );
                self.ready_packages.insert(package.clone(), (found.op.clone(), found.manifest.clone()));
                self.was_ready.insert(found.op.clone());
                continue;
            };
            assert!(
                *digest == found.manifest,
                "{planner}: the content of {package} has changed {:#?}",
                self.log
            );
        }
    }

    /// Returns the number of copies that a package's policy requires. Only targets that have been registered without
    /// interruption since the reservation count.
    fn needed_copies(&self, found: &Stored<Package>) -> usize {
        let view = self.world.view();
        // An incarnation is the revision at which the node registered.
        let is_registered_since_reservation = |node: &&String| {
            nodes::current(&view, node).unwrap().is_some_and(|now| now.incarnation < found.create_revision)
        };
        let live = found.targets.iter().filter(is_registered_since_reservation).count();
        match found.policy {
            Policy::All => live.max(1),
            Policy::Majority => live / 2 + 1,
            Policy::Copies(copies) => live.min(copies as usize).max(1),
        }
    }

    fn apply_effect(&mut self, from: &Proc, effect: Effect) {
        match effect {
            Effect::None => {}
            Effect::RunCreate(op, files) => {
                self.creates.insert(op, (from.me.clone(), files));
            }
            Effect::Start(job, epoch) => self.start_main(from, job, epoch),
        }
    }

    /// Starts main(). Checks that the job is not running already, and that its files are on the node.
    fn start_main(&mut self, from: &Proc, job: JobId, epoch: i64) {
        let runs = self.mains.get(&job).is_some_and(|main| main.node == from.me && main.epoch == epoch);
        if runs || self.given_up.contains(&(job.clone(), epoch)) {
            return;
        }
        let found = self.world.view().get(&keys::JobKey::new(&job)).unwrap().unwrap();
        assert!(!self.mains.contains_key(&job), "{job} runs twice {:#?}", self.log);
        let packages: Vec<PackageRef> = found.packages().cloned().collect();
        for PackageRef { id: package, op, .. } in &packages {
            let on_disk = self.dir(&from.me.node, package).is_some_and(|dir| dir.op.as_ref() == Some(op));
            assert!(on_disk || self.is_forced(op), "{package} {op} is not on {from:?} {:#?}", self.log);
        }
        self.mains.insert(job, Main { node: from.me.clone(), packages, epoch, exit_state: None });
    }
}
