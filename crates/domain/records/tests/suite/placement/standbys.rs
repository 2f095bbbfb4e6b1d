//! Checks that standby JobManagers never displace a needed process. Each random history runs twice, with and without
//! standbys, on nodes and a quota that are nearly full.
//!
//! The two runs place processes on different nodes, so a lost host may hit different applications. All processes
//! therefore have the same size, and the runs are compared only when everything is running in the one without standbys.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed, TestRunner};
use records::applications::{self, Tracker};
use records::jobs::{self, Release};
use records::keys::{JobCancelKey, JobOwnerKey};
use records::record::JobKind;
use records::{JobId, nodes};
use serde_json::json;

use super::applications::{kill_process, reconcile, task_managers};
use super::cluster::{Capacity, Cluster, Slots};
use super::replacements::{allow_standbys, epoch};
use crate::world::{FullChecks, NOW_MS};

const NODES: usize = 3;
const PROCESSES_PER_NODE: u64 = 2;
const APPLICATIONS: usize = 2;
/// The cluster has settled after this many ticks without a write. Two are too few, because a job that its node cannot
/// claim is placed again after two ticks.
const QUIET_TICKS: usize = 3;

/// A change or a fault. Its number is the index of an application or of a node.
#[derive(Debug, Clone, Copy)]
enum Event {
    /// Cancels the application and submits it again.
    Upgrade(usize),
    CrashJobManager(usize),
    CrashTaskManager(usize),
    /// Raises the application's parallelism by one, if the quota and the nodes have capacity for that.
    Grow(usize),
    Drain(usize),
    Cordon(usize),
    LoseHost(usize),
    /// Brings back and uncordons every node.
    Repair,
}

fn events() -> impl Strategy<Value = Event> {
    prop_oneof![
        (0..APPLICATIONS).prop_map(Event::Upgrade),
        (0..APPLICATIONS).prop_map(Event::CrashJobManager),
        (0..APPLICATIONS).prop_map(Event::CrashTaskManager),
        (0..APPLICATIONS).prop_map(Event::Grow),
        (0..NODES).prop_map(Event::Drain),
        (0..NODES).prop_map(Event::Cordon),
        (0..NODES).prop_map(Event::LoseHost),
        Just(Event::Repair),
    ]
}

#[derive(Clone)]
struct Application {
    id: JobId,
    /// The wanted parallelism.
    parallelism: u32,
}

struct Scenario {
    cluster: Cluster,
    applications: Vec<Application>,
    /// The quota, in processes.
    quota: u32,
}

impl Scenario {
    /// Starts the nodes and the applications. `standby_setting` is the value of `jobmanager.standby`.
    fn new(quota: u32, standby_setting: &str) -> Self {
        let mut cluster = Cluster::with_dispatchers(1);
        cluster.world.full_checks = FullChecks::EveryNthRevision(64);
        cluster.configuration.insert("jobmanager.standby".into(), standby_setting.into());
        cluster.configuration.insert("jobmanager.memory.process.size".into(), "1g".into());
        cluster.set_quota("u", json!({ "memory": format!("{quota}GiB") }));
        let mut scenario = Self { cluster, applications: Vec::new(), quota };
        // `Repair` starts every missing node, which here is all of them.
        scenario.apply(Event::Repair);
        for _ in 0..APPLICATIONS {
            let id = scenario.submit(1);
            scenario.applications.push(Application { id, parallelism: 1 });
            scenario.settle();
        }
        scenario
    }

    fn submit(&mut self, parallelism: u32) -> JobId {
        self.cluster.submit("u", Slots(parallelism), json!({ "mode": "application", "memory": "1GiB" }))
    }

