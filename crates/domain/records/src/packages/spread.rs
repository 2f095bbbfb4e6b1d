//! Decides how many copies a package needs, and which nodes get them.
//!
//! One rule covers everything that a submission brings: a JAR, a script, and each local file (P3).
//!
//! - The package is READY, and the submission can be acknowledged, once it survives as many failed hosts as the store
//!   does ([`needed_copies`]).
//! - It is kept on [`KEPT_COPIES`] hosts, or on more for a larger store. So a submission need not wait for the slowest target.
//! - Its copies are on different hosts and in at least two zones.
//!
//! A package for all nodes is kept on as many hosts, also if fewer were alive when it was created.
//!
//! Each of these applies only as far as the live nodes allow. So a set of holders meets the rule exactly if
//! [`Sites::additions`] finds no node that would improve it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};

use kv_types::Revision;

use crate::keys::NodeDrainKey;
use crate::nodes;
use crate::parsed::mod_revision;
use crate::rank::rank;
use crate::record::{Node, Package, PackageOrigin, Policy};
use crate::rejection::Rejection;
use crate::view::View;

/// The number of nodes that keep what a submission has brought. A deployment outlives many failures of hosts.
pub(crate) const KEPT_COPIES: usize = 4;
/// The number of zones that survives the loss of one.
const NEEDED_ZONES: usize = 2;

/// Returns the number of copies that a submission needs before it is acknowledged, if the store has this many voters.
pub fn needed_copies(voters: usize) -> u32 {
    let tolerated_failures = voters.saturating_sub(1) / 2;
    u32::try_from(tolerated_failures + 1).unwrap_or(u32::MAX).max(2)
}

/// A number of copies.
#[derive(Debug, Clone, Copy)]
pub(super) struct Goal {
    pub(super) copies: usize,
    /// True if hosts and zones count too. That is not so if a user has selected the nodes.
    pub(super) spreads: bool,
}

impl Goal {
    /// Returns the copies with which a package is READY, and not DEGRADED.
    pub(super) fn needed(found: &Package) -> Self {
        match found.policy {
            Policy::Copies(copies) => Self { copies: (copies as usize).max(1), spreads: true },
            policy => Self { copies: required(policy, found.targets.len()), spreads: false },
        }
    }

    /// Returns the copies that are made, and replaced when they are lost, of a package that needs `self`.
    pub(super) fn kept(self, package: &Package) -> Self {
        let is_of_a_submission =
            self.spreads && matches!(package.origin, PackageOrigin::Jar | PackageOrigin::Private);
        if (is_of_a_submission || package.is_for_all_nodes) && self.copies <= KEPT_COPIES {
            Self { copies: KEPT_COPIES, spreads: true }
        } else {
            self
        }
    }
}

/// Returns the number of copies that meets the policy, given the number of live targets.
pub(super) fn required(policy: Policy, targets: usize) -> usize {
    let needed = match policy {
        Policy::All => targets,
        Policy::Majority => targets / 2 + 1,
        Policy::Copies(copies) => targets.min(copies as usize),
    };
    needed.max(1)
}

/// A live node, as a place for copies.
#[derive(Debug)]
struct Site {
    host: String,
    zone: Option<String>,
    /// True if the node is drained, cordoned or stopping.
    is_leaving: bool,
    /// The revision of its drain request. A cordon is none.
    drained_at: Option<Revision>,
    is_full: bool,
}

impl Site {
    fn of(view: &View, name: &str, node: &Node) -> Result<Self, Rejection> {
        let address = node.node_address.as_deref().unwrap_or(name);
        let is_closed = nodes::is_draining(view, name)?;
        let is_drained = is_closed && !nodes::is_cordoned(view, name)?;
        Ok(Self {
            host: address.rsplit_once(':').map_or(address, |(host, _)| host).to_ascii_lowercase(),
            zone: node.labels.get(Node::ZONE_LABEL).cloned(),
            is_leaving: node.stopping || is_closed,
            drained_at: is_drained.then(|| mod_revision(view, &NodeDrainKey { node: name.into() })),
            is_full: node.disk_problem.is_some(),
        })
    }
}

/// The live nodes by name, parsed once for any number of packages.
#[derive(Debug, Default)]
pub struct Sites(BTreeMap<String, Site>);

