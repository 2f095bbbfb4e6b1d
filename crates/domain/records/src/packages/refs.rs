//! Lists the references to a package: the jobs, schedules and deployments that pin it, its running uses, and its copies.
//!
//! Both `metactl icp refs` and the response to a removal use this query.

use std::collections::BTreeMap;

use kv_client::TypedKey;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::existing;
use super::held::{PackageHolder, Pins};
use crate::keys::{CopyKey, UseKey, below};
use crate::names::{JobId, PackageId, TriggerId};
use crate::nodes;
use crate::record::{CopyState, NodeRef, PackageState};
use crate::rejection::Rejection;
use crate::view::View;

/// The jobs, schedules, deployments, running uses and nodes that refer to one package.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Refs {
    /// The package name.
    pub name: String,
    /// The package version.
    pub version: String,
    /// The id of the operation that created the package.
    pub op: String,
    /// The package's recorded state.
    pub status: PackageState,
    /// The active jobs that were admitted with the package. They may start and restart on it.
    pub jobs: Vec<JobHold>,
    /// The schedules and deployments that hold the package. While there is one, a safe removal is rejected.
    #[serde(default, rename = "heldBy")]
    pub held_by: Vec<PackageHolder>,
    /// The running uses of the package.
    pub uses: Vec<UseHold>,
    /// The nodes that have a record of a copy.
    pub nodes: Vec<NodeHold>,
}

/// A job that has pinned the package.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JobHold {
    /// The job id.
    #[schema(value_type = String)]
    pub job: JobId,
    /// The trigger id of the run that admitted the job.
    #[schema(value_type = String)]
    pub run: TriggerId,
}

/// A running use of the package on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct UseHold {
    /// The node's name.
    pub node: String,
    /// The holder: a job id, or the name of another user of the copy.
    pub holder: String,
    /// The job's attempt number.
    pub attempt: u32,
    /// The trigger id of the job's run, if the job still pins the package.
    #[schema(value_type = Option<String>)]
    pub run: Option<TriggerId>,
    /// When the use began, in Unix milliseconds.
    pub since_ms: u64,
}

/// A node's copy of the package.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeHold {
    /// The node's name.
    pub node: String,
    /// The state of the copy.
    pub status: CopyState,
    /// Whether the node is still registered as the incarnation that reported this state.
    pub alive: bool,
}

impl Refs {
    /// Lists what a safe removal waits for: `schedule NAME`, `deployment NAME` or `job JOB` for each pin, and
    /// `HOLDER on NODE` for each running use.
    pub fn holders(&self) -> Vec<String> {
        let jobs = self.jobs.iter().map(|hold| format!("job {}", hold.job));
        let uses = self.uses.iter().map(|hold| format!("{} on {}", hold.holder, hold.node));
        self.held_by.iter().map(PackageHolder::to_string).chain(jobs).chain(uses).collect()
    }
}

/// Returns the references to a package. Scope: [`crate::Scope::package`].
pub fn refs(view: &View, package: &PackageId) -> Result<Refs, Rejection> {
    let found = existing(view, package)?;
    let Pins { jobs, held_by } = Pins::of(view, package)?;
    let runs: BTreeMap<String, TriggerId> =
        jobs.iter().map(|(job, pin)| (job.to_string(), pin.trigger.clone())).collect();
    let jobs = jobs.into_iter().map(|(job, pin)| JobHold { job, run: pin.trigger });
    let uses =
        view.under::<UseKey>(&below(UseKey::PREFIX, package))?.into_iter().map(|(key, held)| UseHold {
            run: runs.get(&key.holder).cloned(),
            node: key.node,
            holder: key.holder,
            attempt: held.attempt,
            since_ms: held.since_ms,
        });
    let mut nodes = Vec::new();
    for (key, copy) in view.under::<CopyKey>(&below(CopyKey::PREFIX, package))? {
        let writer = NodeRef::new(key.node.clone(), copy.incarnation);
        nodes.push(NodeHold { node: key.node, status: copy.state, alive: nodes::is_alive(view, &writer)? });
    }
    Ok(Refs {
        name: package.name.clone(),
        version: package.version.clone(),
        op: found.op.clone(),
        status: found.state,
        jobs: jobs.collect(),
        held_by,
        uses: uses.collect(),
        nodes,
    })
}
