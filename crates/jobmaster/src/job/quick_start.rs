//! Starts an attempt with one transaction and no read, if this node already has the job's packages.
//!
//! The plan is based on the claim's view and the watch cache. If either is outdated, nothing is written, and the
//! JobMaster fetches and uses the packages one by one.

use std::collections::BTreeSet;

use cluster_member::now_ms;
use records::jobs::start_with_uses;
use records::keys::{JobKey, JobOwnerKey};
use records::record::{Job, PackageRef};
use records::{Scope, View, commit_guess};

use crate::job::master::{JobMaster, JobProgress};

impl JobMaster {
    /// Returns the job's record as the claim left it. The claim required that the record was unchanged, so this is as
    /// current as a read at the epoch.
    pub(crate) fn claimed_job(&self, claimed: &View) -> Option<Job> {
        let epoch = claimed.created_at(&JobOwnerKey::new(&self.id)).ok()?;
        let job = claimed.get(&JobKey::new(&self.id)).ok()?.filter(|_| epoch == Some(self.epoch))?;
        tracing::Span::current().record("trigger", job.trigger.as_str());
        Some(job.value)
    }

    /// Records the package uses and the attempt, and returns the attempt's number. After `None`, the transaction may
    /// still have committed; the planners of the separate steps recognize that.
    pub(crate) async fn quick_start(&self, job: &Job, progress: &mut JobProgress) -> Option<u32> {
        // A successor must pause first, and its packages are checked as late as possible.
        let claimed = progress.known.take().filter(|_| job.ended_cleanly())?;
        let packages = Vec::from_iter(job.packages().cloned().collect::<BTreeSet<_>>());
        let scope = Scope::start_with_uses(&self.id, &packages, &self.session.me.node);
        // Taken before the disk is checked, so that the preconditions detect any repair in between.
        let guess = View::guess(&scope, &[&claimed, &self.host.views.borrow()]);
        for package in &packages {
            if !self.is_intact(package).await {
                return None;
            }
        }
        self.until_may_start(job).await;
        progress.maybe_in_use = packages;
        let planner = |view: &View| start_with_uses(view, &self.id, self.epoch, self.session.lease, now_ms());
        let (done, after) = commit_guess(&*self.host.kv, &guess, planner).await.ok()??;
        progress.known = Some(after);
        Some(done.answer)
    }

    /// True if the package is on disk and passes the quick check. It locks as [`crate::packages::copy::ensure`] does.
    async fn is_intact(&self, package: &PackageRef) -> bool {
        let waiting = self.host.gates.wait(&package.op);
        let lock = self.host.turns.of(&package.op).lock_owned().await;
        let PackageRef { unit, op } = package.clone();
        let is_intact = self.host.on_disk(move |store| {
            let (name, version) = (&unit.name, &unit.version);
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
