//! Drives the simulation: picks each random step, and at the end stops injecting faults and checks that all work
//! completes.

use records::keys::{
    CopyKey, JobCancelKey, JobKey, JobOwnerKey, PackageKey, PinKey, RunKey, RunOwnerKey, UseKey,
};
use records::record::{CopyState, OnLostStore, PackageState, Phase};
use records::{Plan, Rejection, View};

use crate::sim::{DISPATCHERS, Effect, NODES, Sim};
use crate::world::{FullChecks, Proc};

/// The usual number of rounds in which all work completes after the faults stop. `settle` fails after four times as
/// many.
const SETTLE_ROUNDS: usize = 60;

impl Sim {
    /// Takes one random action on jobs, packages or processes. The more numbers an arm has, the likelier its action is.
    pub(crate) fn step(&mut self) {
        match self.random_below(40) {
            0 | 1 | 12 => self.create(),
            2..=5 => self.submit(),
            6 => self.delete_or_cancel(),
            7 => match self.random_below(4) {
                0 => self.remove_package(),
                1 | 2 => self.drain_node(),
                _ => self.stop_node(),
            },
            8 | 14 => {
                let name = self.node_with_kept_job_or_any();
                self.disrupt_or_boot_node(name);
            }
            9 => {
                let name = DISPATCHERS[self.random_below(2)];
                if self.one_in(3) { self.crash(name) } else { self.boot_if_down(name) }
            }
            10 => self.advance_time(),
            11 | 13 => self.deliver_delayed(),
            15 => match self.random_below(4) {
                0 => self.abort_create(),
                1 => self.lose_node(),
                2 => self.drain_running(),
                _ => self.sweep(),
            },
            16 => self.cancel_running(),
            _ => self.work_step(),
        }
        self.reap();
    }

    fn delete_or_cancel(&mut self) {
        match self.random_below(3) {
            0 => self.delete_run(),
            1 => self.cancel_job(),
            _ => self.cancel_waiting(),
        }
    }

    /// Partitions or crashes a node, preferably one with a kept job, and restarts it after its lease expires. A job
    /// that waits for it is sometimes force-cancelled.
    fn partition_node_with_kept_job(&mut self) {
        let name = self.node_with_kept_job_or_any();
        if self.one_in(4) {
            self.crash(name)
        } else {
            self.partition(name)
        }
        self.expire_dead_leases();
        if self.one_in(4) {
            self.cancel_waiting();
        }
        self.boot_if_down(name);
    }

    /// Crashes a node, expires its lease, and reconciles its packages before it returns.
    fn lose_node(&mut self) {
        let name = self.node_with_kept_job_or_any();
        self.crash(name);
        self.expire_dead_leases();
        for _ in 0..3 {
            self.reconcile();
        }
    }

