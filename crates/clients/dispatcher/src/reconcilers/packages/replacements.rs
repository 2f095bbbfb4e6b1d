//! Finds the packages whose nodes must be asked to fetch: to replace a lost copy, or to retry from a new source.
//!
//! A node sees only its own copies, so it can notice neither. Only the packages that have changed are examined, and all of
//! them after a change of the nodes.

use std::collections::{BTreeMap, BTreeSet};

use records::keys::{CopyKey, UnitKey};
use records::packages::Sites;
use records::record::CopyState;
use records::{Parsed, Rejection, UnitId, View};
use tokio::time::Instant;

use crate::limits::RECONCILE_EVERY;

/// What has changed since the packages were last examined.
#[derive(Default)]
pub(super) struct Replacements {
    /// The live nodes, if they have not changed since they were parsed.
    sites: Option<Sites>,
    /// When all packages are examined next. The delay merges the changes of many nodes.
    all_due_at: Option<Instant>,
    changed: BTreeSet<UnitId>,
    /// The digests of the packages of which a node has newly reported an intact copy.
    offered: BTreeSet<String>,
    /// The packages that need a write, each with true if it has a new source.
    due: BTreeMap<UnitId, bool>,
}

impl Replacements {
    pub(crate) fn note_nodes(&mut self) {
        self.sites = None;
        self.all_due_at.get_or_insert_with(|| Instant::now() + RECONCILE_EVERY);
    }

    pub(crate) fn note_package(&mut self, unit: &UnitId) {
        self.changed.insert(unit.clone());
    }

    pub(crate) fn note_copy(&mut self, key: &CopyKey, units: &Parsed<UnitKey>, copies: &Parsed<CopyKey>) {
        self.note_package(&key.unit);
        if copies.get(key).is_some_and(|copy| copy.state == CopyState::Present) {
            self.offered.extend(units.get(&UnitKey::new(&key.unit)).and_then(|found| found.manifest.clone()));
        }
    }

    /// Returns the arguments for [`records::packages::assign_copies`]. A package stays due until [`Self::settle`].
    pub(crate) fn due(
        &mut self,
        view: &View,
        units: &Parsed<UnitKey>,
        copies: &Parsed<CopyKey>,
    ) -> Result<BTreeMap<UnitId, bool>, Rejection> {
        if self.all_due_at.take_if(|at| *at <= Instant::now()).is_some() {
            self.changed.extend(units.iter().map(|(key, _)| key.unit.clone()));
        }
        while let Some(unit) = self.changed.pop_first() {
            let Some(found) = units.get(&UnitKey::new(&unit)) else { continue };
            let sites = match &self.sites {
                Some(sites) => sites,
                None => self.sites.insert(Sites::of(view)?),
            };
            if !sites.substitutes(view, &unit, found)?.is_empty() {
                self.due.entry(unit).or_default();
            }
        }
        let offered = std::mem::take(&mut self.offered);
        if !offered.is_empty() {
            for (key, _) in copies.iter().filter(|(_, copy)| copy.state == CopyState::Failed) {
                let digest = units.get(&UnitKey::new(&key.unit)).and_then(|found| found.manifest.as_ref());
                if digest.is_some_and(|digest| offered.contains(digest)) {
                    self.due.insert(key.unit.clone(), true);
                }
            }
        }
        Ok(self.due.clone())
    }

    pub(crate) fn settle(&mut self, unit: &UnitId) {
        self.due.remove(unit);
    }
}
