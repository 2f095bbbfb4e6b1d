//! Defines `/icp/unit/<name>/<version>`: the cluster-wide record of a package.

use kv_client::{Extra, Record};
use serde::{Deserialize, Serialize};

use crate::record::NodeRef;
use crate::record::owned::{Ownership, impl_owned};
use crate::stored::is_default;

/// The state of a package in the cluster. Once it is PURGING, the package never becomes READY again.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, utoipa::ToSchema,
)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
#[schema(as = UnitState)]
pub enum PackageState {
    /// The name and version are reserved, and nodes are fetching and verifying the files.
    Creating,
    /// Jobs may start on the package.
    Ready,
    /// No new run may use the package. It is deleted when its jobs have ended.
    Removing,
    /// Nodes delete their copies without waiting for jobs.
    Purging,
}

impl PackageState {
    /// Returns the name used in responses.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Creating => "CREATING",
            Self::Ready => "READY",
            Self::Removing => "REMOVING",
            Self::Purging => "PURGING",
        }
    }
}

/// How a package was created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PackageOrigin {
    /// Uploaded with `metactl icp create`.
    Icp,
    /// Created with `metactl icp register` from files that were already on the nodes. A rollback leaves them in place.
    Register,
    /// Uploaded through `/jars/upload`.
    Jar,
    /// A JAR or a local file that was sent with a run. It is removed after its job has ended.
    Private,
}

/// How many of the targets must hold the package before it is READY.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Policy {
    /// Every live target.
    #[default]
    All,
    /// More than half of the targets.
    Majority,
    /// This number of nodes, on different hosts and in two zones, as far as the live nodes allow.
    Copies(u32),
}

/// A package in the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Package {
    /// The id of the operation that created the package: 32 hex digits. The same name and version with another
    /// operation id is a different package.
    pub op: String,
    /// The stored state. DEGRADED and LOST are derived, and never stored.
    pub state: PackageState,
    /// How the package was created.
    pub origin: PackageOrigin,
    /// The node that coordinates the create operation.
    pub coordinator: NodeRef,
    /// Incremented by each takeover of the create operation, which fences the former coordinator.
    pub epoch: u64,
    /// BLAKE3 of the manifest, once it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub manifest: Option<String>,
    /// True while the manifest is known but the files are still being uploaded. Targets do not fetch yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub uploading: bool,
    /// The total size of the files.
    #[serde(default)]
    pub bytes: u64,
    /// Number of files.
    #[serde(default)]
    pub files: u64,
    /// How many targets must hold the package.
    #[serde(default)]
    pub policy: Policy,
    /// The nodes that should hold the package.
    #[serde(default)]
    pub targets: Vec<String>,
    /// Why the create operation failed, or why the package is being removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// True if the create operation was aborted. Nodes then leave the user's registered files in place.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub aborted: bool,
    /// The request whose outcome is kept under `/icp/req`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<String>,
    /// When the name and version were reserved. For a job's local file, about when it was last sent.
    #[serde(default)]
    pub created_at_ms: u64,
    /// For a register operation, the directory on each target to copy the files from. `None` if they are already in the
    /// package's directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// The creator and the team.
    #[serde(flatten)]
    pub ownership: Ownership,
    /// True if the manifest says which files are executable and which directories are empty, even if none is. False for
    /// a package from a source without that information, such as a multipart body.
    #[serde(default, skip_serializing_if = "is_default")]
    pub records_modes: bool,
    /// True for a job's local file that more than one submission has sent.
    #[serde(rename = "reused", default, skip_serializing_if = "is_default")]
    pub is_reused: bool,
    /// True if the targets were the nodes that were alive, and not a user's choice.
    #[serde(rename = "for_all_nodes", default, skip_serializing_if = "is_default")]
    pub is_for_all_nodes: bool,
    /// True for a removal that a missing record has caused, and no user. Nodes then keep the files for a restore.
    #[serde(default, skip_serializing_if = "is_default")]
    pub keeps_files: bool,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Record for Package {}
impl_owned!(Package);
