//! Holds the simulated cluster (the `World`), whose hosts and network run in the `turmoil` simulator. Each step
//! advances virtual time by one tick, and then checks the invariants. A `Node` is one replica's host and disk.
//! A variable named `replica` is an index into `nodes`.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use turmoil::Sim;

use super::fault::Kind;
use super::links::Links;
use super::node::{Node, Process};
use super::observer::Observer;
use super::plan::Plan;
use super::relocate::Relocation;
use super::replace::Replacement;
use super::rng::SimRng;
use super::trace::Trace;
use crate::invariants::{Invariants, Violation};

/// The hosts, the network, and everything that was observed in one simulation.
pub(crate) struct World {
    pub(super) sim: Sim<'static>,
    pub(super) nodes: Vec<Rc<Node>>,
    pub(super) links: Links,
    pub(super) rng: SimRng,
    pub(super) observer: Observer,
    pub(super) trace: Trace,
    /// When each crashed replica restarts.
    pub(super) restart_at: BTreeMap<usize, Duration>,
    /// The replacement of a replica by a new member, while it is in progress.
    pub(super) replacement: Option<Replacement>,
    /// The move of a replica to another peer address, while it is in progress.
    pub(super) relocation: Option<Relocation>,
    /// The total time by which slow clocks and disks may have delayed a lease's expiry. The lease checker allows it.
    pub(super) lease_slack: Duration,
    /// How many faults of each kind took effect.
    pub(super) fault_counts: BTreeMap<Kind, u64>,
    pub(super) invariants: Invariants,
    /// The violations found so far. Any of them fails the seed.
    pub violations: Vec<Violation>,
    pub(super) tick: Duration, // The virtual time of one step.
    pub steps: u64,
    /// Sets the process's simulated system clock to the virtual time, after each step.
    set_system_time: fn(Duration),
}

impl World {
    /// Creates replicas with empty disks. They start at the first step.
    pub(crate) fn new(
        plan: &Plan,
        clients: &[String],
        rng: &SimRng,
        trace: Trace,
        set_system_time: fn(Duration),
    ) -> Self {
        let setting = Rc::new(plan.setting.clone());
        let mut builder = turmoil::Builder::new();
        builder
            .rng_seed(rng.fork("turmoil").below(u64::MAX))
            .epoch(std::time::UNIX_EPOCH + Duration::from_secs(1_700_000_000))
            .simulation_duration(Duration::from_secs(3600))
            .tick_duration(setting.tick)
            .min_message_latency(setting.latency.0)
            .max_message_latency(setting.latency.1)
            .tcp_capacity(4096)
            .enable_random_order();
        let mut sim = builder.build();
        let nodes: Vec<Rc<Node>> = setting
            .names
            .iter()
            .map(|name| Rc::new(Node::new(name.clone(), setting.clone(), &rng.fork("nodes"))))
            .collect();
        for node in &nodes {
            let node = node.clone();
            sim.host(node.name.clone(), move || {
                let node = node.clone();
                async move {
                    node.run().await;
                    // The process has exited. `step` notices that, and crashes the host.
                    std::future::pending().await
                }
            });
        }
        let hosts = setting.names.iter().chain(clients).cloned().collect();
        Self {
            sim,
            links: Links::new(hosts, nodes.len()),
            observer: Observer::new(nodes.len()),
            nodes,
            rng: rng.fork("world"),
            trace,
            restart_at: BTreeMap::new(),
            replacement: None,
            relocation: None,
            lease_slack: Duration::ZERO,
            fault_counts: BTreeMap::new(),
            invariants: Invariants::new(),
            violations: Vec::new(),
            tick: plan.setting.tick,
            steps: 0,
            set_system_time,
        }
    }

    pub(crate) fn add_client<F>(&mut self, name: &str, work: F)
    where
        F: Future<Output = ()> + 'static,
    {
        self.sim.client(name.to_owned(), async move {
            work.await;
            Ok(())
        });
    }

    pub(crate) fn now(&self) -> Duration {
        self.sim.elapsed()
    }

