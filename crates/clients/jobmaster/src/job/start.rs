//! Records the start of an attempt in the store.
//!
//! If this node already has the job's packages, that takes one transaction and no read. Its plan is based on the claim's
//! view and the watch cache. If either is outdated, nothing is written, and the packages are fetched and used one by one.

use std::collections::BTreeSet;

use records::jobs::{start_attempt, start_with_uses};
use records::keys::{JobKey, JobOwnerKey};
use records::record::{Job, PackageRef};
use records::{Plan, Rejection, Scope, View, try_commit_on_guess};
use tokio::time::sleep;

use crate::config::limits::{RENEWAL_POLL, SUCCESSOR_PAUSE};
use crate::job::outcome::{Outcome, Stage};
use crate::job::owner::Owner;
use crate::job::package_uses::PackageUses;
use crate::job::stop_reason::{StopReason, until_stop_reason};

/// Takes a job from its claim to a counted attempt.
pub(super) struct Starter<'a> {
    owner: &'a Owner,
    pub uses: PackageUses<'a>,
    /// The job's records after this node's last write, on which the next write is planned without a read.
    known: Option<View>,
}

impl<'a> Starter<'a> {
    /// `claimed` is the view that the claim left.
    pub(crate) fn new(owner: &'a Owner, claimed: Option<View>) -> Self {
        Self { owner, uses: PackageUses::new(owner), known: claimed }
    }

    /// Returns the job's records, unless they have probably changed since the start.
    pub(crate) fn known(&self) -> Option<&View> {
        self.known.as_ref()
    }

    pub(crate) fn forget_records(&mut self) {
        self.known = None;
    }

    /// Returns the job's record as the claim left it. The claim required that the record was unchanged, so this is as
    /// current as a read at the epoch.
    pub(crate) fn claimed_job(&self) -> Option<Job> {
        let claimed = self.known.as_ref()?;
        let epoch = claimed.created_at(&JobOwnerKey::new(&self.owner.id)).ok()?;
        if epoch != Some(self.owner.epoch) {
            return None;
        }
        Some(claimed.get(&JobKey::new(&self.owner.id)).ok()??.value)
    }

    /// Fetches the job's packages and records the attempt, unless the job must stop first. Returns the attempt's number.
    #[expect(
        clippy::result_large_err,
        reason = "the caller returns the outcome as it is, once for each attempt"
    )]
    pub(crate) async fn prepare(&mut self, job: &Job) -> Result<u32, Outcome> {
        let owner = self.owner;
        let prepared = async {
            if self.uses.mark_damaged(job).await? {
                self.forget_records();
            }
            if let Some(number) = self.quick_start(job).await {
                return Ok(number);
            }
            self.uses.begin(job, job.attempt + 1).await?;
            until_may_start(owner, job).await;
            count_attempt(owner, job, |view| {
                start_attempt(view, &owner.id, owner.epoch, owner.node.clock.now())
            })
            .await
        };
        tokio::select! {
            halt = until_stop_reason(owner, job, false) => Err(Outcome::new(halt, Stage::NotStarted)),
            prepared = prepared => prepared.map_err(|halt| Outcome::new(halt, Stage::CannotStart)),
        }
    }

    /// Records the package uses and the attempt, and returns the attempt's number. After `None`, the transaction may
    /// still have committed; the planners of the separate steps recognize that.
    async fn quick_start(&mut self, job: &Job) -> Option<u32> {
        let claimed = self.known.take()?;
        // A successor must pause first, and its packages are checked as late as possible.
        if !job.ended_cleanly() {
            return None;
        }
        let packages = Vec::from_iter(job.packages().cloned().collect::<BTreeSet<_>>());
        let scope = Scope::start_with_uses(&self.owner.id, &packages, &self.owner.session.me.node);
        // Taken before the disk is checked, so that the preconditions detect any repair in between.
        let guess = View::guess(&scope, &[&claimed, &self.owner.node.views.borrow()]);
        for package in &packages {
            if !self.is_intact(package).await {
                return None;
            }
        }
        until_may_start(self.owner, job).await;
        self.uses.expect(packages);
        let planner = |view: &View| {
            start_with_uses(
                view,
                &self.owner.id,
                self.owner.epoch,
                self.owner.session.lease,
                self.owner.node.clock.now(),
            )
        };
        let (done, after) = try_commit_on_guess(&*self.owner.node.kv, &guess, planner).await.ok()??;
        self.known = Some(after);
        Some(done.result)
    }

    /// True if the package is on disk and passes the quick check. It locks as [`coordinator::ensure`] does.
    async fn is_intact(&self, package: &PackageRef) -> bool {
        let waiting = self.owner.node.packages.usage_counts.wait(&package.op);
        let lock = self.owner.node.packages.copy_locks.of(&package.op).lock_owned().await;
        let PackageRef { id, op, .. } = package.clone();
        let is_intact = self.owner.node.packages.on_disk(move |store| {
            let (name, version) = (&id.name, &id.version);
            matches!(store.installed(name, version), Ok(Some(found)) if found.op == op)
                && matches!(store.quick_verify(name, version), Ok(Some(report)) if report.damage().next().is_none())
        });
        let is_intact = is_intact.await;
        // Drop this before the lock: see `UsageCounts::wait`.
        drop(waiting);
        drop(lock);
        is_intact
    }
}

/// Records a new attempt with `planner`, and returns its number.
pub(super) async fn count_attempt(
    owner: &Owner,
    job: &Job,
    planner: impl Fn(&View) -> Result<Plan<u32>, Rejection> + Send + Sync,
) -> Result<u32, StopReason> {
    let packages: Vec<PackageRef> = job.packages().cloned().collect();
    let scope = Scope::start(&owner.id, &packages, &owner.session.me.node);
    owner.commit(&scope, planner).await
}

/// Waits until no earlier attempt can still be running, and this node's lease allows a start.
pub(super) async fn until_may_start(owner: &Owner, job: &Job) {
    if !job.ended_cleanly() {
        // The previous owner kills its attempt by its own clock. If that runs slow, the attempt outlives the lease a little.
        sleep(SUCCESSOR_PAUSE).await;
    }
    // A guard acts shortly before its deadline. From then until the next renewal, it would kill a new attempt at once.
    while job_guard::due_before(owner.node.pipes.deadline()).left().is_zero() {
        sleep(RENEWAL_POLL).await;
    }
}
