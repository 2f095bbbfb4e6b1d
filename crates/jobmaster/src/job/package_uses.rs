//! Fetches the packages of a job, and records its use of each, which keeps a safe remove from deleting it (P4).

use std::collections::BTreeSet;

use cluster_member::now_ms;
use records::Scope;
use records::keys::JobOwnerKey;
use records::packages::{BeginUse, begin_use, end_use};
use records::record::{Job, PackageRef};

use crate::job::owner::Owner;
use crate::job::stop_reason::StopReason;
use crate::packages::copy::{EnsureError, Requester, ensure};

/// The uses that one JobMaster may have recorded.
pub(super) struct PackageUses<'a> {
    owner: &'a Owner,
    /// Recorded by themselves, or may have been.
    begun: BTreeSet<PackageRef>,
    /// May have been recorded together with the attempt.
    possible: BTreeSet<PackageRef>,
}

impl<'a> PackageUses<'a> {
    pub fn new(owner: &'a Owner) -> Self {
        Self { owner, begun: BTreeSet::new(), possible: BTreeSet::new() }
    }

    /// Fetches each package of the job, and records its use.
    pub async fn begin(&mut self, job: &Job, attempt: u32) -> Result<(), StopReason> {
        for package in job.packages() {
            if !self.begun.contains(package) {
                self.ensure(package).await?;
                self.begun.insert(package.clone());
                self.begin_use(package, attempt).await?;
            }
        }
        Ok(())
    }

    /// Notes uses that another transaction is about to record.
    pub fn expect(&mut self, packages: Vec<PackageRef>) {
        self.possible.extend(packages);
    }

    pub async fn end(&self) {
        for package in self.begun.union(&self.possible) {
            self.end_use(package).await;
        }
    }

    async fn ensure(&self, package: &PackageRef) -> Result<(), StopReason> {
        match ensure(&self.owner.host, &self.owner.session, package, Requester::Start(&self.owner.id)).await {
            Ok(()) => Ok(()),
            Err(EnsureError::Refused(rejection)) => Err(rejection.into()),
            Err(EnsureError::Failed(reason)) => {
                let node = &self.owner.host.options.name;
                Err(StopReason::Released(format!(
                    "node {node} failed to fetch package {}: {reason}",
                    package.unit
                )))
            }
        }
    }

    async fn begin_use(&self, package: &PackageRef, attempt: u32) -> Result<(), StopReason> {
        let params = BeginUse {
            unit: package.unit.clone(),
            op: package.op.clone(),
            me: self.owner.session.me.clone(),
            lease: self.owner.session.lease,
            holder: self.owner.id.to_string(),
            job: Some(self.owner.id.clone()),
            epoch: Some(self.owner.epoch),
            attempt,
            now_ms: now_ms(),
        };
        let scope = Scope::copy_on(&package.unit, &params.me.node, Some(&self.owner.id))
            .and_key(&JobOwnerKey::new(&self.owner.id));
        Ok(self.owner.host.commit(&self.owner.session, &scope, |view| begin_use(view, &params)).await?)
    }

    /// Deletes the job's use of a package. If that fails, the key expires with the node's lease.
    async fn end_use(&self, package: &PackageRef) {
        let me = &self.owner.session.me;
        let scope = Scope::copy_on(&package.unit, &me.node, Some(&self.owner.id));
        let holder = self.owner.id.as_str();
        let ended = self
            .owner
            .host
            .commit(&self.owner.session, &scope, |view| end_use(view, &package.unit, me, holder));
        if let Err(rejection) = ended.await {
            tracing::debug!(
                package = %package.unit,
                %rejection,
                "failed to end the package use; it expires with the node lease"
            );
        }
    }
}
