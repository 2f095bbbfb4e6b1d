//! Defines the run that a deployment or a schedule stores. `runs::template` validates, compares and admits it.

use std::collections::BTreeSet;

use kv_client::Extra;
use serde::{Deserialize, Serialize};

use crate::names::JobId;
use crate::record::{Capabilities, JobSpec, PackageRef, RunOptions, StatedRequest};
use crate::stored::Extensible;

/// A validated run request, from which runs are admitted later.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RunTemplate {
    /// The request as the client sent it, with the JAR's digest.
    pub stated: StatedRequest,
    /// The submitter's options.
    pub options: Extensible<RunOptions>,
    /// The job's specification, with every default and `latest` resolved.
    pub spec: JobSpec,
    /// The capabilities that the program requires of a node.
    pub requires: Capabilities,
    /// The JAR's file name, or the entry class of a run without a JAR.
    pub jar_name: String,
    /// The digest of an attached JAR's entries, by which another build of the same sources is recognized.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub jar_content: Option<String>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub(crate) extra: Extra,
}

impl RunTemplate {
    /// Creates a template from its fields.
    pub fn new(
        stated: StatedRequest,
        options: RunOptions,
        spec: JobSpec,
        requires: Capabilities,
        jar_name: String,
    ) -> Self {
        Self {
            stated,
            options: options.into(),
            spec,
            requires,
            jar_name,
            jar_content: None,
            extra: Extra::new(),
        }
    }

    /// Returns the packages of the JAR and of the class path.
    pub(crate) fn packages(&self) -> BTreeSet<&PackageRef> {
        std::iter::once(&self.spec.program).chain(&self.spec.class_path).collect()
    }
}

/// The runs of one deployment or schedule, whose packages it pins.
#[derive(Debug, Clone)]
pub struct PinnedRuns<'a> {
    pub(crate) holder: JobId,
    pub(crate) runs: Vec<&'a RunTemplate>,
}
