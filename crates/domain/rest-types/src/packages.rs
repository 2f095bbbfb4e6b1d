//! Defines the responses of the operations on a package.

use records::PackageId;
use records::packages::{PackageStatus, Preview, Refs};
use records::record::{Package, PackageState};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A package's status and its creator.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
#[schema(as = Package)]
pub struct PackageDetails {
    /// The package in the cluster.
    #[serde(flatten)]
    pub status: PackageStatus,
    /// The user who created it. Absent if it was created without authentication.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub created_by: Option<String>,
    /// The team that owns it. Absent if a user does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<String>,
}

impl PackageDetails {
    /// Adds the creator and the team of the package's record to a status.
    pub fn of(status: PackageStatus, record: Option<&Package>) -> Self {
        use records::ownership::Owned as _;
        let team = record.and_then(|record| record.team()).map(str::to_owned);
        let created_by = record.and_then(|record| record.created_by()).map(str::to_owned);
        Self { status, created_by, team }
    }
}

/// A list of packages.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Packages {
    /// The packages, ordered by name and version.
    pub packages: Vec<PackageDetails>,
}

impl From<Vec<PackageDetails>> for Packages {
    fn from(packages: Vec<PackageDetails>) -> Self {
        Self { packages }
    }
}

/// A registered package, with the findings of each node.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Registered {
    /// The package's status.
    #[serde(flatten)]
    pub package: PackageStatus,
    /// One row for each node, with the state of its copy.
    pub rows: Vec<FileRow>,
}

impl Registered {
    /// Creates the response.
    pub fn new(package: PackageStatus, rows: Vec<FileRow>) -> Self {
        Self { package, rows }
    }
}

/// The finding for one file on one node.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct FileRow {
    /// The node's name.
    pub node: String,
    /// The file's path, or `*` for the whole package.
    pub file: String,
    /// OK, or the problem, such as MISSING, EXTRA, CORRUPT, DIFFERENT or UNREACHABLE.
    pub state: String,
    /// An explanation of the state.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
}

impl FileRow {
    /// Creates a finding.
    pub fn new(node: &str, file: &str, state: &str, detail: Option<String>) -> Self {
        Self { node: node.to_owned(), file: file.to_owned(), state: state.to_owned(), detail }
    }

    /// True if the row reports an intact copy.
    pub fn is_ok(&self) -> bool {
        self.state == "OK"
    }
}

/// The result of verifying every copy of a package.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Checked {
    /// The package's name.
    pub name: String,
    /// The package's version.
    pub version: String,
    /// The id of the operation that created the package.
    pub op: String,
    /// The BLAKE3 digest of the manifest.
    pub digest: Option<String>,
    /// The number of files.
    pub files: u64,
    /// The total size of the files in bytes.
    pub bytes: u64,
    /// True if there is at least one copy and all copies are intact.
    pub clean: bool,
    /// One row for each intact copy, and one for each problem in the other copies.
    pub rows: Vec<FileRow>,
    /// With `repair`, the repair status of each damaged copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repair: Option<Vec<RepairRow>>,
}

impl Checked {
    /// Reports the findings for the package whose record is `found`.
    pub fn new(
        package: PackageId,
        found: Package,
        rows: Vec<FileRow>,
        repair: Option<Vec<RepairRow>>,
    ) -> Self {
        let (PackageId { name, version, .. }, Package { op, manifest: digest, files, bytes, .. }) =
            (package, found);
        let clean = !rows.is_empty() && rows.iter().all(FileRow::is_ok);
        Self { name, version, op, digest, files, bytes, clean, rows, repair }
    }
}

/// The repair status of a damaged copy.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct RepairRow {
    /// The node that holds the copy.
    pub node: String,
    /// BEGUN, WAITING (jobs still use the copy), or NONE (the copy was already marked as unusable).
    pub state: String,
    /// The number of running attempts that use the copy.
    pub uses: usize,
}

impl RepairRow {
    /// Creates a row.
    pub fn new(node: &str, state: String, uses: usize) -> Self {
        Self { node: node.to_owned(), state, uses }
    }
}

/// A package that was pulled to a node.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Pulled {
    /// The package's name.
    pub name: String,
    /// The package's version.
    pub version: String,
    /// The id of the operation that created the package.
    pub op: String,
    /// The node that now holds the package.
    pub node: String,
    /// Always PRESENT.
    pub status: String,
    /// The total size of the files in bytes.
    pub bytes: u64,
    /// The number of files.
    pub files: u64,
}

impl Pulled {
    /// Reports that `node` holds the package whose record is `found`.
    pub fn new(package: PackageId, found: Package, node: &str) -> Self {
        let (PackageId { name, version, .. }, Package { op, files, bytes, .. }) = (package, found);
        Self { name, version, op, node: node.to_owned(), status: "PRESENT".to_owned(), bytes, files }
    }
}

/// The status of a removal or, with `dry-run`, its preview.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[serde(untagged)]
pub enum Removed {
    /// The removal has started or was already in progress.
    Begun(Removal),
    /// The effects that the removal would have.
    DryRun(Preview),
}

/// A removal in progress.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Removal {
    /// The package's name.
    pub name: String,
    /// The package's version.
    pub version: String,
    /// REMOVING or PURGING.
    pub status: PackageState,
    /// The id of the operation that created the package.
    pub op: String,
    /// A readable description of each reference that the removal waits for.
    pub holders: Vec<String>,
    /// The same references in structured form.
    pub refs: Refs,
}

impl From<records::packages::Removal> for Removal {
    fn from(records::packages::Removal { op, state, refs }: records::packages::Removal) -> Self {
        let (name, version) = (refs.name.clone(), refs.version.clone());
        Self { name, version, status: state, op, holders: refs.holders(), refs }
    }
}
