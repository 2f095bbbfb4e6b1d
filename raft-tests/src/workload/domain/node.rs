//! Simulates a node: it keeps copies of packages, claims and runs the jobs placed on it, and coordinates creates.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use meta_client::{Stored, TypedKey};
use meta_types::Revision;
use parking_lot::Mutex;
use records::jobs;
use records::keys::{CopyKey, JobOwnerKey, PinKey, UnitKey, below};
use records::packages::{self, CopyReport};
use records::record::{CopyState, PackageRef, Unit, UnitOrigin, UnitState};
use records::{JobId, Scope, UnitId, View};
use tokio::sync::mpsc;

use super::coordinator::{self, Create};
use super::job;
use super::kept::{Kept, Running};
use super::process::Session;
use super::register;
use super::truth::Truth;
use crate::workload::env::{Env, WorkloadRng};

const PACKAGE_INTERVAL: Duration = Duration::from_millis(200);
const CLAIM_INTERVAL: Duration = Duration::from_millis(120);

/// One incarnation of a node.
#[derive(Clone)]
pub struct Node {
    pub session: Session,
    pub truth: Truth,
    pub env: Env,
    /// The attempts that survive from one incarnation to the next.
    pub kept: Kept,
    local: Arc<Mutex<Local>>,
}

/// The node's in-memory state, which a crash loses.
#[derive(Default)]
struct Local {
    owned: BTreeMap<JobId, Owned>,
    coordinating: BTreeSet<String>,
    purged: BTreeSet<PackageRef>,
}

/// A job for the node to run.
enum ToOwn {
    /// A newly claimed job, with the epoch of the claim.
    Claimed(JobId, Revision),
    /// An attempt that an earlier incarnation kept.
    Kept(Box<Running>),
}

struct Owned {
    packages: Vec<PackageRef>,
    killed: bool,
}

impl Node {
    /// A node that has just registered.
    pub fn new(session: Session, truth: Truth, env: Env, kept: Kept) -> Self {
        Self { session, truth, env, kept, local: Arc::default() }
    }

    /// Runs the node's loops until the future is dropped.
    pub async fn work(self) {
        let boot = self.session.me.node.bytes().fold(self.session.me.incarnation as u64, |mixed, byte| {
            mixed.wrapping_mul(131).wrapping_add(u64::from(byte))
        });
        let mut chance = self.env.chance(boot);
        let [package_rng, claim_rng, job_rng, create_rng] =
            std::array::from_fn(|_| self.env.chance(chance.bits() as u64));
        let (owning, to_own) = mpsc::unbounded_channel();
        let (create_sender, to_create) = mpsc::unbounded_channel();
        self.take_kept(&mut chance, &owning);
        let _open = self.truth.open_coordinator(&self.session.me.node, create_sender);
        tokio::join!(
            Box::pin(self.reconcile_packages(package_rng)),
            Box::pin(self.claim(claim_rng, owning)),
            Box::pin(self.own(job_rng, to_own)),
            Box::pin(self.coordinate_creates(create_rng, to_create)),
        );
    }

    /// True if the package's files are on this node, or are missing only because of a forced removal.
    pub fn may_run_on(&self, package: &PackageRef) -> bool {
        self.truth.on_disk(&self.session.me.node, package).is_some()
            || self.local.lock().purged.contains(package)
    }

    /// True if the job must be killed because its package was removed by force.
    pub fn is_killed(&self, job: &JobId) -> bool {
        self.local.lock().owned.get(job).is_some_and(|owned| owned.killed)
    }

