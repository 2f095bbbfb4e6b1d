//! Holds the simulated world outside the store: the nodes' disks, the reachable processes, and observed violations.
//! A `PackageId` is a package's name and version. A `PackageRef` adds `op`, the id of the operation that created it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use records::PackageId;
use records::record::{NodeRef, PackageRef};
use tokio::sync::{mpsc, watch};

use super::coordinator::CreateRequest;
use super::process::Session;
use crate::history::{JobEvent, JobEventKind};
use crate::workload::env::{Env, WorkloadRng};

/// A node's name, and a package on its disk.
type DiskKey = (String, PackageRef);

/// The ground truth outside the store: disks and reachable processes. Clones share it.
#[derive(Clone, Default)]
pub struct Truth(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The digest of each package on each node.
    disks: BTreeMap<DiskKey, String>,
    preinstalled: BTreeMap<(String, PackageId), String>,
    dispatchers: BTreeMap<String, DispatcherHandle>,
    /// The inbox of each live node, by name. A node is the *coordinator* of the packages that it is asked to create.
    coordinators: BTreeMap<String, mpsc::UnboundedSender<CreateRequest>>,
    paused: BTreeSet<PackageId>, // Packages whose coordinator is paused.
    findings: Vec<String>,
}

/// A connection to a live dispatcher.
#[derive(Clone)]
pub(crate) struct DispatcherHandle {
    /// The dispatcher's session, in which requests run.
    pub session: Session,
    /// Closes when the dispatcher dies, which leaves its requests without a response.
    pub liveness: watch::Receiver<()>,
}

impl Truth {
    /// Returns the reported violations.
    pub fn findings(&self) -> Vec<String> {
        self.0.lock().findings.clone()
    }

    /// Reports a violation.
    pub fn report(&self, violation: String) {
        self.0.lock().findings.push(violation);
    }

    /// The digest of the files of a package that a node has.
    pub(crate) fn disk_digest(&self, node: &str, package: &PackageRef) -> Option<String> {
        self.0.lock().disks.get(&(node.to_owned(), package.clone())).cloned()
    }

    /// Writes a package's files to a node's disk.
    pub fn write_files(&self, node: &str, package: &PackageRef, digest: &str) {
        self.0.lock().disks.insert((node.to_owned(), package.clone()), digest.to_owned());
    }

    /// The digest of the files that a user has put on a node in advance, to register them as the package `package`.
    pub(crate) fn preinstalled_digest(&self, node: &str, package: &PackageId) -> Option<String> {
        self.0.lock().preinstalled.get(&(node.to_owned(), package.clone())).cloned()
    }

    /// Preinstalls files on every live node. If `first_override` is `Some(Some(other))`, the first node gets files with
    /// the digest `other`. If it is `Some(None)`, the first node gets no files.
    pub(crate) fn preinstall(&self, package: &PackageId, digest: &str, first_override: Option<Option<&str>>) {
        let mut state = self.0.lock();
        let nodes: Vec<String> = state.coordinators.keys().cloned().collect();
        for (index, node) in nodes.into_iter().enumerate() {
            let content = if index == 0 { first_override.unwrap_or(Some(digest)) } else { Some(digest) };
            let key = (node, package.clone());
            match content {
                Some(content) => state.preinstalled.insert(key, content.to_owned()),
                None => state.preinstalled.remove(&key),
            };
        }
    }

    /// Deletes a package's files from a node's disk.
    pub(crate) fn delete_files(&self, node: &str, package: &PackageRef) {
        self.0.lock().disks.remove(&(node.to_owned(), package.clone()));
    }

    /// Every package on a node's disk.
    pub fn packages_on(&self, node: &str) -> Vec<PackageRef> {
        let state = self.0.lock();
        state.disks.keys().filter(|(holder, _)| holder == node).map(|(_, package)| package.clone()).collect()
    }