    /// Returns a node that runs a job with `OnLostStore::Keep`, or a random node if there is none.
    fn node_with_kept_job_or_any(&mut self) -> &'static str {
        let any = NODES[self.random_below(3)];
        let view = self.world.view();
        let job = |job| view.get(&JobKey::new(job)).unwrap();
        let is_kept = |id| job(id).is_some_and(|job| job.spec.on_lost_store == OnLostStore::Keep);
        let kept = self.mains.iter().find(|(id, main)| main.exit_state.is_none() && is_kept(id));
        let keeper = kept.and_then(|(_, main)| NODES.into_iter().find(|name| *name == main.node.node));
        keeper.unwrap_or(any)
    }

    fn disrupt_or_boot_node(&mut self, name: &'static str) {
        match self.random_below(6) {
            0 => self.crash(name),
            1 => self.partition(name),
            _ => return self.boot_if_down(name),
        }
        // Some nodes return as soon as their lease has expired. Sometimes a job that waits for the node is
        // force-cancelled first.
        match self.random_below(3) {
            0 => {
                self.expire_dead_leases();
                self.cancel_waiting();
                self.boot_if_down(name);
            }
            1 => {
                self.expire_dead_leases();
                self.boot_if_down(name);
            }
            _ => {}
        }
    }

    fn boot_if_down(&mut self, name: &'static str) {
        if self.procs[name].is_none() {
            self.boot(name);
        }
    }

    fn work_step(&mut self) {
        match self.random_below(9) {
            0 => self.coordinate(),
            1 | 2 => self.sync_copy(),
            3 => self.reconcile(),
            4 => self.drive_run(),
            5 => self.drive_job(),
            6 => self.claim(),
            _ => self.work(),
        }
        self.reap();
    }

    /// Sends a plan without any fault: it is applied at once, and the response arrives.
    pub(crate) fn send_now<T>(
        &mut self,
        planner: &'static str,
        from: &Proc,
        plan: Result<Plan<T>, Rejection>,
    ) {
        let faults_disabled = std::mem::replace(&mut self.faults_disabled, true);
        self.send(planner, from, plan, Effect::None);
        self.faults_disabled = faults_disabled;
    }

    /// Like `step`, but weighted towards package operations. Also checks the copy records against the disks.
    pub(crate) fn package_step(&mut self) {
        match self.random_below(48) {
            0 | 1 => self.create(),
            2 => self.register(),
            // If the condition of an arm fails, the number falls through to the next arm.
            3 if self.one_in(8) => self.put_user_files("b:1"),
            3 | 4 if self.one_in(2) => self.create(),
            3..=5 => self.remove_package(),
            6..=8 => self.submit(),
            9 => self.delete_or_cancel(),
            10..=12 => {
                let name = self.node_with_kept_job_or_any();
                self.disrupt_or_boot_node(name);
            }
            13 if self.one_in(2) => {
                let name = DISPATCHERS[self.random_below(2)];
                if self.one_in(3) { self.crash(name) } else { self.boot_if_down(name) }
            }
            13 | 14 => self.advance_time(),
            15 | 16 => self.deliver_delayed(),
            17 => self.damage(),
            18..=23 => self.coordinate(),
            24..=33 => self.sync_copy(),
            34..=36 => self.reconcile(),
            37 => self.drive_run(),
            38 | 39 => self.drive_job(),
            40 | 41 => self.claim(),
            _ => self.work(),
        }
        self.reap();
        if self.world.kv.revision() != self.checked_revision || self.disk != self.checked_disk {
            self.check_copies();
            self.checked_revision = self.world.kv.revision();
            self.checked_disk = self.disk.clone();
        }
    }

    /// Starts the processes that are down, and stops losing messages. The first rounds still partition and drain nodes.
    /// Panics unless all work in progress completes and leaves nothing behind.
    pub(crate) fn settle(&mut self) {
        self.faults_disabled = true;
        self.end_drains();
        // A node that has begun a graceful shutdown stays registered until it crashes.
        for name in NODES {
            let me = self.procs[name].clone().map(|proc| proc.me);
            if me.is_some_and(|me| records::nodes::is_leaving(&self.world.view(), &me).unwrap()) {
                self.crash(name);
            }
        }
        for name in NODES.iter().chain(&DISPATCHERS) {
            self.expire_dead_leases();
            self.boot_if_down(name);
        }
        while !self.in_flight.is_empty() {
            self.deliver_delayed();
        }
        // A delayed transaction may have started another drain.
        self.end_drains();
        self.world.full_checks = FullChecks::EveryNthRevision(8);
        // A job whose restart budget resets ends only by chance, which can take several restarts.
        for round in 0..4 * SETTLE_ROUNDS {
            // Users remove their files that block a package's directory.
            if round == SETTLE_ROUNDS / 3 {
                self.disk.retain(|_, dir| dir.op.is_some());
            }
            if round < SETTLE_ROUNDS / 3 && self.one_in(4) {
                self.partition_node_with_kept_job();
            }
            // While faults are injected, few jobs run long enough to be cancelled or drained, so cover that here.
            match self.random_below(8) {
                0 if round < SETTLE_ROUNDS / 3 => self.cancel_running(),
                1 if round < SETTLE_ROUNDS / 3 => self.drain_running(),
                _ => {}
            }
            self.round();
            if unsettled(&self.world.view()).is_empty() && self.disk_problems().is_empty() {
                let violations = records::invariants(&self.world.view());
                assert!(violations.is_empty(), "{violations:#?}\n{:#?}", self.log);
                return;
            }
        }
        let left = (unsettled(&self.world.view()), self.disk_problems());
        panic!("the cluster did not settle: {left:#?}\n{:#?}", self.log);
    }

    /// Lets every process do its pending work once.
    fn round(&mut self) {
        for name in NODES {
            let node = self.procs[name].clone().expect("all nodes are running");
            self.discard_orphans(&node);
            for (key, _) in self.world.view().all::<PackageKey>().unwrap() {
                for step in [Self::sync_copy_of, Self::coordinate_one, Self::reconcile_one] {
                    let view = self.world.view();
                    if let Some(found) = view.get(&key).unwrap() {
                        step(self, &view, &node, &key.package, &found);
                    }
                }
            }
            self.work_of(&node);
            self.reap();
        }
        // Take one random step for each run or job. There may be more jobs than runs, because runs can be deleted.
        let (runs, jobs) = (self.world.view().all::<RunKey>(), self.world.view().all::<JobKey>());
        for _ in 0..runs.unwrap().len().max(jobs.unwrap().len()) {
            self.drive_run();
            self.drive_job();
            self.claim();
        }
        self.check_copies();
    }

    /// Lists the files on disk that are orphaned, damaged or unconfirmed, and the copies that are missing.
    fn disk_problems(&self) -> Vec<String> {
        let view = self.world.view();
        let packages = view.all::<PackageKey>().unwrap();
        let known = |at: &records::PackageId, op| {
            packages.iter().find(|(key, package)| key.package == *at && package.op == op)
        };
        let mut left = Vec::new();
        for ((node, package), dir) in &self.disk {
            let Some(op) = &dir.op else { continue };
            if known(package, op.as_str()).is_none() || dir.damaged || (dir.adopted && !dir.confirmed) {
                left.push(format!("{package} on {node}: {dir:?}"));
            }
        }
        for (key, found) in &packages {
            for node in &found.targets {
                let copy = view.get(&CopyKey::new(&key.package, node)).unwrap();
                let in_the_way = self.dir(node, &key.package).is_some_and(|dir| dir.op.is_none());
                if copy.is_none_or(|copy| copy.state != CopyState::Present) && !in_the_way {
                    left.push(format!(
                        "{} is not on {node}: {:?}",
                        key.package,
                        self.dir(node, &key.package)
                    ));
                }
            }
            if self.intact_copies(&key.package, found) == 0 {
                left.push(format!("{} has no intact copy", key.package));
            }
        }
        left
    }
}

