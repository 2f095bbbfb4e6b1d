//! Compares the records of a node's packages with what the node finds on its disk.

use std::collections::{BTreeMap, BTreeSet};

use kv_client::{Stored, TypedKey as _};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::drains;
use super::status::{CopyStatus, Word, copy_status, optional_word, word};
use crate::keys::{CopyKey, PackageKey, encode_segment};
use crate::names::PackageId;
use crate::record::{Copy, CopyState, Package, PackageState};
use crate::rejection::Rejection;
use crate::view::View;

/// One entry that a node finds in its package directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// The package name, taken from the path.
    pub name: String,
    /// The package version, taken from the path. Empty for a file at the top level.
    pub version: String,
    /// The package that the node published there, or `None` if the node did not create the entry.
    pub published: Option<Published>,
}

/// A package that the node itself published.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Published {
    /// The id of the operation that published it.
    pub op: String,
    /// Digest of the manifest it was published with.
    pub digest: String,
    /// The total size of the files.
    pub bytes: u64,
    /// Number of files.
    pub files: u64,
}

/// One package on one node, as `/nodes/{node}/icp` shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodePackage {
    /// The package name.
    pub name: String,
    /// The package version.
    pub version: String,
    /// The package's recorded state in the cluster. Null if the cluster has no such package.
    pub package: Option<PackageState>,
    /// The recorded state of the node's copy: FETCHING, PRESENT, FAILED, DRAINING or CORRUPT. Null if there is no
    /// record.
    #[serde(deserialize_with = "optional_word")]
    #[schema(value_type = Option<String>)]
    pub status: Option<Word>,
    /// The operation id in the copy's record.
    pub op: Option<String>,
    /// The number of running uses on this node.
    pub usage_count: usize,
    /// The holders of those uses, usually job ids.
    pub holders: Vec<String>,
    /// The number of bytes verified, according to the copy's record.
    pub bytes: u64,
    /// The last error in the copy's record.
    pub error: Option<String>,
    /// Whether the node is still registered as the incarnation that wrote the record. Without a record, whether the
    /// node is registered.
    pub alive: bool,
    /// What the node found on its disk.
    pub disk: OnDisk,
    /// True if the record and the disk disagree.
    pub drift: bool,
    /// How the record and the disk disagree.
    pub why: Option<String>,
}

/// A package as a node finds it on its disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OnDisk {
    /// PRESENT, UNREGISTERED (a directory that the node did not create), ABSENT, or UNKNOWN if the node does not
    /// respond.
    #[serde(deserialize_with = "word")]
    #[schema(value_type = String)]
    pub state: Word,
    /// The id of the operation that published the copy.
    pub op: Option<String>,
    /// The digest of the copy's manifest.
    pub digest: Option<String>,
    /// The total size of the files, in bytes.
    pub bytes: u64,
    /// The number of files.
    pub files: u64,
}

/// What the records expect of a copy.
struct Expected<'a> {
    package: Option<&'a Stored<Package>>,
    row: Option<&'a Stored<Copy>>,
}

/// Returns every package that has a copy record for the node or is on its disk, sorted by name and version. `disk` is
/// the node's listing, or `None` if the node did not respond. Scope: [`crate::Scope::packages`].
pub fn node_packages(view: &View, node: &str, disk: Option<&[Found]>) -> Result<Vec<NodePackage>, Rejection> {
    // Only this node's keys are parsed, because `icp list` makes this call for every node.
    let suffix = format!("/{}", encode_segment(node));
    let own =
        view.snapshot().scan(CopyKey::PREFIX.as_bytes()).filter(|kv| kv.key.ends_with(suffix.as_bytes()));
    let mut rows: BTreeMap<PackageId, Stored<Copy>> = BTreeMap::new();
    for key in own.filter_map(|kv| CopyKey::decode(std::str::from_utf8(&kv.key).ok()?)) {
        rows.extend(view.readable(&key)?.map(|row| (key.package, row)));
    }
    let on_disk: BTreeMap<(&str, &str), &Found> =
        disk.unwrap_or_default().iter().map(|it| ((it.name.as_str(), it.version.as_str()), it)).collect();
    let recorded = rows.keys().map(|package| (package.name.as_str(), package.version.as_str()));
    let names: BTreeSet<(&str, &str)> = recorded.chain(on_disk.keys().copied()).collect();
    let mut packages = Vec::new();
    for (name, version) in names {
        let found = disk.map(|_| on_disk.get(&(name, version)).copied());
        packages.push(match PackageId::new(name, version) {
            Ok(package) => join(view, node, &package, rows.get(&package), found)?,
            // This is not a valid package id, so it has no records.
            Err(_) => invalid_package(name, version),
        });
    }
    Ok(packages)
}

