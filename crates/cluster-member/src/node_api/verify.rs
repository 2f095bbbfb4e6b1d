//! Defines the response of `POST /packages/{name}/{version}/verify`.

use icp_store::FileState;
use serde::{Deserialize, Serialize};

/// Stands for the whole package in a row.
pub const WHOLE: &str = "*";

/// The result of verifying one node's copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verified {
    /// The operation whose copy was read.
    pub op: String,
    /// Files of the package.
    pub files: usize,
    /// The damaged files; empty if the copy is intact.
    pub rows: Vec<VerifiedFile>,
    /// The number of damaged files omitted from `rows`.
    pub left_off: usize,
    /// Set if a repair was requested and the copy is damaged.
    pub repair: Option<Repair>,
}

/// A damaged file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VerifiedFile {
    /// Its path in the package, or [`WHOLE`].
    pub file: String,
    /// The kind of damage.
    pub state: FileState,
    /// The error message, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
}

/// The state of the repair of a damaged copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repair {
    /// BEGUN; WAITING for running uses to end; NONE if the copy's record said before that it cannot be used, so that
    /// the node works on it anyway.
    pub state: String,
    /// Uses that run on the copy.
    pub uses: usize,
}
