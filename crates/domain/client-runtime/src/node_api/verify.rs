//! Defines the response of `POST /packages/{name}/{version}/verify`.

use package_files::FileState;
use serde::{Deserialize, Serialize};

/// The file name in a [`VerifiedFile`] that stands for the whole package.
pub const WHOLE: &str = "*";

/// The result of verifying one node's copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verified {
    /// The operation id of the verified copy.
    pub op: String,
    /// The number of files in the package.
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
    /// `BEGUN`; `WAITING` until the running uses end; or `NONE` if the copy was already recorded as unusable, so that
    /// the node is repairing it anyway.
    pub state: String,
    /// The number of running uses of the copy.
    pub uses: usize,
}
