//! Simulates a node, a process that runs jobs. It stores copies of packages (`package` in the code), and claims and runs the
//! jobs that are placed on it. It reports a violation if it deletes a package that one of its jobs is using.
//!
//! A *create* adds a package. It has a unique operation id (`op`), and one node, its *coordinator*, drives it. The *target*
//! nodes fetch copies. A `View` is a read of the store, and a *plan* is a transaction that is built from a view.
//! `Session::commit` tries a plan once, and `Session::execute` retries it. Their first argument names a counter.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use kv_client::{Stored, TypedKey};
use kv_types::Revision;
use parking_lot::Mutex;
use records::jobs;
use records::keys::{CopyKey, JobOwnerKey, PackageKey, PinKey, below};
use records::packages::{self, CopyReport};
use records::record::{CopyState, Package, PackageOrigin, PackageRef, PackageState, Resources};
use records::{JobId, PackageId, Scope, View};
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};

use super::coordinator::{self, CreateRequest, JAR_BYTES};
use super::job;
use super::kept::{Attempt, KeptAttempts};
use super::process::Session;
use super::register;
use super::truth::Truth;
use crate::workload::env::{Env, WorkloadRng};

const PACKAGE_INTERVAL: Duration = Duration::from_millis(200);
const CLAIM_INTERVAL: Duration = Duration::from_millis(120);

/// One *incarnation* of a node: its life from one registration until it crashes or loses its lease.
#[derive(Clone)]
pub(crate) struct Node {
    pub session: Session,
    pub truth: Truth, // The simulated world outside the store, such as the nodes' disks.
    pub env: Env,
    /// The *kept* attempts: job executions that survive the loss of the lease (`on-lost-store: keep`).
    pub kept: KeptAttempts,
    memory: Arc<Mutex<NodeMemory>>,
}

/// The node's in-memory state, which a crash loses.
#[derive(Default)]
struct NodeMemory {
    owned: BTreeMap<JobId, OwnedJob>,
    /// The operation ids of the package creates that a task of this node is driving.
    coordinating: BTreeSet<String>,
    purged: BTreeSet<PackageRef>, // Packages that were removed by force.
}

enum JobTask {
    Claimed(JobId, Revision), // The revision is the claim's epoch (fencing token).
    Reattach(Box<Attempt>),   // An attempt that an earlier incarnation kept.
}

struct OwnedJob {
    packages: Vec<PackageRef>,
    killed: bool,
}

impl Node {
    pub(crate) fn new(session: Session, truth: Truth, env: Env, kept: KeptAttempts) -> Self {
        Self { session, truth, env, kept, memory: Arc::default() }
    }

    pub(crate) async fn work(self) {
        // Derive the random streams from the node's name and incarnation.
        let mix = |hash: u64, byte: u8| hash.wrapping_mul(131).wrapping_add(u64::from(byte));
        let stream_id = self.session.me.node.bytes().fold(self.session.me.incarnation as u64, mix);
        let mut rng = self.env.rng_for(stream_id);
        let [package_rng, claim_rng, job_rng, create_rng] =
            std::array::from_fn(|_| self.env.rng_for(rng.bits() as u64));
        let (job_sender, job_receiver) = mpsc::unbounded_channel();
        let (create_sender, create_receiver) = mpsc::unbounded_channel();
        self.adopt_kept_attempts(&mut rng, &job_sender);
        let _registration = self.truth.open_coordinator(&self.session.me.node, create_sender);
        tokio::join!(
            Box::pin(self.reconcile_packages(package_rng)),
            Box::pin(self.claim_jobs(claim_rng, job_sender)),
            Box::pin(self.run_jobs(job_rng, job_receiver)),
            Box::pin(self.coordinate_creates(create_rng, create_receiver)),
        );
    }

    /// True if the package's files are on this node, or are missing only because of a forced removal.
    pub(crate) fn has_package(&self, package: &PackageRef) -> bool {
        self.truth.disk_digest(&self.session.me.node, package).is_some()
            || self.memory.lock().purged.contains(package)
    }

    /// True if the job must be killed because its package was removed by force.
    pub(crate) fn is_killed(&self, job: &JobId) -> bool {
        self.memory.lock().owned.get(job).is_some_and(|owned| owned.killed)
    }

