//! Joins packages with their copies, uses, pins and the live nodes, for display. DEGRADED and LOST are derived here,
//! and never stored.

use std::collections::{BTreeMap, BTreeSet};

use kv_client::{Stored, TypedKey};
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;

use super::existing;
use super::held::{PackageHolder, Pins};
use super::spread::{Goal, Sites};
use crate::keys::{CopyKey, PackageKey, UseKey, below, versions};
use crate::names::PackageId;
use crate::nodes;
use crate::record::{Copy, NodeRef, Package, PackageState};
use crate::rejection::Rejection;
use crate::view::View;

/// A status name. The alias keeps serde from borrowing it from the input.
pub(super) type Word = &'static str;

/// Every status of a package, a copy or a disk entry.
const WORDS: &str = "CREATING READY DEGRADED LOST REMOVING PURGING WAITING FETCHING PRESENT FAILED DRAINING CORRUPT \
                     UNREGISTERED ABSENT";

/// Parses a status. One that only a later release knows becomes UNKNOWN.
pub(super) fn optional_word<'de, D: Deserializer<'de>>(input: D) -> Result<Option<Word>, D::Error> {
    let text = Option::<String>::deserialize(input)?;
    Ok(text.map(|text| WORDS.split(' ').find(|word| *word == text).unwrap_or("UNKNOWN")))
}

pub(super) fn word<'de, D: Deserializer<'de>>(input: D) -> Result<Word, D::Error> {
    Ok(optional_word(input)?.unwrap_or("UNKNOWN"))
}

/// One package in the cluster, as `/icp` shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PackageStatus {
    /// The package name.
    pub name: String,
    /// The package version.
    pub version: String,
    /// CREATING, READY, DEGRADED, LOST, REMOVING or PURGING.
    #[serde(deserialize_with = "word")]
    #[schema(value_type = String)]
    pub status: Word,
    /// The node that coordinates or coordinated the package's creation.
    pub coordinator: String,
    /// One entry for each node that has a copy or, while the package is CREATING, is a target.
    pub nodes: Vec<CopyStatus>,
    /// The id of the operation that created the package.
    pub op: String,
    /// The BLAKE3 digest of the package's manifest.
    pub digest: Option<String>,
    /// The total size of the files, in bytes.
    pub bytes: u64,
    /// The number of files.
    pub files: u64,
    /// The ids of the active jobs that have pinned the package.
    pub jobs: Vec<String>,
    /// The schedules and deployments that hold the package. While there is one, a safe removal is rejected.
    #[serde(default, rename = "heldBy")]
    pub held_by: Vec<PackageHolder>,
    /// Why the creation failed, or why the package is being removed.
    pub error: Option<String>,
}

/// One node's copy, as `/icp` shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct CopyStatus {
    /// The node's name.
    pub node: String,
    /// FETCHING, PRESENT, FAILED, DRAINING, CORRUPT, or WAITING for a target that has not reported yet.
    #[serde(deserialize_with = "word")]
    #[schema(value_type = String)]
    pub status: Word,
    /// The number of running uses on this node.
    pub usage_count: usize,
    /// The holders of those uses, usually job ids.
    pub holders: Vec<String>,
    /// The number of bytes verified.
    pub bytes: u64,
    /// Why the copy is FAILED or CORRUPT.
    pub error: Option<String>,
    /// Whether the node is still registered as the incarnation that reported this status.
    pub alive: bool,
}

impl PackageStatus {
    /// Returns the live nodes that have an intact copy.
    pub fn holders(&self) -> Vec<String> {
        let present = self.nodes.iter().filter(|copy| copy.alive && copy.status == "PRESENT");
        present.map(|copy| copy.node.clone()).collect()
    }
}

/// Returns the status of one package. Scope: [`crate::Scope::package`].
pub fn package_status(view: &View, package: &PackageId) -> Result<PackageStatus, Rejection> {
    Sites::of(view)?.status(view, package)
}

impl Sites {
    /// Like [`package_status`], for a caller that examines many packages.
    pub fn status(&self, view: &View, package: &PackageId) -> Result<PackageStatus, Rejection> {
        join(view, self, package, &existing(view, package)?)
    }

    /// Like [`Self::status`], and leaves `jobs` and `held_by` empty.
    pub fn status_without_pins(&self, view: &View, package: &PackageId) -> Result<PackageStatus, Rejection> {
        join_copies(view, self, package, &existing(view, package)?)
    }
}

