//! Describes the request and response bodies that have no Rust type elsewhere. A test validates real responses against
//! them.

use std::collections::BTreeMap;

use records::packages::{NodePackage, PackageStatus, Preview, Refs};
use records::record::UnitState;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// An error response.
#[derive(Debug, ToSchema)]
pub struct Refused {
    /// The error messages. Show the first one to the user.
    pub errors: Vec<String>,
    /// A stable error code, such as `EXISTS` or `NOT_EQUAL`, in errors from a server node. An error from the dispatcher
    /// itself has its code, if any, at the start of the first message.
    #[schema(required = false)]
    pub reason: Option<String>,
    /// For a failed register, the findings for each node and file.
    #[schema(required = false)]
    pub rows: Option<Vec<FileRow>>,
    /// The number of findings that were omitted from `rows`.
    #[schema(required = false)]
    #[serde(rename = "rows-left-out")]
    pub rows_left_out: Option<u64>,
}

/// The path parameters that identify a package.
#[derive(Debug, IntoParams)]
#[into_params(parameter_in = Path)]
pub struct UnitPath {
    /// The package name: a letter or digit, then up to 127 letters, digits, dots, dashes or underscores.
    #[param(example = "mylib")]
    pub name: String,
    /// The package version. `GET /icp/{name}/{version}` also accepts `latest` for the newest SemVer release.
    #[param(example = "1.0.0")]
    pub version: String,
}

/// The manifest of a package, which is sent before its files.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct FileList {
    /// The package's files: 1 to 4096.
    pub files: Vec<ListedFile>,
}

/// A file in a package's manifest.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ListedFile {
    /// The file's relative path in the package, with `/` as the separator.
    #[schema(example = "lib/a.jar")]
    pub path: String,
    /// The file's size in bytes.
    pub size: u64,
    /// The BLAKE3 hash of the file's content: 64 hexadecimal digits.
    pub blake3: String,
}

/// The files of a package as a multipart form. Each part's file name is its path in the package.
#[derive(Debug, ToSchema)]
pub struct FilesForm {
    /// One part for each file, with any field name.
    #[schema(value_type = Vec<String>, content_media_type = "application/octet-stream")]
    pub file: Vec<Vec<u8>>,
}

/// A package that is reserved and waits for its files.
#[derive(Debug, ToSchema)]
pub struct Begun {
    /// The package's name.
    pub name: String,
    /// The package's version.
    pub version: String,
    /// Always CREATING.
    pub status: String,
    /// The operation id. Pass it as `op` when you upload files.
    pub op: String,
    /// The BLAKE3 digest of the manifest.
    pub digest: String,
    /// The node that coordinates the create.
    pub coordinator: String,
    /// The files to upload, because no node has them.
    pub missing: Vec<MissingFile>,
}

/// A file that the client must upload.
#[derive(Debug, ToSchema)]
pub struct MissingFile {
    /// The file's BLAKE3 hash.
    pub blake3: String,
    /// The file's size in bytes.
    pub size: u64,
    /// The number of bytes received so far. Resume the upload at this offset.
    pub received: u64,
}

/// The progress of a package upload.
#[derive(Debug, ToSchema)]
pub struct Missing {
    /// The operation id of the create.
    pub op: String,
    /// The files that remain to be uploaded.
    pub missing: Vec<MissingFile>,
}

/// The progress of a file upload.
#[derive(Debug, ToSchema)]
pub struct Received {
    /// The file's BLAKE3 hash.
    pub blake3: String,
    /// The number of bytes received so far. If it equals the file's size, the hash was verified.
    pub received: u64,
}

/// A list of packages.
#[derive(Debug, ToSchema)]
pub struct Packages {
    /// The packages, ordered by name and version.
    pub packages: Vec<PackageStatus>,
}

/// A registered package, with the findings of each node.
#[derive(Debug, ToSchema)]
pub struct Registered {
    /// The package's status.
    #[serde(flatten)]
    pub package: PackageStatus,
    /// One row for each node, with the state of its copy.
    pub rows: Vec<FileRow>,
}

/// The finding for one file on one node.
#[derive(Debug, ToSchema)]
pub struct FileRow {
    /// The node's name.
    pub node: String,
    /// The file's path, or `*` for the whole package.
    pub file: String,
    /// OK, or the problem, such as MISSING, EXTRA, CORRUPT, DIFFERENT or UNREACHABLE.
    pub state: String,
    /// An explanation of the state.
    #[schema(required = false)]
    pub detail: Option<String>,
}

/// The result of verifying every copy of a package.
#[derive(Debug, ToSchema)]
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
    #[schema(required = false)]
    pub repair: Option<Vec<RepairRow>>,
}

/// The repair status of a damaged copy.
#[derive(Debug, ToSchema)]
pub struct RepairRow {
    /// The node that holds the copy.
    pub node: String,
    /// BEGUN, WAITING (jobs still use the copy), or NONE (the copy was already marked as unusable).
    pub state: String,
    /// The number of running attempts that use the copy.
    pub uses: u64,
}

