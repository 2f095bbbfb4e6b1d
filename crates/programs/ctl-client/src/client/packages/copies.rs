//! Counts the intact copies of each package from the records and from what the nodes find on their disks.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::{StreamExt as _, stream};
use records::{
    PackageId, View,
    packages::{NodePackage, PackageStatus, packages_without_pins},
};
use reqwest::Method;
use rest_types::NodePackages;

use crate::{client::Client, client::rest::parse, exit::Failure};

/// The most nodes that are asked for their disks at once.
const CONCURRENT_NODES: usize = 32;
/// The most nodes that a note names.
const MAX_NAMED: usize = 10;

/// The copies of one package.
pub struct Copies {
    /// CREATING, READY, DEGRADED, LOST, REMOVING or PURGING.
    pub status: &'static str,
    /// Intact copies on live nodes.
    pub intact: usize,
    /// Copies on nodes that are down or have just restarted.
    pub offline: usize,
    /// One line for each copy that is offline, missing or damaged.
    pub problems: Vec<String>,
}

/// The copies that are recorded as PRESENT but are not on disk, by node, package name and version, with the reason.
type Drift = BTreeMap<[String; 3], String>;

impl Client<'_> {
    /// Returns the copies of every readable package. Scope: [`records::Scope::packages_without_pins`].
    pub async fn copies(
        self,
        view: &View,
        timeout: Duration,
    ) -> Result<BTreeMap<PackageId, Copies>, Failure> {
        let mut packages = packages_without_pins(view)?;
        self.check_disks(&mut packages, timeout).await;
        packages.iter().map(|it| Ok((PackageId::new(&it.name, &it.version)?, count(it)))).collect()
    }

    /// Marks the copies as CORRUPT that are missing or damaged on disk, which the records show only after a delay.
    /// The records of a node that does not report its disk within `timeout` are used as they are.
    pub(super) async fn check_disks(self, packages: &mut [PackageStatus], timeout: Duration) {
        let mut drift = drift(self, packages, timeout).await;
        for package in packages {
            let mut has_drifted = false;
            for copy in package.nodes.iter_mut().filter(|copy| copy.status == "PRESENT") {
                if let Some(reason) =
                    drift.remove(&[&copy.node, &package.name, &package.version].map(String::clone))
                {
                    (copy.status, copy.error, has_drifted) = ("CORRUPT", Some(reason), true);
                }
            }
            if has_drifted && matches!(package.status, "READY" | "DEGRADED") {
                package.status = if count(package).intact == 0 { "LOST" } else { "DEGRADED" };
            }
        }
    }
}

fn count(package: &PackageStatus) -> Copies {
    let mut copies = Copies { status: package.status, intact: 0, offline: 0, problems: Vec::new() };
    for copy in &package.nodes {
        let problem = match copy.status {
            "PRESENT" | "DRAINING" if copy.alive => {
                copies.intact += 1;
                continue;
            }
            "PRESENT" | "DRAINING" => {
                copies.offline += 1;
                "down, or has just restarted"
            }
            status => copy.error.as_deref().unwrap_or(status),
        };
        copies.problems.push(format!("node {}: {problem}", copy.node));
    }
    copies
}

/// Asks the live holders through a dispatcher. Without one, nothing is known beyond the records.
async fn drift(client: Client<'_>, packages: &[PackageStatus], timeout: Duration) -> Drift {
    let copies = packages.iter().flat_map(|package| &package.nodes);
    let nodes: BTreeSet<&String> = copies.filter(|copy| copy.alive).map(|copy| &copy.node).collect();
    let mut drift = Drift::new();
    let Ok(dispatchers) = client.dispatchers().await else { return drift };
    let ask = async |node: &String| {
        parse::<NodePackages>(dispatchers.simple(Method::GET, &super::node_path(node), timeout).await?).await
    };
    let mut silent = nodes.clone();
    let mut disks = stream::iter(nodes).map(ask).buffer_unordered(CONCURRENT_NODES);
    while let Some(disk) = disks.next().await {
        let Some(disk) = disk.ok().filter(|disk| disk.disk_error.is_none()) else { continue };
        silent.remove(&disk.node);
        for row in disk.packages {
            if let Some(reason) = damage(&row) {
                drift.insert([disk.node.clone(), row.name, row.version], reason);
            }
        }
    }
    if !silent.is_empty() {
        eprintln!("{}", silence_note(&silent));
    }
    drift
}

fn silence_note(nodes: &BTreeSet<&String>) -> String {
    let named: Vec<&str> = nodes.iter().take(MAX_NAMED).map(|node| node.as_str()).collect();
    let others = nodes.len() - named.len();
    let others = if others == 0 { String::new() } else { format!(" and {others} more") };
    format!("note: could not check the disks of {}{others}; showing what the records say", named.join(", "))
}

/// Returns why a copy that was recorded as PRESENT is not intact.
fn damage(row: &NodePackage) -> Option<String> {
    match row.status? {
        "PRESENT" if row.drift => Some(row.why.clone().unwrap_or_default()),
        // The node has recorded the damage, or begun to repair it, since the records were read.
        status @ ("CORRUPT" | "FETCHING" | "FAILED") => {
            Some(row.error.as_deref().unwrap_or(status).to_owned())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn damage_counts_whether_or_not_the_node_has_recorded_it() {
        for (status, why, error, expected) in [
            ("PRESENT", None, None, None),
            ("DRAINING", None, None, None),
            ("PRESENT", Some("a.jar MISSING"), None, Some("a.jar MISSING")),
            ("CORRUPT", None, Some("a.jar MISSING"), Some("a.jar MISSING")),
            ("FAILED", None, Some("no source"), Some("no source")),
            ("FETCHING", None, None, Some("FETCHING")),
        ] {
            let row = json!({
                "name": "lib", "version": "1.0", "status": status, "error": error, "drift": why.is_some(), "why": why,
                "usageCount": 0, "holders": [], "bytes": 0, "alive": true,
                "disk": { "state": "PRESENT", "bytes": 0, "files": 0 },
            });
            assert_eq!(damage(&serde_json::from_value(row).unwrap()).as_deref(), expected, "{status}");
        }
    }
}
