//! Fetches the packages of a job, and records its use of each, which keeps a safe remove from deleting it (P4).

use std::collections::BTreeSet;

use client_runtime::now_ms;
use coordinator::{EnsureError, Requester, ensure};
use coordinator::{describe_damage, mark_corrupt};
use package_files::FileState;
use records::keys::JobOwnerKey;
use records::packages::{BeginUse, begin_use, end_use, is_content_named};
use records::record::{Job, PackageRef};
use records::{Class, Scope};

use crate::job::owner::Owner;
use crate::job::stop_reason::StopReason;

/// The size up to which a job's local file is hashed before each attempt. A larger one would delay every start by seconds.
const MAX_HASHED_FILE_BYTES: u64 = 64 << 20;

/// The uses that one JobMaster may have recorded.
pub(super) struct PackageUses<'a> {
    owner: &'a Owner,
    /// Recorded by themselves, or may have been.
    begun: BTreeSet<PackageRef>,
    /// May have been recorded together with the attempt.
    possible: BTreeSet<PackageRef>,
}

impl<'a> PackageUses<'a> {
    pub(crate) fn new(owner: &'a Owner) -> Self {
        Self { owner, begun: BTreeSet::new(), possible: BTreeSet::new() }
    }

    /// Hashes this node's copies of the job's JAR and local files, and marks the damaged ones for repair. Returns true if there
    /// was one. The quick check misses damage that leaves a file's size and date, and a shared JAR may be months old.
    pub(crate) async fn mark_damaged(&self, job: &Job) -> Result<bool, StopReason> {
        let mut is_damaged = false;
        for package in job.packages() {
            let max_bytes = if job.spec.jar_package() == Some(package) {
                u64::MAX
            } else if is_content_named(&package.id) {
                MAX_HASHED_FILE_BYTES
            } else {
                continue;
            };
            if let Some(damage) = self.hash(package, max_bytes).await {
                tracing::warn!(package = %package.id, damage, "the local copy of a job's package is damaged");
                match mark_corrupt(&self.owner.node.packages, &self.owner.session, package, &damage).await {
                    Ok(_) => is_damaged = true,
                    // The package is being removed, and gets no repair. Another node may have an intact copy.
                    Err(rejection) if rejection.class == Class::PackageNotReady => {
                        let (node, package_id) = (&self.owner.node.options.name, &package.id);
                        return Err(StopReason::Released(format!(
                            "package {package_id} is damaged on node {node}: {damage}"
                        )));
                    }
                    Err(rejection) => return Err(rejection.into()),
                }
            }
        }
        Ok(is_damaged)
    }

    /// Describes the files with wrong bytes. Every other problem of a copy is left to [`ensure`].
    async fn hash(&self, package: &PackageRef, max_bytes: u64) -> Option<String> {
        // This job does not use the copy yet, so it must not delay another job's repair.
        let _waiting = self.owner.node.packages.usage_counts.wait(&package.op);
        let PackageRef { id: package_id, op, .. } = package.clone();
        let hashed = self.owner.node.packages.on_disk(move |store| {
            let manifest = store.installed(&package_id.name, &package_id.version).ok()??.manifest;
            if manifest.total_bytes() > max_bytes {
                return None;
            }
            let mut report =
                store.verify_against(&package_id.name, &package_id.version, &op, &manifest).ok()??;
            report.files.retain(|_, state| *state == FileState::Corrupt);
            describe_damage(&report)
        });
        hashed.await
    }

    /// Fetches each package of the job, and records its use.
    pub(crate) async fn begin(&mut self, job: &Job, attempt: u32) -> Result<(), StopReason> {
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
    pub(crate) fn expect(&mut self, packages: Vec<PackageRef>) {
        self.possible.extend(packages);
    }

    pub(crate) async fn end(&self) {
        for package in self.begun.union(&self.possible) {
            self.end_use(package).await;
        }
    }

    async fn ensure(&self, package: &PackageRef) -> Result<(), StopReason> {
        match ensure(
            &self.owner.node.packages,
            &self.owner.session,
            package,
            Requester::Start(&self.owner.id),
        )
        .await
        {
            Ok(()) => Ok(()),
            Err(EnsureError::Rejected(rejection)) => Err(rejection.into()),
            Err(EnsureError::Failed(reason)) => {
                let node = &self.owner.node.options.name;
                Err(StopReason::Released(format!(
                    "node {node} failed to fetch package {}: {reason}",
                    package.id
                )))
            }
        }
    }

    async fn begin_use(&self, package: &PackageRef, attempt: u32) -> Result<(), StopReason> {
        let params = BeginUse {
            package: package.id.clone(),
            op: package.op.clone(),
            me: self.owner.session.me.clone(),
            lease: self.owner.session.lease,
            holder: self.owner.id.to_string(),
            job: Some(self.owner.id.clone()),
            epoch: Some(self.owner.epoch),
            attempt,
            now_ms: now_ms(),
        };
        let scope = Scope::copy_on(&package.id, &params.me.node, Some(&self.owner.id))
            .and_key(&JobOwnerKey::new(&self.owner.id));
        Ok(self.owner.session.commit(&*self.owner.node.kv, &scope, |view| begin_use(view, &params)).await?)
    }

    /// Deletes the job's use of a package. If that fails, the key expires with the node's lease.
    async fn end_use(&self, package: &PackageRef) {
        let me = &self.owner.session.me;
        let scope = Scope::copy_on(&package.id, &me.node, Some(&self.owner.id));
        let holder = self.owner.id.as_str();
        let ended = self
            .owner
            .session
            .commit(&*self.owner.node.kv, &scope, |view| end_use(view, &package.id, me, holder));
        if let Err(rejection) = ended.await {
            tracing::debug!(
                package = %package.id,
                %rejection,
                "failed to end the package use; it expires with the node lease"
            );
        }
    }
}