    async fn coordinate_creates(&self, mut rng: WorkloadRng, mut requests: UnboundedReceiver<CreateRequest>) {
        let mut in_flight: FuturesUnordered<BoxFuture<'_, ()>> = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                Some(request) = requests.recv() => {
                    let task_rng = self.env.rng_for(rng.bits() as u64);
                    in_flight.push(Box::pin(async move {
                        let op = request.op.clone();
                        self.memory.lock().coordinating.insert(op.clone());
                        coordinator::create(&self.session, &self.truth, task_rng, request).await;
                        self.memory.lock().coordinating.remove(&op);
                    }));
                }
                Some(()) = in_flight.next() => {}
                else => return,
            }
        }
    }

    /// Takes ownership of the kept attempts before any loop starts, so that their packages are not deleted. Sometimes
    /// drops them instead, to simulate a crash while the node had no lease.
    fn adopt_kept_attempts(&self, rng: &mut WorkloadRng, job_sender: &UnboundedSender<JobTask>) {
        let attempts = self.kept.take();
        if !attempts.is_empty() && self.env.is_fault_phase() && rng.one_in(3) {
            self.env.counters.count("process died without a lease");
            return;
        }
        let mut memory = self.memory.lock();
        for attempt in attempts {
            let owned = OwnedJob { packages: attempt.packages.clone(), killed: false };
            memory.owned.insert(attempt.job.clone(), owned);
            let _ = job_sender.send(JobTask::Reattach(Box::new(attempt)));
        }
    }

    async fn run_jobs(&self, mut rng: WorkloadRng, mut job_receiver: UnboundedReceiver<JobTask>) {
        let mut in_flight: FuturesUnordered<BoxFuture<'_, JobId>> = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                Some(task) = job_receiver.recv() => {
                    let task_rng = self.env.rng_for(rng.bits() as u64);
                    in_flight.push(Box::pin(async move {
                        match task {
                            JobTask::Claimed(job, epoch) => {
                                job::run_claimed(self, task_rng, job.clone(), epoch).await;
                                job
                            }
                            JobTask::Reattach(attempt) => {
                                let job = attempt.job.clone();
                                job::reattach(self, task_rng, *attempt).await;
                                job
                            }
                        }
                    }));
                }
                Some(job) = in_flight.next() => drop(self.memory.lock().owned.remove(&job)),
                else => return,
            }
        }
    }

    /// Claims one job at a time. Also picks up claims that committed although their response was lost.
    async fn claim_jobs(&self, mut rng: WorkloadRng, job_sender: UnboundedSender<JobTask>) {
        let me = &self.session.me;
        loop {
            tokio::time::sleep(rng.between(CLAIM_INTERVAL / 2, CLAIM_INTERVAL * 2)).await;
            let view = self.session.load(Scope::jobs()).await;
            for (key, owner) in view.all::<JobOwnerKey>().unwrap_or_default() {
                if owner.node == me.node && owner.incarnation == me.incarnation {
                    self.enqueue_job(&view, key.job, owner.create_revision, &job_sender);
                } else if owner.node == me.node && jobs::is_kept(&owner) {
                    self.release_if_abandoned(key.job, owner.create_revision).await;
                }
            }
            let mut claimable = jobs::ownerless(&view).unwrap_or_default();
            claimable.retain(|(_, job)| jobs::is_claimable(job, me));
            let Some((job, _)) = rng.pick(&claimable) else { continue };
            let scope = Scope::claim(job, &me.node);
            let owners = view.all::<JobOwnerKey>().unwrap_or_default();
            let own = owners.iter().filter(|(_, owner)| owner.node == me.node);
            let taken = own.fold(Resources::default(), |sum, (_, owner)| sum.plus(owner.demand()));
            let claim = |view: &View| jobs::claim(view, job, me, self.session.lease, taken);
            let claimed = self.session.execute("job claimed", &scope, claim);
            if let Ok(epoch) = claimed.await {
                self.enqueue_job(&view, job.clone(), epoch, &job_sender);
            }
        }
    }

    /// Releases a job that an earlier incarnation kept, unless this incarnation has reattached to it.
    async fn release_if_abandoned(&self, job: JobId, epoch: Revision) {
        if self.memory.lock().owned.contains_key(&job) {
            return;
        }
        let scope = Scope::default().and_job(&job);
        let release = |view: &View| {
            jobs::release_job(view, jobs::Release::new(&job, epoch, "nothing of it is left", 0))
        };
        // A rejection means that the epoch has ended.
        let _ = self.session.execute("kept job given back", &scope, release).await;
    }

    fn enqueue_job(&self, view: &View, job: JobId, epoch: Revision, sender: &UnboundedSender<JobTask>) {
        let record = jobs::job(view, &job).ok().flatten();
        let packages = record.map(|record| record.job.packages().cloned().collect()).unwrap_or_default();
        let mut memory = self.memory.lock();
        if !memory.owned.contains_key(&job) {
            memory.owned.insert(job.clone(), OwnedJob { packages, killed: false });
            let _ = sender.send(JobTask::Claimed(job, epoch));
        }
    }

    /// Fetches the packages that target this node, and drops those that are being removed.
    async fn reconcile_packages(&self, mut rng: WorkloadRng) {
        loop {
            tokio::time::sleep(rng.between(PACKAGE_INTERVAL / 2, PACKAGE_INTERVAL * 3 / 2)).await;
            let view = self.session.load(Scope::packages()).await;
            for (key, package) in view.all::<PackageKey>().unwrap_or_default() {
                match package.state {
                    // A *register* is a create from files that are already on the targets.
                    PackageState::Creating if package.origin == PackageOrigin::Register => {
                        register::run_target(&self.session, &self.truth, &view, &key.package, &package).await;
                    }
                    PackageState::Creating | PackageState::Ready => {
                        self.ensure_copy(&view, &mut rng, &key.package, &package).await;
                        self.take_over(&view, &mut rng, &key.package, &package).await;
                    }
                    PackageState::Removing | PackageState::Purging => {
                        self.drop_copy(&view, &mut rng, &key.package, &package).await;
                    }
                }
            }
            self.roll_back_stranded(&view).await;
            self.delete_unused_files().await;
        }
    }

    fn copy_report(&self, package: &PackageId, op: &str) -> CopyReport {
        CopyReport { package: package.clone(), op: op.to_owned(), me: self.session.me.clone(), for_job: None }
    }

    async fn ensure_copy(
        &self,
        view: &View,
        rng: &mut WorkloadRng,
        package_id: &PackageId,
        record: &Stored<Package>,
    ) {
        let me = &self.session.me;
        let is_target = record.targets.contains(&me.node);
        let is_present = view.get(&CopyKey::new(package_id, &me.node)).ok().flatten().is_some_and(|copy| {
            copy.op == record.op && copy.state == CopyState::Present && copy.incarnation == me.incarnation
        });
        if !is_target || is_present || record.manifest.is_none() || record.uploading {
            return;
        }
        let package = PackageRef::new(package_id.clone(), record.op.clone());
        let report = self.copy_report(package_id, &record.op);
        if self.truth.disk_digest(&me.node, &package).is_none() {
            let fetching = packages::fetching(view, &report, 0); // 0 bytes so far.
            if self.session.commit("copy fetching", view, fetching).await.is_none() {
                return;
            }
            tokio::time::sleep(rng.between(job::FETCH_TIME.0, job::FETCH_TIME.1)).await;
            let holders = self.truth.holders(package_id, &record.op); // The nodes that can serve the files.
            let fails = rng.one_in(8);
            let Some((_, digest)) = rng.pick(&holders).filter(|_| !fails) else {
                let plan = |view: &View| packages::failed(view, &report, "no source");
                // A rejection means that the package is being removed, or that this incarnation has ended.
                let _ = self.session.execute("copy failed", &Scope::package(package_id), plan).await;
                return;
            };
            self.truth.write_files(&me.node, &package, digest);
        }
        let scope = Scope::package(package_id);
        let plan = |view: &View| packages::present(view, &report, JAR_BYTES);
        // A rejection means that the package is being removed, or that this incarnation has ended.
        let _ = self.session.execute("copy present", &scope, plan).await;
    }

    /// Takes over a create whose coordinator has died. Skips one in four polls, so that others can act first.
    async fn take_over(
        &self,
        view: &View,
        rng: &mut WorkloadRng,
        package_id: &PackageId,
        record: &Stored<Package>,
    ) {
        let package = PackageRef::new(package_id.clone(), record.op.clone());
        if record.state != PackageState::Creating || record.coordinator == self.session.me || rng.one_in(4) {
            return;
        }
        // If no live node has a copy, the client sometimes repeats its request here and sends the files again.
        let content = record.manifest.as_deref().and_then(|digest| digest.strip_prefix("digest-"));
        let is_stalled = packages::stalled(view, package_id).is_ok_and(|record| record.is_some());
        let resent = content.filter(|_| is_stalled && rng.one_in(4)).map(coordinator::manifest);
        let (counter, plan) = match resent {
            Some(_) => ("create resumed", packages::resume(view, package_id, &record.op, &self.session.me)),
            None => {
                ("create taken over", packages::take_over(view, package_id, &record.op, &self.session.me))
            }
        };
        let Some(epoch) = self.session.commit(counter, view, plan).await else { return };
        self.memory.lock().coordinating.insert(record.op.clone());
        if let Some((digest, manifest)) = resent {
            self.truth.write_files(&self.session.me.node, &package, &digest);
            let scope = Scope::package(package_id).and_manifest(&digest);
            let plan =
                |view: &View| packages::announce(view, package_id, &record.op, epoch, &digest, &manifest);
            // A rejection means that the create was removed or taken over, which the next step finds out.
            let _ = self.session.execute("package announced", &scope, plan).await;
        }
        coordinator::drive_create(&self.session, &self.truth, rng, &package, epoch).await;
        self.memory.lock().coordinating.remove(&record.op);
    }

    async fn drop_copy(
        &self,
        view: &View,
        rng: &mut WorkloadRng,
        package_id: &PackageId,
        record: &Stored<Package>,
    ) {
        let package = PackageRef::new(package_id.clone(), record.op.clone());
        let forced = record.state == PackageState::Purging;
        let job_count = self.jobs_using(&package, forced);
        let report = self.copy_report(package_id, &record.op);
        if job_count > 0 && forced {
            return; // `jobs_using` has marked the jobs to be killed. Wait until they have ended.
        }
        // A *draining* copy waits for its jobs to end. Sometimes report that state for an unused copy too.
        if job_count > 0 || rng.one_in(3) {
            let plan = packages::draining(view, &report, job_count as u64);
            self.session.commit("copy draining", view, plan).await;
            return;
        }
        // A *pin* marks a package that a job needs. Keep pinned files, and record the copy for that job.
        let pins = view.under::<PinKey>(&below(PinKey::PREFIX, package_id)).unwrap_or_default();
        let copy = view.get(&CopyKey::new(package_id, &self.session.me.node)).ok().flatten();
        let is_on_disk = self.truth.disk_digest(&self.session.me.node, &package).is_some();
        if let Some((pin, _)) = pins.first().filter(|_| is_on_disk && copy.is_none() && !forced) {
            let keep = CopyReport { for_job: Some(pin.job.clone()), ..report };
            self.session.commit("copy kept", view, packages::present(view, &keep, JAR_BYTES)).await;
            return;
        }
        let plan = packages::dropped(view, &report);
        if self.session.commit("copy dropped", view, plan).await.is_some() {
            if self.jobs_using(&package, false) > 0 && !forced {
                self.truth.report(format!("{package:?} deleted under a job on {}", self.session.me.node));
            }
            self.truth.delete_files(&self.session.me.node, &package);
        }
    }

    /// Counts this node's jobs that use the package. With `kill`, also marks them to be killed.
    fn jobs_using(&self, package: &PackageRef, kill: bool) -> usize {
        let mut memory = self.memory.lock();
        if kill {
            memory.purged.insert(package.clone());
        }
        let jobs = memory.owned.values_mut().filter(|owned| owned.packages.contains(package));
        jobs.map(|owned| owned.killed |= kill).count()
    }

    /// Rolls back the creates that this incarnation coordinates but no task is driving.
    async fn roll_back_stranded(&self, view: &View) {
        let coordinating = self.memory.lock().coordinating.clone();
        for (key, package) in view.all::<PackageKey>().unwrap_or_default() {
            if !packages::is_stranded(&package, &self.session.me, |op| coordinating.contains(op)) {
                continue;
            }
            let plan = packages::abort(view, &key.package, &package.op, package.epoch, "nobody carries it");
            self.session.commit("stranded create undone", view, plan).await;
        }
    }

    /// Deletes the unused files of packages that no longer exist. It lists the disk before it reads the store. A create
    /// writes its record before any file, so a listed package that is missing from the view has been removed.
    async fn delete_unused_files(&self) {
        let coordinating = self.memory.lock().coordinating.clone();
        let on_disk = self.truth.packages_on(&self.session.me.node);
        let view = self.session.load(Scope::packages()).await;
        for package in on_disk {
            let record = view.get(&PackageKey::new(&package.id)).ok().flatten();
            let is_current = record.is_some_and(|package_record| package_record.op == package.op);
            if !is_current && !coordinating.contains(&package.op) && self.jobs_using(&package, false) == 0 {
                self.truth.delete_files(&self.session.me.node, &package);
            }
        }
    }
}