impl Sites {
    /// Scope: [`crate::Scope::nodes`].
    pub fn of(view: &View) -> Result<Self, Rejection> {
        let mut sites = BTreeMap::new();
        for (id, node) in nodes::live_nodes(view)? {
            sites.insert(id.node.clone(), Site::of(view, &id.node, &node)?);
        }
        Ok(Self(sites))
    }

    pub(super) fn is_alive(&self, node: &str) -> bool {
        self.0.contains_key(node)
    }

    /// Returns the revision at which a live node was drained.
    pub(super) fn drained_at(&self, node: &str) -> Option<Revision> {
        self.0.get(node)?.drained_at
    }

    pub(super) fn is_drained(&self, node: &str) -> bool {
        self.drained_at(node).is_some()
    }

    pub(super) fn are_all_drained(&self) -> bool {
        self.0.values().all(|site| site.drained_at.is_some())
    }

    /// Returns the nodes, best first, that bring `holders` as close to the goal as the cluster allows. They are live, have
    /// disk space, and pass `is_candidate`. Every process computes the same result.
    pub(super) fn additions<'a>(
        &'a self,
        package: &'a Package,
        goal: Goal,
        holders: &[&str],
        is_candidate: impl Fn(&str) -> bool,
    ) -> impl Iterator<Item = &'a str> {
        let mut held = Spread::new(goal);
        holders.iter().for_each(|node| held.add(self.0.get(*node)));
        let mut candidates = Vec::new();
        for (node, site) in &self.0 {
            if held.gain(site) > 0 && !site.is_full && !holders.contains(&node.as_str()) && is_candidate(node)
            {
                candidates.push((node.as_str(), site));
            }
        }
        std::iter::from_fn(move || {
            candidates.retain(|(_, site)| held.gain(site) > 0);
            let best = (0..candidates.len()).min_by_key(|index| {
                let (node, site) = candidates[*index];
                (Reverse(held.gain(site)), site.is_leaving, held.neighbours(site), rank(&package.op, node))
            })?;
            let (node, site) = candidates.swap_remove(best);
            held.add(Some(site));
            Some(node)
        })
    }
}

/// Counts a package's copies by host and by zone.
struct Spread<'a> {
    goal: Goal,
    copies: usize,
    /// The copies on nodes that are down. Each counts as a host and a zone of its own, so that a restart moves no copy.
    unlocated: usize,
    by_host: HashMap<&'a str, usize>,
    by_zone: HashMap<&'a str, usize>,
}

impl<'a> Spread<'a> {
    fn new(goal: Goal) -> Self {
        Self { goal, copies: 0, unlocated: 0, by_host: HashMap::new(), by_zone: HashMap::new() }
    }

    fn add(&mut self, site: Option<&'a Site>) {
        self.copies += 1;
        let Some(site) = site else {
            self.unlocated += 1;
            return;
        };
        *self.by_host.entry(&site.host).or_default() += 1;
        if let Some(zone) = &site.zone {
            *self.by_zone.entry(zone).or_default() += 1;
        }
    }

    /// Returns how many of the goal's parts a copy there would advance: copies, hosts and zones.
    fn gain(&self, site: &Site) -> usize {
        let Goal { copies, spreads } = self.goal;
        let lacks_hosts = spreads && self.by_host.len() + self.unlocated < copies;
        let lacks_zones = spreads && self.by_zone.len() + self.unlocated < NEEDED_ZONES.min(copies);
        let is_new_host = || !self.by_host.contains_key(site.host.as_str());
        let is_new_zone = || site.zone.as_deref().is_some_and(|zone| !self.by_zone.contains_key(zone));
        usize::from(self.copies < copies)
            + usize::from(lacks_hosts && is_new_host())
            + usize::from(lacks_zones && is_new_zone())
    }

    /// Returns the number of copies in the site's zone, and on its host.
    fn neighbours(&self, site: &Site) -> (usize, usize) {
        let in_zone = site.zone.as_deref().and_then(|zone| self.by_zone.get(zone));
        (in_zone.copied().unwrap_or(0), self.by_host.get(site.host.as_str()).copied().unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use kv_client::record::from_bytes;

    use super::*;

    #[test]
    fn only_a_stored_package_that_says_it_is_for_all_nodes_gains_copies() {
        let mut package: Package =
            from_bytes(include_bytes!("../../testdata/package-for-all-nodes.json")).unwrap();
        let kept = |package: &Package| Goal::needed(package).kept(package).copies;
        assert_eq!(kept(&package), KEPT_COPIES);
        package.is_for_all_nodes = false;
        assert_eq!(kept(&package), 1);
    }
}
