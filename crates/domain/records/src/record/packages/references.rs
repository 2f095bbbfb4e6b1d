//! Defines the records that refer to a package: pins, package names, request outcomes and uploaded JARs.

use kv_client::{Extra, Record};
use serde::{Deserialize, Serialize};

use crate::names::{PackageId, TriggerId};
use crate::record::owned::{Ownership, impl_owned};

/// `/icp/pin/<name>/<version>/<job>`: lets an admitted job start and restart on a package, even during a safe removal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pin {
    /// The package's operation id.
    pub op: String,
    /// The run that admitted the job, or the name of the schedule or the deployment that has the pin.
    pub trigger: TriggerId,
    /// True for a job whose user has chosen an id like those under which deployments pin.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub of_job: bool,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Record for Pin {}

/// `/icp/name/<lower-case name>`: reserves a package name, so that no two names differ only in letter case.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameHolder {
    /// The name in its exact spelling.
    pub name: String,
    /// The creator and the team.
    #[serde(flatten)]
    pub ownership: Ownership,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Record for NameHolder {}
impl_owned!(NameHolder);

/// The outcome of a package request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE", tag = "outcome", content = "reason")]
pub enum ReqOutcome {
    /// The request is in progress.
    Running,
    /// The request succeeded.
    Ok,
    /// The request failed for this reason.
    Failed(String),
}

/// `/icp/req/<requestId>`: a package request and its outcome, so that a retry gets the same response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Req {
    /// The kind of request: `create`, `register`, or `notice` for one that tells a node to read the package.
    pub kind: String,
    /// The package that the request is for.
    #[serde(rename = "unit")]
    pub package: PackageId,
    /// The package's operation id.
    pub op: String,
    /// The outcome so far.
    #[serde(flatten)]
    pub outcome: ReqOutcome,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Req {
    /// The `kind` of a notice.
    pub(crate) const NOTICE: &str = "notice";
}

impl Record for Req {}

/// `/jar/<jarId>`: maps Flink's JAR id to the package that holds the JAR.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Jar {
    /// The package that holds the JAR.
    #[serde(rename = "unit")]
    pub package: PackageId,
    /// The package's operation id.
    pub op: String,
    /// The base name as uploaded.
    pub file_name: String,
    /// BLAKE3 of the JAR, in hex. When run requests are compared, two uploads with the same digest are the same JAR.
    pub digest: String,
    /// When the JAR was uploaded.
    pub uploaded_at_ms: u64,
    /// The entry classes in the JAR's manifest.
    #[serde(default)]
    pub entry_classes: Vec<String>,
    /// The creator and the team.
    #[serde(flatten)]
    pub ownership: Ownership,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Record for Jar {}
impl_owned!(Jar);