    /// Advances one tick, checks the invariants, crashes the hosts whose process exited, and performs due restarts.
    pub(crate) fn step(&mut self) {
        if let Err(error) = self.sim.step() {
            self.violation("simulation", error.to_string());
        }
        self.steps += 1;
        let now = self.now();
        (self.set_system_time)(now);
        let view = self.observer.observe(now, &self.nodes, &mut self.trace);
        self.violations.extend(self.invariants.check(&view));
        for replica in 0..self.nodes.len() {
            match self.nodes[replica].process() {
                Process::Exited(error) => {
                    self.trace.record(now, format_args!("{} ended: {error}", self.nodes[replica].name));
                    let power_cut = self.nodes[replica].disk().is_off();
                    let downtime = self.rng.millis(200, 1500);
                    self.crash(replica, power_cut, downtime);
                }
                Process::Starting | Process::Running if self.nodes[replica].disk().is_off() => {
                    let downtime = self.rng.millis(200, 1500);
                    self.crash(replica, true, downtime); // A disk fault has cut the power.
                }
                Process::Starting | Process::Running | Process::Down => {}
            }
        }
        let to_restart: Vec<usize> =
            self.restart_at.iter().filter(|(_, at)| **at <= now).map(|(replica, _)| *replica).collect();
        to_restart.into_iter().for_each(|replica| self.restart(replica));
        self.continue_replacement();
        self.continue_relocation();
    }

    /// Kills a replica, and schedules its restart after `downtime`. A power cut may also lose unsynced writes.
    pub(super) fn crash(&mut self, replica: usize, power_cut: bool, downtime: Duration) {
        let node = self.nodes[replica].clone();
        self.trace.record(self.now(), format_args!("{} down, power cut {power_cut}", node.name));
        self.sim.crash(node.name.as_str());
        node.on_crash(power_cut.then(|| self.rng.below(u64::MAX))); // A seed selects the lost writes.
        self.restart_at.insert(replica, self.now() + downtime);
    }

    pub(super) fn restart(&mut self, replica: usize) {
        self.restart_at.remove(&replica);
        let node = self.nodes[replica].clone();
        self.trace.record(self.now(), format_args!("{} up", node.name));
        self.sim.bounce(node.name.as_str());
    }

    pub(crate) fn violation(&mut self, name: &'static str, text: String) {
        let at = self.now();
        self.violations.push(Violation { name, at, text });
    }

    /// Returns the replica that leads the highest term, as an index into `nodes`.
    pub(crate) fn leader(&self) -> Option<usize> {
        let inspections = self.nodes.iter().enumerate().filter_map(|(replica, node)| {
            let inspection = node.handle()?.inspect();
            inspection.leads.then_some((inspection.term, replica))
        });
        inspections.max().map(|(_, replica)| replica)
    }

    /// Steps until `done` holds. Returns false after `limit` of virtual time, or on a violation.
    pub(crate) fn step_until(&mut self, limit: Duration, mut done: impl FnMut(&Self) -> bool) -> bool {
        let end = self.now() + limit;
        while !done(self) {
            if self.now() >= end || !self.violations.is_empty() {
                return false;
            }
            self.step();
        }
        true
    }

    /// True if every replica serves, follows the same leader, has applied the leader's log, and has the same state.
    pub(crate) fn converged(&self) -> bool {
        let Some(leader) = self.leader() else { return false };
        let Some(leader_handle) = self.nodes[leader].handle() else { return false };
        let last = leader_handle.log().last().map_or(0, |last| last.index);
        let (id, hash) = (leader_handle.inspect().member_id, leader_handle.core().read().state_hash());
        self.nodes.iter().all(|node| {
            let Some(handle) = node.handle() else { return false };
            let inspection = handle.inspect();
            let (core, serving) = (handle.core(), handle.status().borrow().serving);
            let core = core.read();
            let applied = core.applied().map_or(0, |position| position.index);
            serving && inspection.leader == Some(id) && applied == last && core.state_hash() == hash
        })
    }

    /// True if every replica serves, and none is being replaced or moved.
    pub(crate) fn all_serve(&self) -> bool {
        self.replacement.is_none()
            && self.relocation.is_none()
            && (0..self.nodes.len()).all(|replica| self.is_serving(replica))
    }

    /// Summarizes each replica's Raft status, for the message of a liveness violation.
    pub(crate) fn describe(&self) -> String {
        let describe_node = |node: &Rc<Node>| match node.handle() {
            None => format!("{} {:?}", node.name, node.process()),
            Some(handle) => {
                let status = handle.status().borrow().clone();
                format!(
                    "{} term {} leader {:?} committed {} applied {} log {} serving {}",
                    node.name,
                    status.term,
                    status.leader,
                    status.committed,
                    status.applied,
                    status.last_log,
                    status.serving
                )
            }
        };
        self.nodes.iter().map(describe_node).collect::<Vec<_>>().join("; ")
    }
}