    fn apply(&mut self, event: Event) {
        let before = self.attempts();
        let standbys = self.standby_nodes();
        self.inject(event);
        // The applications that have lost their JobManager, but whose standby is on a live node.
        let orphans: Vec<_> = standbys
            .iter()
            .filter(|(id, node)| {
                self.cluster.owner(id).is_none()
                    && !self.cluster.record(id).state.is_terminal()
                    && self.cluster.nodes.contains_key(node)
            })
            .collect();
        self.settle();
        for (id, node) in orphans {
            assert_eq!(self.cluster.owner(id).as_ref(), Some(node), "the standby has not taken over");
        }
        if let Event::Cordon(_) = event {
            assert_eq!(self.attempts(), before, "a cordon has stopped a process");
        }
        let processes = self.cluster.world.view().keys::<JobOwnerKey>().unwrap().len();
        assert!(processes <= self.quota as usize, "the quota is exceeded");
    }

    fn inject(&mut self, event: Event) {
        let name = |node: usize| format!("n{node}");
        let world = self.cluster.world.clone();
        match event {
            Event::Upgrade(application) => {
                let Application { id: job, parallelism } = self.applications[application].clone();
                let cancel = jobs::Cancel { job, reason: String::new(), retention: 0, now_ms: 0 };
                world.must(|view| jobs::request_cancel(view, &cancel));
                // Give a waiting standby time to take the capacity that the old job frees.
                self.settle();
                self.applications[application] = Application { id: self.submit(parallelism), parallelism };
            }
            Event::CrashJobManager(application) => self.crash(&self.applications[application].id),
            Event::CrashTaskManager(application) => {
                if let Some(first) = task_managers(&self.cluster, &self.applications[application].id).first()
                {
                    self.crash(first);
                }
            }
            Event::Grow(application) => {
                // An application has one TaskManager for each slot, and a JobManager.
                let processes: u32 =
                    self.applications.iter().map(|application| application.parallelism + 1).sum();
                if processes < self.quota.min(NODES as u32 * PROCESSES_PER_NODE as u32) {
                    self.applications[application].parallelism += 1;
                }
            }
            Event::Drain(node) | Event::Cordon(node) if !self.cluster.nodes.contains_key(&name(node)) => {}
            Event::Drain(node) => world.must(|view| nodes::drain(view, &name(node), NOW_MS, None)),
            Event::Cordon(node) => world.must(|view| nodes::cordon(view, &name(node), NOW_MS)),
            Event::LoseHost(node) => {
                if let Some(process) = self.cluster.nodes.remove(&name(node)) {
                    world.kill(&process);
                }
            }
            Event::Repair => {
                for node in (0..NODES).map(name) {
                    if !self.cluster.nodes.contains_key(&node) {
                        self.cluster.start_with_flink(
                            &node,
                            Capacity { slots: 4, gib: PROCESSES_PER_NODE, cpus: 4 },
                            "2.3",
                        );
                    }
                    world.must(|view| nodes::cancel_drain(view, &node));
                }
                // The new nodes must advertise that they support standbys.
                allow_standbys(&self.cluster);
            }
        }
    }

    fn crash(&self, id: &JobId) {
        if self.cluster.owner(id).is_some() {
            kill_process(&self.cluster, id);
        }
    }

    /// Runs the dispatcher and the nodes until neither writes any more.
    fn settle(&mut self) {
        let mut quiet = 0;
        for _ in 0..100 {
            let view = self.cluster.world.view();
            if quiet == 0 {
                self.request_growth();
                for (id, due) in Tracker::default().replacements(&view).unwrap() {
                    self.cluster
                        .world
                        .must(|view| applications::replace(view, &id, &due, self.cluster.now_ms));
                }
                reconcile(&self.cluster);
            }
            for id in self.cluster.tick() {
                let epoch = epoch(&self.cluster, &id);
                self.cluster.world.must(|view| jobs::created(view, &id, epoch, self.cluster.now_ms));
            }
            self.act_as_nodes();
            quiet = if self.cluster.world.view().revision() == view.revision() { quiet + 1 } else { 0 };
            if quiet == QUIET_TICKS {
                return;
            }
        }
        panic!("the cluster does not settle");
    }