/// Lists the records of unfinished work, and the records that finished work should have deleted.
fn unsettled(view: &View) -> Vec<String> {
    let mut left = Vec::new();
    for (key, run) in view.all::<RunKey>().unwrap() {
        if run.phase != Phase::Completed {
            left.push(format!("{key:?} {run:?}"));
        }
    }
    for (key, job) in view.all::<JobKey>().unwrap() {
        if !job.state.is_terminal() {
            left.push(format!("{key:?} {job:?}"));
        }
    }
    for (key, package) in view.all::<PackageKey>().unwrap() {
        if package.state != PackageState::Ready {
            left.push(format!("{key:?} {package:?}"));
        }
    }
    fn keys<K: kv_client::TypedKey>(view: &View, left: &mut Vec<String>) {
        left.extend(view.all::<K>().unwrap().into_iter().map(|(key, _)| format!("{key:?}")));
    }
    keys::<PinKey>(view, &mut left);
    keys::<UseKey>(view, &mut left);
    keys::<JobOwnerKey>(view, &mut left);
    keys::<JobCancelKey>(view, &mut left);
    keys::<RunOwnerKey>(view, &mut left);
    let copies = view.all::<CopyKey>().unwrap();
    left.extend(
        copies
            .iter()
            .filter(|(key, _)| view.get(&PackageKey::new(&key.package)).unwrap().is_none())
            .map(|(key, _)| format!("{key:?}")),
    );
    left
}