/// A package that was pulled to a node.
#[derive(Debug, ToSchema)]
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

/// The status of a removal or, with `dry-run`, its preview.
#[derive(Debug, ToSchema)]
#[serde(untagged)]
pub enum Removed {
    /// The removal has started or was already in progress.
    Begun(Removal),
    /// The effects that the removal would have.
    DryRun(Preview),
}

/// A removal in progress.
#[derive(Debug, ToSchema)]
pub struct Removal {
    /// The package's name.
    pub name: String,
    /// The package's version.
    pub version: String,
    /// REMOVING or PURGING.
    pub status: UnitState,
    /// The id of the operation that created the package.
    pub op: String,
    /// A readable description of each reference that the removal waits for.
    pub holders: Vec<String>,
    /// The same references in structured form.
    pub refs: Refs,
}

/// The packages of a node, from the store's records and from the node's disk.
#[derive(Debug, ToSchema)]
pub struct NodePackages {
    /// The node's name.
    pub node: String,
    /// ALIVE, UNREACHABLE (registered but not responding) or OFFLINE.
    pub status: String,
    /// The packages, ordered by name and version.
    pub packages: Vec<NodePackage>,
    /// The reason why the node's disk could not be listed.
    #[schema(rename = "disk-error")]
    pub disk_error: Option<String>,
}

/// The recent activity of the reconcilers.
#[derive(Debug, ToSchema)]
pub struct Reconcilers {
    /// One row for each reconciler of each process.
    pub reconcilers: Vec<ReconcilerRow>,
    /// The processes that did not respond. Absent with `local`.
    #[schema(required = false)]
    pub unreachable: Option<Vec<Unreachable>>,
}

/// The status of one reconciler in one process.
#[derive(Debug, ToSchema)]
#[schema(rename_all = "kebab-case")]
pub struct ReconcilerRow {
    /// The name of the process. Absent with `local`.
    #[schema(required = false)]
    pub node: Option<String>,
    /// The reconciler's name, such as `runs`, `placement` or `packages`.
    pub name: String,
    /// The number of rounds since the process started.
    pub rounds: u64,
    /// The end of the last round, in milliseconds since the Unix epoch. Null before the first round.
    pub last_run: Option<u64>,
    /// The duration of the last round in milliseconds.
    pub took_ms: f64,
    /// The last round that changed something.
    pub last_did: Option<RoundDone>,
    /// The number of actions since the process started, by kind.
    pub did: BTreeMap<String, u64>,
    /// The last error. It stays set after later rounds succeed.
    pub last_error: Option<RoundError>,
    /// The records that the reconciler skips, by key, with the error for each. It continues with all other records.
    pub left_aside: BTreeMap<String, String>,
}

/// The actions of one reconciler round.
#[derive(Debug, ToSchema)]
pub struct RoundDone {
    /// The end of the round, in milliseconds since the Unix epoch.
    pub at: u64,
    /// The number of actions, by kind.
    pub counts: BTreeMap<String, u64>,
}

/// An error of a reconciler.
#[derive(Debug, ToSchema)]
pub struct RoundError {
    /// The time of the error, in milliseconds since the Unix epoch.
    pub at: u64,
    /// The error message.
    pub text: String,
}

/// A process that did not respond.
#[derive(Debug, ToSchema)]
pub struct Unreachable {
    /// The name of the process.
    pub node: String,
    /// `dispatcher` or `server`.
    pub role: String,
    /// The error of the request to the process.
    pub error: String,
}

/// A list of dispatchers and JobMaster processes.
#[derive(Debug, ToSchema)]
pub struct Nodes {
    /// The processes that hold a lease.
    pub nodes: Vec<NodeRow>,
}

/// A live dispatcher or JobMaster process.
#[derive(Debug, ToSchema)]
#[schema(rename_all = "kebab-case")]
pub struct NodeRow {
    /// The process's `node.name`.
    pub node: String,
    /// `dispatcher`, `jobmaster` or both.
    pub roles: Vec<String>,
    /// Always true.
    pub alive: bool,
    /// Whether the node is drained and so gets no new jobs.
    pub draining: bool,
    /// The store revision at which the process registered. It increases with each registration.
    pub incarnation: i64,
    /// The `HOST:PORT` of a dispatcher's REST API.
    pub rest_address: Option<String>,
    /// The base URL of a dispatcher's REST API, with the scheme.
    pub rest_url: Option<String>,
    /// The `HOST:PORT` of a server node's node API.
    pub node_address: Option<String>,
    /// The node's number of slots.
    pub slots: u64,
    /// The number of free slots.
    pub free_slots: u64,
    /// The Metastore version that the process runs.
    pub version: String,
    /// The features that jobs and packages can require. Processes of earlier releases have none.
    pub capabilities: Vec<String>,
    /// The Java installation that the node found.
    pub java: Option<String>,
    /// A dispatcher's `jobmanager.jobmaster.single.enable`.
    pub single_enable: Option<bool>,
    /// The start time of the process, in milliseconds since the Unix epoch.
    pub started_at: u64,
}