fn join(
    view: &View,
    node: &str,
    id: &PackageId,
    row: Option<&Stored<Copy>>,
    found: Option<Option<&Found>>,
) -> Result<NodePackage, Rejection> {
    let package = view.readable(&PackageKey::new(id))?;
    let expected = Expected { package: package.as_ref(), row };
    let why = found.and_then(|found| expected.differs_from(found));
    let CopyStatus { status, usage_count, holders, bytes, error, alive, .. } =
        copy_status(view, id, node, row)?;
    Ok(NodePackage {
        name: id.name.clone(),
        version: id.version.clone(),
        package: package.as_ref().map(|package| package.state),
        status: row.map(|_| status),
        op: row.map(|row| row.op.clone()),
        usage_count,
        holders,
        bytes,
        error,
        alive,
        disk: OnDisk::of(found),
        drift: why.is_some(),
        why,
    })
}

fn invalid_package(name: &str, version: &str) -> NodePackage {
    NodePackage {
        name: name.into(),
        version: version.into(),
        package: None,
        status: None,
        op: None,
        usage_count: 0,
        holders: Vec::new(),
        bytes: 0,
        error: None,
        alive: true,
        disk: OnDisk { state: "UNREGISTERED", op: None, digest: None, bytes: 0, files: 0 },
        drift: false,
        why: None,
    }
}

impl OnDisk {
    fn of(found: Option<Option<&Found>>) -> Self {
        let bare = |state| Self { state, op: None, digest: None, bytes: 0, files: 0 };
        match found {
            None => bare("UNKNOWN"),
            Some(None) => bare("ABSENT"),
            Some(Some(Found { published: None, .. })) => bare("UNREGISTERED"),
            Some(Some(Found { published: Some(it), .. })) => Self {
                state: "PRESENT",
                op: Some(it.op.clone()),
                digest: Some(it.digest.clone()),
                bytes: it.bytes,
                files: it.files,
            },
        }
    }
}

impl Expected<'_> {
    /// Describes how the record and the disk disagree, or returns `None`. A directory that the node did not create and
    /// that has no record is not a disagreement.
    fn differs_from(&self, found: Option<&Found>) -> Option<String> {
        let published = found.and_then(|found| found.published.as_ref());
        let Some(row) = self.row else {
            let published = published?;
            return Some(match self.package.filter(|package| package.op == published.op) {
                Some(_) => "the copy is on disk, but has no record".to_owned(),
                None => format!("the copy on disk is from operation {}, which has no record", published.op),
            });
        };
        // A CORRUPT copy may be either damaged or missing.
        let should_be_there = drains(row.state);
        match published {
            None if !should_be_there => None,
            None if found.is_some() => {
                Some("its path holds a directory that the node did not publish".into())
            }
            None => Some(format!("the record says {}, but the copy is not on disk", row.state.as_str())),
            Some(published) if published.op != row.op => {
                Some(format!("the record has operation {}, but the disk has {}", row.op, published.op))
            }
            Some(_) if matches!(row.state, CopyState::Fetching | CopyState::Failed) => {
                Some(format!("the record says {}, but the copy is on disk", row.state.as_str()))
            }
            Some(published) => {
                let digest = self.package.filter(|package| package.op == published.op)?.manifest.as_ref()?;
                (*digest != published.digest).then(|| {
                    format!("the record has manifest {digest}, but the disk has {}", published.digest)
                })
            }
        }
    }
}