/// Returns the status of every package, sorted by name and version. Scope: [`crate::Scope::packages`].
pub fn packages(view: &View) -> Result<Vec<PackageStatus>, Rejection> {
    let sites = Sites::of(view)?;
    view.all::<PackageKey>()?.iter().map(|(key, found)| join(view, &sites, &key.package, found)).collect()
}

/// Like [`packages`], and leaves `jobs` and `held_by` empty. Scope: [`crate::Scope::packages_without_pins`].
pub fn packages_without_pins(view: &View) -> Result<Vec<PackageStatus>, Rejection> {
    let (sites, all) = (Sites::of(view)?, view.all::<PackageKey>()?);
    all.iter().map(|(key, found)| join_copies(view, &sites, &key.package, found)).collect()
}

/// Returns the status of every version of a name. Scope: [`crate::Scope::packages`].
pub fn versions_status(view: &View, name: &str) -> Result<Vec<PackageStatus>, Rejection> {
    crate::names::check_name(name)?;
    let sites = Sites::of(view)?;
    let found: Vec<PackageStatus> = view
        .under::<PackageKey>(&versions(name))?
        .iter()
        .map(|(key, found)| join(view, &sites, &key.package, found))
        .collect::<Result<_, _>>()?;
    if found.is_empty() {
        return Err(Rejection::not_found(format!("there is no package {name}")));
    }
    Ok(found)
}

fn join(
    view: &View,
    sites: &Sites,
    package: &PackageId,
    found: &Stored<Package>,
) -> Result<PackageStatus, Rejection> {
    let Pins { jobs, held_by } = Pins::of(view, package)?;
    let jobs = jobs.into_iter().map(|(job, _)| job.to_string()).collect();
    Ok(PackageStatus { jobs, held_by, ..join_copies(view, sites, package, found)? })
}

fn join_copies(
    view: &View,
    sites: &Sites,
    package: &PackageId,
    found: &Stored<Package>,
) -> Result<PackageStatus, Rejection> {
    let rows: BTreeMap<String, Stored<Copy>> = view
        .under::<CopyKey>(&below(CopyKey::PREFIX, package))?
        .into_iter()
        .map(|(key, copy)| (key.node, copy))
        .collect();
    let expected = if found.state == PackageState::Creating { found.targets.as_slice() } else { &[] };
    let names: BTreeSet<&String> = rows.keys().chain(expected).collect();
    let copies: Vec<CopyStatus> = names
        .into_iter()
        .map(|node| copy_status(view, package, node, rows.get(node)))
        .collect::<Result<_, _>>()?;
    let present = copies.iter().filter(|copy| copy.alive && copy.status == "PRESENT");
    let holders: Vec<&str> = present.map(|copy| copy.node.as_str()).collect();
    let has_space = |node: &str| !rows.get(node).is_some_and(|row| row.disk_full);
    let lacks_a_possible_copy =
        || sites.additions(found, Goal::needed(found), &holders, has_space).next().is_some();
    let status = match found.state {
        PackageState::Ready if holders.is_empty() => "LOST",
        PackageState::Ready if lacks_a_possible_copy() => "DEGRADED",
        state => state.as_str(),
    };
    Ok(PackageStatus {
        name: package.name.clone(),
        version: package.version.clone(),
        status,
        coordinator: found.coordinator.node.clone(),
        nodes: copies,
        op: found.op.clone(),
        digest: found.manifest.clone(),
        bytes: found.bytes,
        files: found.files,
        jobs: Vec::new(),
        held_by: Vec::new(),
        error: found.error.clone(),
    })
}

pub(super) fn copy_status(
    view: &View,
    package: &PackageId,
    node: &str,
    row: Option<&Stored<Copy>>,
) -> Result<CopyStatus, Rejection> {
    let uses = view.under::<UseKey>(&crate::keys::uses_on(package, node))?;
    let holders: Vec<String> = uses.into_iter().map(|(key, _)| key.holder).collect();
    let alive = match row {
        Some(row) => nodes::is_alive(view, &NodeRef::new(node.into(), row.incarnation))?,
        None => nodes::current(view, node)?.is_some(),
    };
    Ok(CopyStatus {
        node: node.into(),
        status: row.map_or("WAITING", |row| row.state.as_str()),
        usage_count: holders.len(),
        holders,
        bytes: row.map_or(0, |row| row.bytes_done),
        error: row.and_then(|row| row.error.clone()),
        alive,
    })
}