    /// Returns the name and digest for each node that has the files that the operation `op` created.
    pub fn holders(&self, package_id: &PackageId, op: &str) -> Vec<(String, String)> {
        let state = self.0.lock();
        let held =
            state.disks.iter().filter(|((_, package), _)| package.id == *package_id && package.op == op);
        held.map(|((node, _), digest)| (node.clone(), digest.clone())).collect()
    }

    /// Picks two live dispatchers, which are the same one if only one is alive.
    pub(crate) fn two_dispatchers(
        &self,
        rng: &mut WorkloadRng,
    ) -> Option<(DispatcherHandle, DispatcherHandle)> {
        let live: Vec<_> = self.0.lock().dispatchers.values().cloned().collect();
        let first = rng.below(live.len());
        let one = live.get(first)?.clone();
        let other = live.get((first + 1) % live.len())?.clone();
        Some((one, other))
    }

    /// Records whether a package's coordinator, the node that creates it, is paused between its read and its write.
    pub(crate) fn set_paused(&self, package: &PackageId, paused: bool) {
        let packages = &mut self.0.lock().paused;
        if paused {
            packages.insert(package.clone())
        } else {
            packages.remove(package)
        };
    }

    /// Returns a package whose coordinator is paused, so that a removal can race with the pending write.
    pub(crate) fn paused_package(&self) -> Option<PackageId> {
        self.0.lock().paused.first().cloned()
    }

    /// Asks a random live node to create a package. Returns false if there is none.
    pub(crate) fn send_create(&self, rng: &mut WorkloadRng, create: CreateRequest) -> bool {
        let live: Vec<_> = self.0.lock().coordinators.values().cloned().collect();
        rng.pick(&live).is_some_and(|node| node.send(create).is_ok())
    }

    /// Makes a dispatcher reachable until the result is dropped.
    pub(crate) fn open_dispatcher(&self, session: Session) -> Registration {
        let (alive, liveness) = watch::channel(());
        let name = session.me.node.clone();
        self.0.lock().dispatchers.insert(name.clone(), DispatcherHandle { session, liveness });
        Registration { truth: self.clone(), name, _alive: Some(alive) }
    }

    /// Makes a node's coordinator reachable until the result is dropped.
    pub(crate) fn open_coordinator(
        &self,
        name: &str,
        sender: mpsc::UnboundedSender<CreateRequest>,
    ) -> Registration {
        self.0.lock().coordinators.insert(name.to_owned(), sender);
        Registration { truth: self.clone(), name: name.to_owned(), _alive: None }
    }
}

/// Makes its process unreachable when dropped.
pub(crate) struct Registration {
    truth: Truth,
    name: String,
    _alive: Option<watch::Sender<()>>,
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut state = self.truth.0.lock();
        state.dispatchers.remove(&self.name);
        state.coordinators.remove(&self.name);
    }
}

/// Records the start and, when dropped, the exit of a job's main(). `epoch` is the fencing token of the job's owner.
pub(crate) struct MainProcess {
    env: Env,
    event: JobEvent,
    is_created: bool,
}

impl MainProcess {
    pub(crate) fn start(
        env: &Env,
        node: &NodeRef,
        trigger: &str,
        job: &records::JobId,
        attempt: u32,
        epoch: i64,
    ) -> Self {
        let event = JobEvent {
            time: env.clock.now(),
            node: node.node.clone(),
            trigger: trigger.to_owned(),
            job: job.to_string(),
            attempt,
            epoch,
            kind: JobEventKind::Started,
        };
        env.recorder.record_job(event.clone());
        Self { env: env.clone(), event, is_created: false }
    }

    /// Records, once, that main() has reported its job as created.
    pub(crate) fn created(&mut self) {
        if std::mem::replace(&mut self.is_created, true) {
            return;
        }
        let time = self.env.clock.now();
        self.env.recorder.record_job(JobEvent { time, kind: JobEventKind::Created, ..self.event.clone() });
    }
}

impl Drop for MainProcess {
    fn drop(&mut self) {
        let time = self.env.clock.now();
        self.env.recorder.record_job(JobEvent { time, kind: JobEventKind::Ended, ..self.event.clone() });
    }
}