    /// Reports each running application's wanted parallelism as the slots of its graph, and grants them if possible.
    fn request_growth(&self) {
        let world = &self.cluster.world;
        for Application { id, parallelism } in
            self.applications.iter().filter(|application| self.cluster.owner(&application.id).is_some())
        {
            if self.cluster.record(id).application().unwrap().graph_slots != *parallelism {
                let epoch = epoch(&self.cluster, id);
                world.must(|view| {
                    applications::report(view, id, epoch, |application| {
                        application.graph_slots = *parallelism
                    })
                });
            }
            world.must(|view| applications::grant_graph_slots(view, id, &world.view(), self.cluster.now_ms));
        }
    }

    /// Ends the cancelled jobs, and releases those that must leave their nodes.
    fn act_as_nodes(&self) {
        let cluster = &self.cluster;
        let view = cluster.world.view();
        let mut leaving = Vec::new();
        for (JobOwnerKey { job: id }, owner) in view.all::<JobOwnerKey>().unwrap() {
            if view.created_at(&JobCancelKey::new(&id)).unwrap().is_some() {
                cluster.finish(&id);
                continue;
            }
            let job = cluster.record(&id);
            let application = job.task_manager().map_or_else(|| id.clone(), |own| own.application.clone());
            let is_closed = nodes::is_draining(&view, &owner.node).unwrap();
            let leaves = match &job.kind {
                JobKind::Standby(_) => is_closed || cluster.owner(&application).as_ref() == Some(&owner.node),
                _ => is_closed && cluster.record(&application).must_move(&view, &application, cluster.now_ms),
            };
            if leaves {
                leaving.push((id, owner.create_revision));
            }
        }
        for (id, epoch) in leaving {
            cluster
                .world
                .must(|view| jobs::release_job(view, Release::new(&id, epoch, "leaves", cluster.now_ms)));
        }
    }

    /// Returns the epoch of each running JobManager and TaskManager.
    fn attempts(&self) -> BTreeMap<JobId, i64> {
        let owners = self.cluster.world.view().all::<JobOwnerKey>().unwrap().into_iter();
        let needed = owners.filter(|(key, _)| !self.cluster.record(&key.job).kind.is_standby());
        needed.map(|(key, owner)| (key.job, owner.create_revision)).collect()
    }

    /// Returns each application that has a running standby, with the standby's node.
    fn standby_nodes(&self) -> Vec<(JobId, String)> {
        let node = |id: &JobId| self.cluster.owner(&self.cluster.record(id).standby_job(id)?);
        self.applications.iter().filter_map(|Application { id, .. }| Some((id.clone(), node(id)?))).collect()
    }

    fn runs_everything(&self) -> bool {
        self.applications.iter().all(|Application { id, parallelism }| {
            let running =
                task_managers(&self.cluster, id).iter().filter_map(|job| self.cluster.owner(job)).count();
            self.cluster.owner(id).is_some() && running == *parallelism as usize
        })
    }

    /// Returns true if a node is cordoned. It keeps the processes that it had, so the two runs then differ in usable
    /// capacity.
    fn has_cordon(&self) -> bool {
        self.cluster.nodes.keys().any(|node| nodes::is_cordoned(&self.cluster.world.view(), node).unwrap())
    }
}

#[test]
fn campaign_standbys_never_displace_a_needed_process() {
    let config = Config {
        cases: testkit::campaign_size(4, 48),
        rng_seed: RngSeed::Fixed(96),
        failure_persistence: None,
        max_shrink_iters: 64,
        ..Config::default()
    };
    // The quota is 5 to 7 processes. The applications start with 4, or with 6 if both standbys run.
    let result = TestRunner::new(config).run(&(5..=7_u32, vec(events(), 4..9)), |(quota, history)| {
        let mut with_standbys = Scenario::new(quota, "true");
        let mut without_standbys = Scenario::new(quota, "false");
        prop_assert!(!with_standbys.standby_nodes().is_empty());
        for event in history.into_iter().chain([Event::Repair]) {
            with_standbys.apply(event);
            without_standbys.apply(event);
            if without_standbys.runs_everything() && !without_standbys.has_cordon() {
                prop_assert!(
                    with_standbys.runs_everything(),
                    "a standby has displaced a needed process after {event:?}"
                );
            }
        }
        prop_assert!(without_standbys.runs_everything());
        Ok(())
    });
    result.unwrap();
}
