//! Counts what each node has left: its capacity minus what the active jobs take that it owns or that are placed on it.

use std::collections::BTreeMap;

use super::placement::{Fleet, LiveNode};
use crate::names::JobId;
use crate::record::{Job, NodeRef, Resources};
use crate::rejection::Rejection;
use crate::view::View;

/// A live node's slots.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeSlots {
    /// The node's total slots.
    pub slots: u32,
    /// The free slots. Negative if the node has fewer slots than its jobs take.
    pub free: i64,
    /// True if the node takes no new jobs: it is draining or stopping, its Java does not start, its disk is full or
    /// faulty, or it lacks Java while another node has it.
    pub closed: bool,
    /// True if it can submit jobs to a Flink cluster.
    pub has_flink: bool,
}

/// Returns the slots of every live node, given the view's jobs. Scope: nodes, drains and job owners.
pub fn count_slots<'a>(
    view: &View,
    jobs: impl Iterator<Item = (&'a JobId, &'a Job)>,
) -> Result<BTreeMap<NodeRef, NodeSlots>, Rejection> {
    let count = |amount: u64| i64::try_from(amount).unwrap_or(i64::MAX);
    let slots = |node: LiveNode| {
        let closed = node.offers_no_slots();
        let LiveNode { id, capacity, used, has_flink, .. } = node;
        let slots = u32::try_from(capacity.slots).unwrap_or(u32::MAX);
        (id, NodeSlots { slots, free: count(capacity.slots) - count(used.slots), closed, has_flink })
    };
    Ok(Fleet::of(view, jobs)?.into_nodes().map(slots).collect())
}

/// A live node's capacity, and what its jobs take of it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NodeLoad {
    /// What its jobs may take together.
    pub capacity: Resources,
    /// What they take.
    pub used: Resources,
    /// As [`NodeSlots::closed`].
    pub closed: bool,
}

impl NodeLoad {
    /// Returns what is left of the capacity.
    pub fn free(&self) -> Resources {
        self.capacity.minus(self.used)
    }
}

/// Like [`count_slots`], for every resource.
pub fn count_load<'a>(
    view: &View,
    jobs: impl Iterator<Item = (&'a JobId, &'a Job)>,
) -> Result<BTreeMap<NodeRef, NodeLoad>, Rejection> {
    let load = |node: LiveNode| {
        let load = NodeLoad {
            capacity: node.capacity,
            used: node.used_with_standbys(),
            closed: node.offers_no_slots(),
        };
        (node.id, load)
    };
    Ok(Fleet::of(view, jobs)?.into_nodes().map(load).collect())
}
