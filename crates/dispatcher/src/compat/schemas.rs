//! Keeps the types that described the REST API in earlier releases. The API's types are in `rest-model`.

#![allow(missing_docs)]

use std::collections::BTreeMap;

use records::packages::{NodePackage, PackageStatus, Preview, Refs};
use records::record::UnitState;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Debug, ToSchema)]
pub struct Refused {
    pub errors: Vec<String>,
    #[schema(required = false)]
    pub reason: Option<String>,
    #[schema(required = false)]
    pub rows: Option<Vec<FileRow>>,
    #[schema(required = false)]
    #[serde(rename = "rows-left-out")]
    pub rows_left_out: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct FileList {
    pub files: Vec<ListedFile>,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ListedFile {
    #[schema(example = "lib/a.jar")]
    pub path: String,
    pub size: u64,
    pub blake3: String,
}

#[derive(Debug, ToSchema)]
pub struct Begun {
    pub name: String,
    pub version: String,
    pub status: String,
    pub op: String,
    pub digest: String,
    pub coordinator: String,
    pub missing: Vec<MissingFile>,
}

#[derive(Debug, ToSchema)]
pub struct MissingFile {
    pub blake3: String,
    pub size: u64,
    pub received: u64,
}

#[derive(Debug, ToSchema)]
pub struct Missing {
    pub op: String,
    pub missing: Vec<MissingFile>,
}

#[derive(Debug, ToSchema)]
pub struct Received {
    pub blake3: String,
    pub received: u64,
}

#[derive(Debug, ToSchema)]
pub struct Packages {
    pub packages: Vec<PackageStatus>,
}

#[derive(Debug, ToSchema)]
pub struct Registered {
    #[serde(flatten)]
    pub package: PackageStatus,
    pub rows: Vec<FileRow>,
}

#[derive(Debug, ToSchema)]
pub struct FileRow {
    pub node: String,
    pub file: String,
    pub state: String,
    #[schema(required = false)]
    pub detail: Option<String>,
}

#[derive(Debug, ToSchema)]
pub struct Checked {
    pub name: String,
    pub version: String,
    pub op: String,
    pub digest: Option<String>,
    pub files: u64,
    pub bytes: u64,
    pub clean: bool,
    pub rows: Vec<FileRow>,
    #[schema(required = false)]
    pub repair: Option<Vec<RepairRow>>,
}

#[derive(Debug, ToSchema)]
pub struct RepairRow {
    pub node: String,
    pub state: String,
    pub uses: u64,
}

#[derive(Debug, ToSchema)]
pub struct Pulled {
    pub name: String,
    pub version: String,
    pub op: String,
    pub node: String,
    pub status: String,
    pub bytes: u64,
    pub files: u64,
}

#[derive(Debug, ToSchema)]
#[serde(untagged)]
pub enum Removed {
    Begun(Removal),
    DryRun(Preview),
}

#[derive(Debug, ToSchema)]
pub struct Removal {
    pub name: String,
    pub version: String,
    pub status: UnitState,
    pub op: String,
    pub holders: Vec<String>,
    pub refs: Refs,
}

#[derive(Debug, ToSchema)]
pub struct NodePackages {
    pub node: String,
    pub status: String,
    pub packages: Vec<NodePackage>,
    #[schema(rename = "disk-error")]
    pub disk_error: Option<String>,
}

#[derive(Debug, ToSchema)]
pub struct Reconcilers {
    pub reconcilers: Vec<ReconcilerRow>,
    #[schema(required = false)]
    pub unreachable: Option<Vec<Unreachable>>,
}

#[derive(Debug, ToSchema)]
#[schema(rename_all = "kebab-case")]
pub struct ReconcilerRow {
    #[schema(required = false)]
    pub node: Option<String>,
    pub name: String,
    pub rounds: u64,
    pub last_run: Option<u64>,
    pub took_ms: f64,
    pub last_did: Option<RoundDone>,
    pub did: BTreeMap<String, u64>,
    pub last_error: Option<RoundError>,
    pub left_aside: BTreeMap<String, String>,
}

#[derive(Debug, ToSchema)]
pub struct RoundDone {
    pub at: u64,
    pub counts: BTreeMap<String, u64>,
}

#[derive(Debug, ToSchema)]
pub struct RoundError {
    pub at: u64,
    pub text: String,
}

#[derive(Debug, ToSchema)]
pub struct Unreachable {
    pub node: String,
    pub role: String,
    pub error: String,
}

#[derive(Debug, ToSchema)]
pub struct Nodes {
    pub nodes: Vec<NodeRow>,
}

#[derive(Debug, ToSchema)]
#[schema(rename_all = "kebab-case")]
pub struct NodeRow {
    pub node: String,
    pub roles: Vec<String>,
    pub alive: bool,
    pub draining: bool,
    pub incarnation: i64,
    pub rest_address: Option<String>,
    pub rest_url: Option<String>,
    pub node_address: Option<String>,
    pub slots: u64,
    pub free_slots: u64,
    pub version: String,
    pub capabilities: Vec<String>,
    pub java: Option<String>,
    pub single_enable: Option<bool>,
    pub started_at: u64,
}

#[derive(Debug, Default, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct RunRequest {
    #[schema(required = false)]
    pub trigger_id: Option<String>,
    #[schema(required = false)]
    pub jar_id: Option<String>,
    #[schema(required = false)]
    pub entry_class: Option<String>,
    #[schema(required = false)]
    pub program_args: Option<String>,
    #[schema(required = false)]
    pub program_args_list: Option<Vec<String>>,
    #[schema(required = false)]
    pub parallelism: Option<i32>,
    #[schema(required = false)]
    pub job_id: Option<String>,
    #[schema(required = false)]
    pub packages: Option<Vec<String>>,
    #[schema(required = false)]
    pub class_paths: Option<Vec<String>>,
    #[schema(required = false)]
    pub savepoint_path: Option<String>,
    #[schema(required = false)]
    pub allow_non_restored_state: Option<bool>,
    #[schema(required = false)]
    pub restore_mode: Option<String>,
    #[schema(required = false)]
    pub claim_mode: Option<String>,
    #[schema(required = false)]
    pub flink_configuration: Option<std::collections::BTreeMap<String, String>>,
}

#[derive(Debug, ToSchema)]
#[schema(rename_all = "kebab-case")]
pub struct Triggered {
    pub request_id: String,
}

#[derive(Debug, ToSchema)]
#[schema(rename_all = "kebab-case")]
pub struct RunRow {
    pub request_id: String,
    pub status: QueueStatus,
}

#[derive(Debug, ToSchema)]
pub struct QueueStatus {
    pub id: String,
}

#[derive(Debug, ToSchema)]
pub struct RunStatus {
    pub status: QueueStatus,
    pub operation: Option<serde_json::Value>,
    pub run: RunFacts,
}

#[derive(Debug, ToSchema)]
pub struct RunGone {
    pub errors: Vec<String>,
    pub status: QueueStatus,
    pub operation: serde_json::Value,
    pub run: RunFacts,
}

#[derive(Debug, ToSchema)]
#[schema(rename_all = "kebab-case")]
pub struct RunFacts {
    pub phase: String,
    pub jobid: String,
    pub completed_at: Option<u64>,
    #[schema(required = false)]
    pub revision: Option<i64>,
    #[schema(required = false)]
    pub owner: Option<String>,
    #[schema(required = false)]
    pub job_state: Option<String>,
    #[schema(required = false)]
    pub job_node: Option<String>,
    #[schema(required = false)]
    pub job_epoch: Option<i64>,
    #[schema(required = false)]
    pub attempts: Option<u32>,
    #[schema(required = false)]
    pub waiting: Option<String>,
    #[schema(required = false)]
    pub main_failure: Option<serde_json::Value>,
    #[schema(required = false)]
    pub accepted_at: Option<u64>,
    #[schema(required = false)]
    pub accepted_by: Option<String>,
    #[schema(required = false)]
    pub program: Option<String>,
    #[schema(required = false)]
    pub packages: Option<Vec<String>>,
    #[schema(required = false)]
    pub output: Option<serde_json::Value>,
}

#[derive(Debug, ToSchema)]
pub struct Cancelling {
    pub status: String,
    pub jobid: String,
}

#[derive(Debug, ToSchema)]
pub struct RunForm {
    #[schema(value_type = String, content_media_type = "application/java-archive", required = false)]
    pub jarfile: Vec<u8>,
    #[schema(required = false)]
    pub request: Option<RunRequest>,
}
