//! Selects the packages that concern this node, and reads their records and this node's copies.
//!
//! As with jobs, events only name the packages to read, and the records decide. A package is held while this node is its
//! target or coordinator, has a record of a copy, or has a job that needs it. All of them are read periodically, so a missed
//! notice only delays a removal (P4).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use client_runtime::reread::{Pages, reread};
use coordinator::Reread;
use kv_client::{Kv, KvError, TypedKey};
use kv_types::limits::MAX_TXN_OPS;
use kv_types::{Event, KeyRange, KeyValue};
use records::keys::{CopyKey, JobKey, PackageKey};
use records::packages::{notice_key, noticed_package, shared_notice_key};
use records::record::{Package, PackageRef};
use records::{Changes, JobId, PackageId, Rejection, View};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::cached::Cached;
use crate::config::limits::{IDLE_RECHECK_EVERY, REQUESTED_PACKAGE_KEPT};

/// The number of packages whose two keys fit into one transaction.
const PACKAGES_PER_READ: usize = MAX_TXN_OPS / 2;

/// The packages in a node's watch cache.
pub(super) struct OwnPackages {
    node: String,
    held: BTreeSet<PackageId>,
    /// Packages to read, which may or may not concern this node.
    stale: BTreeSet<PackageId>,
    jobs: Changes<JobKey>,
    /// The packages of each of this node's jobs.
    needed: BTreeMap<JobId, Vec<PackageRef>>,
    /// Until when each package is held that a task has asked for.
    requested: BTreeMap<PackageId, Instant>,
    waiting: Vec<oneshot::Sender<()>>,
    recheck_at: Instant,
}

impl OwnPackages {
    pub(crate) fn new(node: &str) -> Self {
        Self {
            node: node.to_owned(),
            held: BTreeSet::new(),
            stale: BTreeSet::new(),
            jobs: Changes::default(),
            needed: BTreeMap::new(),
            requested: BTreeMap::new(),
            waiting: Vec::new(),
            recheck_at: Instant::now(),
        }
    }

    pub(crate) fn is_urgent(&self) -> bool {
        !self.stale.is_empty()
    }

    /// Returns when all packages are read next.
    pub(crate) fn recheck_at(&self) -> Instant {
        self.recheck_at
    }

    /// Returns the keys to watch: this node's notices, and those for all nodes.
    pub(crate) fn watched(&self) -> [KeyRange; 2] {
        [KeyRange::one(notice_key(&self.node).encode()), KeyRange::one(shared_notice_key().encode())]
    }

    /// Fills a new `cached`, which has the jobs already, with this node's packages. It reads every package once.
    pub(crate) async fn load(&mut self, kv: &dyn Kv, cached: &mut Cached) -> Result<(), KvError> {
        self.mark_all_stale();
        let mut pages = Pages::keys(PackageKey::PREFIX, PACKAGES_PER_READ);
        while let Some(page) = pages.next(kv).await? {
            self.stale.extend(page.iter().filter_map(|kv| package_of(kv)));
            self.refresh(kv, cached).await?;
        }
        Ok(())
    }

    /// Marks the package that a notice names as stale.
    pub(crate) fn note(&mut self, event: &Event) {
        self.stale.extend(noticed_package(&event.kv));
    }

    pub(crate) fn request(&mut self, (package, done): Reread) {
        self.requested.insert(package.clone(), Instant::now() + REQUESTED_PACKAGE_KEPT);
        self.stale.insert(package);
        self.waiting.push(done);
    }

    /// Ends the wait of those who have made requests. Call it after a view with the result has been published.
    pub(crate) fn respond(&mut self) {
        for done in self.waiting.drain(..) {
            let _ = done.send(());
        }
    }

    pub(crate) fn mark_all_stale(&mut self) {
        let now = Instant::now();
        self.stale.extend(self.held.iter().cloned());
        self.requested.retain(|_, until| now < *until);
        self.recheck_at = now + IDLE_RECHECK_EVERY;
    }

    /// Reads the stale packages, and drops those that no longer concern this node.
    pub(crate) async fn refresh(&mut self, kv: &dyn Kv, cached: &mut Cached) -> Result<(), KvError> {
        self.note_jobs(&cached.view());
        while !self.stale.is_empty() {
            let packages: Vec<PackageId> = self.stale.iter().take(PACKAGES_PER_READ).cloned().collect();
            let keys: Vec<Bytes> = packages.iter().flat_map(|package| self.keys_of(package)).collect();
            let known = keys.iter().map(|key| (key.clone(), cached.mod_revision(key))).collect();
            let changed = reread(kv, known).await?;
            keys.iter().for_each(|key| cached.track(key));
            cached.apply(changed);
            let view = cached.view();
            for package in packages {
                self.stale.remove(&package);
                // An unreadable record is held until it is repaired, because it may name this node.
                if self.is_own(&view, &package).unwrap_or(true) {
                    self.held.insert(package);
                } else {
                    self.held.remove(&package);
                    self.keys_of(&package).iter().for_each(|key| cached.untrack(key));
                }
            }
        }
        Ok(())
    }

    /// A JobMaster takes a package that differs from its job's for one that was removed, so that must be read after the job.
    fn note_jobs(&mut self, view: &View) {
        for (JobKey { job }, record) in self.jobs.since(view) {
            match record {
                Ok(Some(record)) => {
                    let packages: Vec<PackageRef> = record.packages().cloned().collect();
                    let is_cached = |package: &PackageRef| matches!(view.get(&PackageKey::new(&package.id)), Ok(Some(found)) if found.op == package.op);
                    self.stale.extend(packages.iter().filter(|it| !is_cached(it)).map(|it| it.id.clone()));
                    self.needed.insert(job, packages);
                }
                Ok(None) => drop(self.needed.remove(&job)),
                // The JobMaster of a job whose record is damaged keeps running.
                Err(_) => {}
            }
        }
    }

    fn is_own(&self, view: &View, package_id: &PackageId) -> Result<bool, Rejection> {
        Ok(view.created_at(&CopyKey::new(package_id, &self.node))?.is_some()
            || self.requested.contains_key(package_id)
            || self.needed.values().flatten().any(|package| package.id == *package_id)
            || view.get(&PackageKey::new(package_id))?.is_some_and(|found| self.is_named_in(&found)))
    }

    fn is_named_in(&self, package: &Package) -> bool {
        package.coordinator.node == self.node || package.targets.contains(&self.node)
    }

    fn keys_of(&self, package: &PackageId) -> [Bytes; 2] {
        [PackageKey::new(package).encode(), CopyKey::new(package, &self.node).encode()].map(Bytes::from)
    }
}

fn package_of(kv: &KeyValue) -> Option<PackageId> {
    Some(PackageKey::decode(std::str::from_utf8(&kv.key).ok()?)?.package)
}
