//! Counts the intact copies of each package from the records and from what the nodes find on their disks.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::future::join_all;
use records::{
    UnitId, View,
    packages::{PackageStatus, packages},
};
use reqwest::Method;
use rest_model::NodePackages;

use crate::{client::Client, client::rest::parse, exit::Failure};

/// How long a node may take to report its disk. After that, its records are used instead.
const DISK_TIMEOUT: Duration = Duration::from_secs(2);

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
    /// Returns the copies of every readable package. Scope: [`records::Scope::packages`].
    pub async fn copies(self, view: &View) -> Result<BTreeMap<UnitId, Copies>, Failure> {
        let mut packages = packages(view)?;
        self.check_disks(&mut packages).await;
        packages.iter().map(|it| Ok((UnitId::new(&it.name, &it.version)?, count(it)))).collect()
    }

    /// Marks the copies as CORRUPT that are missing or damaged on disk, which the records show only after a delay.
    pub(super) async fn check_disks(self, packages: &mut [PackageStatus]) {
        let mut drift = drift(self, packages).await;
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
async fn drift(client: Client<'_>, packages: &[PackageStatus]) -> Drift {
    let copies = packages.iter().flat_map(|package| &package.nodes);
    let nodes: BTreeSet<&String> = copies.filter(|copy| copy.alive).map(|copy| &copy.node).collect();
    let mut drift = Drift::new();
    let Ok(dispatchers) = client.dispatchers().await else { return drift };
    let ask = async |node: &String| {
        parse::<NodePackages>(dispatchers.simple(Method::GET, &super::node_path(node), DISK_TIMEOUT).await?)
            .await
    };
    for disk in join_all(nodes.into_iter().map(ask)).await.into_iter().flatten() {
        for row in disk.packages.into_iter().filter(|row| row.drift && row.status == Some("PRESENT")) {
            drift.insert([disk.node.clone(), row.name, row.version], row.why.unwrap_or_default());
        }
    }
    drift
}
