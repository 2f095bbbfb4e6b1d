//! Finds the packages whose nodes must be asked to fetch: to replace a lost copy, or to retry from a new source.
//!
//! A node sees only its own copies, so it can notice neither. Only the packages that have changed are examined, and all of
//! them after a change of the nodes.

use std::collections::{BTreeMap, BTreeSet};

use records::keys::{CopyKey, PackageKey};
use records::packages::Sites;
use records::record::CopyState;
use records::{PackageId, Parsed, Rejection, View};
use tokio::time::Instant;

use crate::limits::RECONCILE_EVERY;

/// What has changed since the packages were last examined.
#[derive(Default)]
pub(super) struct Replacements {
    /// The live nodes, if they have not changed since they were parsed.
    sites: Option<Sites>,
    /// When all packages are examined next. The delay merges the changes of many nodes.
    all_due_at: Option<Instant>,
    changed: BTreeSet<PackageId>,
    /// The digests of the packages of which a node has newly reported an intact copy.
    offered: BTreeSet<String>,
    /// The packages that need a write, each with true if it has a new source.
    due: BTreeMap<PackageId, bool>,
}

impl Replacements {
    pub(crate) fn note_nodes(&mut self) {
        self.sites = None;
        self.all_due_at.get_or_insert_with(|| Instant::now() + RECONCILE_EVERY);
    }

    pub(crate) fn note_package(&mut self, package: &PackageId) {
        self.changed.insert(package.clone());
    }

    pub(crate) fn note_copy(
        &mut self,
        key: &CopyKey,
        packages: &Parsed<PackageKey>,
        copies: &Parsed<CopyKey>,
    ) {
        self.note_package(&key.package);
        if copies.get(key).is_some_and(|copy| copy.state == CopyState::Present) {
            self.offered.extend(
                packages.get(&PackageKey::new(&key.package)).and_then(|found| found.manifest.clone()),
            );
        }
    }

    /// Returns the arguments for [`records::packages::assign_copies`]. A package stays due until [`Self::settle`].
    pub(crate) fn due(
        &mut self,
        view: &View,
        packages: &Parsed<PackageKey>,
        copies: &Parsed<CopyKey>,
    ) -> Result<BTreeMap<PackageId, bool>, Rejection> {
        if self.all_due_at.take_if(|at| *at <= Instant::now()).is_some() {
            self.changed.extend(packages.iter().map(|(key, _)| key.package.clone()));
        }
        while let Some(package) = self.changed.pop_first() {
            let Some(found) = packages.get(&PackageKey::new(&package)) else { continue };
            let sites = match &self.sites {
                Some(sites) => sites,
                None => self.sites.insert(Sites::of(view)?),
            };
            if !sites.substitutes(view, &package, found)?.is_empty() {
                self.due.entry(package).or_default();
            }
        }
        let offered = std::mem::take(&mut self.offered);
        if !offered.is_empty() {
            for (key, _) in copies.iter().filter(|(_, copy)| copy.state == CopyState::Failed) {
                let digest =
                    packages.get(&PackageKey::new(&key.package)).and_then(|found| found.manifest.as_ref());
                if digest.is_some_and(|digest| offered.contains(digest)) {
                    self.due.insert(key.package.clone(), true);
                }
            }
        }
        Ok(self.due.clone())
    }

    pub(crate) fn settle(&mut self, package: &PackageId) {
        self.due.remove(package);
    }
}
