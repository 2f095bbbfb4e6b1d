//! Counts the intact copies of each package from the records and from what the nodes find on their disks.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::future::join_all;
use records::{
    UnitId, View,
    keys::encode_segment,
    packages::{PackageStatus, packages},
};
use reqwest::Method;
use serde_json::Value;

use crate::{
    cli::Globals,
    exit::Failure,
    rest::{Dispatchers, json},
};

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

/// Returns the copies of every readable package. Scope: [`records::Scope::packages`].
pub async fn inspect(globals: &Globals, view: &View) -> Result<BTreeMap<UnitId, Copies>, Failure> {
    let mut packages = packages(view)?;
    check_disks(globals, &mut packages).await;
    packages.iter().map(|it| Ok((UnitId::new(&it.name, &it.version)?, count(it)))).collect()
}

/// Marks the copies as CORRUPT that are missing or damaged on disk, which the records show only after a delay.
pub async fn check_disks(globals: &Globals, packages: &mut [PackageStatus]) {
    let mut drift = drift(globals, packages).await;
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
async fn drift(globals: &Globals, packages: &[PackageStatus]) -> Drift {
    let copies = packages.iter().flat_map(|package| &package.nodes);
    let nodes: BTreeSet<&String> = copies.filter(|copy| copy.alive).map(|copy| &copy.node).collect();
    let mut drift = Drift::new();
    let Ok(dispatchers) = Dispatchers::find(globals).await else { return drift };
    let ask = async |node: &String| {
        let path = format!("/nodes/{}/icp", encode_segment(node));
        json(dispatchers.simple(Method::GET, &path, DISK_TIMEOUT).await?).await
    };
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    for disk in join_all(nodes.into_iter().map(ask)).await.into_iter().flatten() {
        for row in disk["packages"].as_array().into_iter().flatten() {
            if row["drift"] == true && row["status"] == "PRESENT" {
                drift.insert([&disk["node"], &row["name"], &row["version"]].map(text), text(&row["why"]));
            }
        }
    }
    drift
}