    async fn coordinate_creates(
        &self,
        mut chance: WorkloadRng,
        mut requests: mpsc::UnboundedReceiver<Create>,
    ) {
        let mut in_flight: FuturesUnordered<BoxFuture<'_, ()>> = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                Some(request) = requests.recv() => {
                    let task_rng = self.env.chance(chance.bits() as u64);
                    in_flight.push(Box::pin(async move {
                        let op = request.op.clone();
                        self.local.lock().coordinating.insert(op.clone());
                        coordinator::create(&self.session, &self.truth, task_rng, request).await;
                        self.local.lock().coordinating.remove(&op);
                    }));
                }
                Some(()) = in_flight.next() => {}
                else => return,
            }
        }
    }

    /// Takes ownership of the kept attempts before any loop starts, so that their packages are not deleted. Sometimes
    /// drops them instead, to simulate a crash while the node had no lease.
    fn take_kept(&self, chance: &mut WorkloadRng, owning: &mpsc::UnboundedSender<ToOwn>) {
        let left = self.kept.take();
        if !left.is_empty() && self.env.is_fault_phase() && chance.one_in(3) {
            self.env.tally.count("process died without a lease");
            return;
        }
        let mut local = self.local.lock();
        for running in left {
            let owned = Owned { packages: running.packages.clone(), killed: false };
            local.owned.insert(running.job.clone(), owned);
            // The receiver lives as long as this node.
            let _ = owning.send(ToOwn::Kept(Box::new(running)));
        }
    }

    async fn own(&self, mut chance: WorkloadRng, mut claimed: mpsc::UnboundedReceiver<ToOwn>) {
        let mut in_flight: FuturesUnordered<BoxFuture<'_, JobId>> = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                Some(to_own) = claimed.recv() => {
                    let task_rng = self.env.chance(chance.bits() as u64);
                    in_flight.push(Box::pin(async move {
                        match to_own {
                            ToOwn::Claimed(job, epoch) => {
                                job::own(self, task_rng, job.clone(), epoch).await;
                                job
                            }
                            ToOwn::Kept(running) => {
                                let job = running.job.clone();
                                job::reattach(self, task_rng, *running).await;
                                job
                            }
                        }
                    }));
                }
                Some(job) = in_flight.next() => drop(self.local.lock().owned.remove(&job)),
                else => return,
            }
        }
    }

    /// Claims one job at a time. Also picks up claims that committed although their response was lost.
    async fn claim(&self, mut chance: WorkloadRng, owning: mpsc::UnboundedSender<ToOwn>) {
        let me = &self.session.me;
        loop {
            tokio::time::sleep(chance.between(CLAIM_INTERVAL / 2, CLAIM_INTERVAL * 2)).await;
            let view = self.session.load(Scope::jobs()).await;
            for (key, owner) in view.all::<JobOwnerKey>().unwrap_or_default() {
                if owner.node == me.node && owner.incarnation == me.incarnation {
                    self.take(&view, key.job, owner.create_revision, &owning);
                } else if owner.node == me.node && jobs::is_kept(&owner) {
                    self.release_if_abandoned(key.job, owner.create_revision).await;
                }
            }
            let claimable = jobs::claimable(&view, me).unwrap_or_default();
            let Some((job, _)) = chance.pick(&claimable) else { continue };
            let scope = Scope::claim_on(job, &me.node);
            let (lease, used) = (self.session.lease, jobs::taken(&view, me).unwrap_or_default());
            let claim = |view: &View| jobs::claim_within(view, job, me, lease, used);
            let claimed = self.session.execute("job claimed", &scope, claim);
            if let Ok(epoch) = claimed.await {
                self.take(&view, job.clone(), epoch, &owning);
            }
        }
    }

    /// Releases a job that an earlier incarnation kept, unless this incarnation has reattached to it.
    async fn release_if_abandoned(&self, job: JobId, epoch: Revision) {
        if self.local.lock().owned.contains_key(&job) {
            return;
        }
        let scope = Scope::default().and_job(&job);
        let release = |view: &View| {
            jobs::release_job(view, jobs::Release::new(&job, epoch, "nothing of it is left", 0))
        };
        // A rejection means that the epoch has ended.
        let _ = self.session.execute("kept job given back", &scope, release).await;
    }

    fn take(&self, view: &View, job: JobId, epoch: Revision, owning: &mpsc::UnboundedSender<ToOwn>) {
        let found = jobs::job(view, &job).ok().flatten();
        let packages = found.map(|found| found.job.packages().cloned().collect()).unwrap_or_default();
        let mut local = self.local.lock();
        if !local.owned.contains_key(&job) {
            local.owned.insert(job.clone(), Owned { packages, killed: false });
            // The receiver lives as long as this node.
            let _ = owning.send(ToOwn::Claimed(job, epoch));
        }
    }

    /// Fetches the packages that target this node, and drops those that are being removed.
    async fn reconcile_packages(&self, mut chance: WorkloadRng) {
        loop {
            tokio::time::sleep(chance.between(PACKAGE_INTERVAL / 2, PACKAGE_INTERVAL * 3 / 2)).await;
            let view = self.session.load(Scope::packages()).await;
            for (key, unit) in view.all::<UnitKey>().unwrap_or_default() {
                match unit.state {
                    UnitState::Creating if unit.origin == UnitOrigin::Register => {
                        register::target_step(&self.session, &self.truth, &view, &key.unit, &unit).await;
                    }
                    UnitState::Creating | UnitState::Ready => {
                        self.ensure_copy(&view, &mut chance, &key.unit, &unit).await;
                        self.take_over(&view, &mut chance, &key.unit, &unit).await;
                    }
                    UnitState::Removing | UnitState::Purging => {
                        self.drop_copy(&view, &mut chance, &key.unit, &unit).await;
                    }
                }
            }
            self.roll_back_stranded(&view).await;
            self.sweep_disk().await;
        }
    }

    fn report(&self, unit: &UnitId, op: &str) -> CopyReport {
        CopyReport { unit: unit.clone(), op: op.to_owned(), me: self.session.me.clone(), for_job: None }
    }

    async fn ensure_copy(&self, view: &View, chance: &mut WorkloadRng, unit: &UnitId, found: &Stored<Unit>) {
        let me = &self.session.me;
        let is_target = found.targets.contains(&me.node);
        let is_there = view.get(&CopyKey::new(unit, &me.node)).ok().flatten().is_some_and(|row| {
            row.op == found.op && row.state == CopyState::Present && row.incarnation == me.incarnation
        });
        if !is_target || is_there || found.manifest.is_none() || found.uploading {
            return;
        }
        let package = PackageRef { unit: unit.clone(), op: found.op.clone() };
        let report = self.report(unit, &found.op);
        if self.truth.on_disk(&me.node, &package).is_none() {
            let fetching = packages::fetching(view, &report, 0);
            if self.session.commit("copy fetching", view, fetching).await.is_none() {
                return;
            }
            tokio::time::sleep(chance.between(job::FETCH.0, job::FETCH.1)).await;
            let holders = self.truth.holders(unit, &found.op);
            let fails = chance.one_in(8);
            let Some((_, digest)) = chance.pick(&holders).filter(|_| !fails) else {
                let plan = |view: &View| packages::failed(view, &report, "no source");
                // A rejection means that the package is being removed, or that this incarnation has ended.
                let _ = self.session.execute("copy failed", &Scope::package(unit), plan).await;
                return;
            };
            self.truth.publish(&me.node, &package, digest);
        }
        let scope = Scope::package(unit);
        // A rejection means that the package is being removed, or that this incarnation has ended.
        let _ =
            self.session.execute("copy present", &scope, |view| packages::present(view, &report, 3)).await;
    }

    /// Takes over a create whose coordinator has died.
    async fn take_over(&self, view: &View, chance: &mut WorkloadRng, unit: &UnitId, found: &Stored<Unit>) {
        let package = PackageRef { unit: unit.clone(), op: found.op.clone() };
        if found.state != UnitState::Creating || found.coordinator == self.session.me || chance.one_in(4) {
            return;
        }
        // Sometimes the client repeats its request here, and sends the files again.
        let content = found.manifest.as_deref().and_then(|digest| digest.strip_prefix("digest-"));
        let is_stalled = packages::stalled(view, unit).is_ok_and(|found| found.is_some());
        let resent = content.filter(|_| is_stalled && chance.one_in(4)).map(coordinator::manifest);
        let (what, plan) = match resent {
            Some(_) => ("create resumed", packages::resume(view, unit, &found.op, &self.session.me)),
            None => ("create taken over", packages::take_over(view, unit, &found.op, &self.session.me)),
        };
        let Some(epoch) = self.session.commit(what, view, plan).await else { return };
        self.local.lock().coordinating.insert(found.op.clone());
        if let Some((digest, manifest)) = resent {
            self.truth.publish(&self.session.me.node, &package, &digest);
            let scope = Scope::package(unit).and_manifest(&digest);
            let plan = |view: &View| packages::announce(view, unit, &found.op, epoch, &digest, &manifest);
            // A rejection means that the create was removed or taken over, which the next step finds out.
            let _ = self.session.execute("package announced", &scope, plan).await;
        }
        coordinator::drive_create(&self.session, &self.truth, chance, &package, epoch).await;
        self.local.lock().coordinating.remove(&found.op);
    }

    async fn drop_copy(&self, view: &View, chance: &mut WorkloadRng, unit: &UnitId, found: &Stored<Unit>) {
        let package = PackageRef { unit: unit.clone(), op: found.op.clone() };
        let forced = found.state == UnitState::Purging;
        let running = self.running_on(&package, forced);
        let report = self.report(unit, &found.op);
        if running > 0 && forced {
            return;
        }
        if running > 0 || chance.one_in(3) {
            let plan = packages::draining(view, &report, running as u64);
            self.session.commit("copy draining", view, plan).await;
            return;
        }
        let pins = view.under::<PinKey>(&below(PinKey::PREFIX, unit)).unwrap_or_default();
        let row = view.get(&CopyKey::new(unit, &self.session.me.node)).ok().flatten();
        let here = self.truth.on_disk(&self.session.me.node, &package).is_some();
        if let Some((pin, _)) = pins.first().filter(|_| here && row.is_none() && !forced) {
            let keep = CopyReport { for_job: Some(pin.job.clone()), ..report };
            self.session.commit("copy kept", view, packages::present(view, &keep, 3)).await;
            return;
        }
        let plan = packages::dropped(view, &report);
        if self.session.commit("copy dropped", view, plan).await.is_some() {
            if self.running_on(&package, false) > 0 && !forced {
                self.truth.report(format!("{package:?} deleted under a job on {}", self.session.me.node));
            }
            self.truth.delete(&self.session.me.node, &package);
        }
    }

    /// Counts this node's jobs that use the package. With `kill`, also marks them to be killed.
    fn running_on(&self, package: &PackageRef, kill: bool) -> usize {
        let mut local = self.local.lock();
        if kill {
            local.purged.insert(package.clone());
        }
        let users = local.owned.values_mut().filter(|owned| owned.packages.contains(package));
        users.map(|owned| owned.killed |= kill).count()
    }

    /// Rolls back the creates that this incarnation coordinates but no task is driving.
    async fn roll_back_stranded(&self, view: &View) {
        let coordinating = self.local.lock().coordinating.clone();
        let stranded = packages::stranded(view, &self.session.me, |op| coordinating.contains(op));
        for (unit, op, epoch) in stranded.unwrap_or_default() {
            let plan = packages::abort(view, &unit, &op, epoch, "nobody carries it");
            self.session.commit("stranded create undone", view, plan).await;
        }
    }

    /// Deletes the unused files of finished operations. The disk is listed before the store is read: files are written
    /// only after their reservation, so an operation that is missing from the view has ended.
    async fn sweep_disk(&self) {
        let coordinating = self.local.lock().coordinating.clone();
        let on_disk = self.truth.disk_of(&self.session.me.node);
        let view = self.session.load(Scope::packages()).await;
        for package in on_disk {
            let found = view.get(&UnitKey::new(&package.unit)).ok().flatten();
            let is_current = found.is_some_and(|unit| unit.op == package.op);
            if !is_current && !coordinating.contains(&package.op) && self.running_on(&package, false) == 0 {
                self.truth.delete(&self.session.me.node, &package);
            }
        }
    }
}
