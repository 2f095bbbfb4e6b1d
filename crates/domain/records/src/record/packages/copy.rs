//! Defines `/icp/node/<name>/<version>/<node>` and `/icp/use/...`: a node's copy of a package, and its running uses.

use kv_client::{Extra, Record};
use kv_types::Revision;
use serde::{Deserialize, Serialize};

/// The state of one node's copy of a package.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum CopyState {
    /// The node is fetching and verifying the files.
    Fetching,
    /// The copy is verified and ready for use.
    Present,
    /// The node failed to fetch the copy; `error` gives the reason.
    Failed,
    /// The package is being removed. Only jobs that have pinned it may start, and the copy is deleted when they end.
    Draining,
    /// The copy was found damaged and will be fetched again.
    Corrupt,
}

impl CopyState {
    /// Returns the name that is stored and displayed.
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Fetching => "FETCHING",
            Self::Present => "PRESENT",
            Self::Failed => "FAILED",
            Self::Draining => "DRAINING",
            Self::Corrupt => "CORRUPT",
        }
    }
}

/// One node's copy of a package.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Copy {
    /// The package's operation id.
    pub op: String,
    /// The state that the node last reported.
    pub state: CopyState,
    /// The node's incarnation when it last wrote this, or 0 if a dispatcher has assigned the copy to it.
    pub incarnation: Revision,
    /// Bytes verified so far.
    #[serde(default)]
    pub bytes_done: u64,
    /// For a register operation, the digest of the files that the node found (FETCHING) or adopted (PRESENT).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
    /// The number of running uses. Set only while DRAINING.
    #[serde(default)]
    pub uses: u64,
    /// Why the copy is FAILED or CORRUPT.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// True if the copy failed because the node's disk is full.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub disk_full: bool,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Record for Copy {}

/// A running use of a copy, attached to the node's lease. A copy's usage count is the number of these records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Use {
    /// The package's operation id.
    pub op: String,
    /// The node's incarnation.
    pub incarnation: Revision,
    /// The attempt number, if the holder is a job.
    #[serde(default)]
    pub attempt: u32,
    /// When the use began.
    #[serde(default)]
    pub since_ms: u64,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Record for Use {}
