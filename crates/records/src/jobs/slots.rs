//! Counts free slots: a node's slots minus those of the active jobs that it owns or that are placed on it.

use std::collections::BTreeMap;

use super::keep::is_kept;
use crate::keys::{JobKey, JobOwnerKey};
use crate::names::JobId;
use crate::nodes;
use crate::record::{Job, Node, NodeRef};
use crate::refusal::Rejection;
use crate::view::View;

/// A live server node's slots.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeSlots {
    /// The node's total slots.
    pub slots: u32,
    /// The free slots. Negative if the node has fewer slots than its jobs take.
    pub free: i64,
    /// True if the node takes no new jobs: it is draining or stopping, or it lacks Java or disk space while another
    /// node has that.
    pub closed: bool,
    /// True if it can submit jobs to a Flink cluster.
    pub has_flink: bool,
}

/// Returns the slots of every live server node, without counting the job `except`. Scope: [`crate::Scope::jobs`].
pub fn free_slots(view: &View, except: Option<&JobId>) -> Result<BTreeMap<NodeRef, NodeSlots>, Rejection> {
    let jobs = view.all::<JobKey>()?;
    let counted = jobs.iter().filter(|(key, _)| Some(&key.job) != except);
    count_slots(view, counted.map(|(key, job)| (&key.job, &job.value)))
}

/// Like [`free_slots`], for a caller that has already parsed the view's jobs. Scope: nodes, drains and job owners.
pub fn count_slots<'a>(
    view: &View,
    jobs: impl Iterator<Item = (&'a JobId, &'a Job)>,
) -> Result<BTreeMap<NodeRef, NodeSlots>, Rejection> {
    let mut slots = BTreeMap::new();
    let servers = nodes::live_servers(view)?;
    // If no node has Java, the job is placed anyway, so that its node reports the error.
    let java_is_needed = servers.iter().any(|(_, record)| record.java.is_some());
    let is_open = |node: &NodeRef, record: &Node| {
        let has_no_java = java_is_needed && record.java.is_none();
        Ok::<_, Rejection>(!(record.stopping || has_no_java || nodes::is_draining(view, &node.node)?))
    };
    // Likewise, a node with a full disk gets jobs only if no other node can run them.
    let has_substitute = |full: &Node| {
        servers.iter().any(|(node, other)| {
            other.disk_problem().is_none()
                && is_open(node, other) == Ok(true)
                && (other.flink.is_some() || full.flink.is_none())
                && (other.flink_home.is_some() || full.flink_home.is_none())
        })
    };
    for (node, record) in &servers {
        let closed = !is_open(node, record)? || (record.disk_problem().is_some() && has_substitute(record));
        let (offered, has_flink) = (record.slots, record.flink.is_some());
        slots.insert(node.clone(), NodeSlots { slots: offered, free: i64::from(offered), closed, has_flink });
    }
    let mut owners: BTreeMap<JobId, NodeRef> = BTreeMap::new();
    for (key, owner) in view.all::<JobOwnerKey>()? {
        let of = NodeRef { node: owner.node.clone(), incarnation: owner.incarnation };
        // A kept job of an earlier incarnation takes slots of the current one, which resumes it.
        let now = if is_kept(&owner) { nodes::current(view, &owner.node)? } else { None };
        owners.insert(key.job, now.unwrap_or(of));
    }
    for (id, job) in jobs.filter(|(_, job)| !job.state.is_terminal()) {
        let placed = job
            .placed
            .as_ref()
            .map(|placed| NodeRef { node: placed.node.clone(), incarnation: placed.incarnation });
        let Some(node) = owners.get(id).cloned().or(placed) else { continue };
        if let Some(slots) = slots.get_mut(&node) {
            slots.free -= i64::from(job.spec.slots());
        }
    }
    Ok(slots)
}
