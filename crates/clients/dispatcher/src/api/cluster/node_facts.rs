//! Describes the live nodes, in our format and as Flink task managers.

use kv_client::Stored;
use records::Rejection;
use records::nodes::{is_cordoned, is_draining, live};
use records::record::{Node, NodeRef, Resources};
use rest_types::NodeRow;
use serde_json::{Value, json};

use crate::state::job_cache::JobSnapshot;

/// A live node with its free slots.
pub(super) struct NodeFacts {
    name: String,
    pub(super) node: Stored<Node>,
    pub(super) free: u64,
    used: Resources,
    draining: bool,
    cordoned: bool,
}

impl NodeFacts {
    pub(super) fn all(jobs: &JobSnapshot) -> Result<Vec<Self>, Rejection> {
        let (view, load) = (jobs.view(), jobs.load()?);
        let nodes = live(view)?.into_iter().map(|(of, node)| {
            let (draining, cordoned) = (is_draining(view, &of.node)?, is_cordoned(view, &of.node)?);
            let load = load.get(&of).copied().unwrap_or_default();
            Ok(Self { name: of.node, node, free: load.free().slots, used: load.used, draining, cordoned })
        });
        nodes.collect()
    }

    pub(super) fn slots(&self) -> u64 {
        u64::from(self.node.slots)
    }

    pub(super) fn into_row(self) -> NodeRow {
        let of = NodeRef::new(self.name, self.node.create_revision);
        NodeRow { cordoned: self.cordoned, ..NodeRow::new(of, self.node.value, self.draining, self.used) }
    }

    /// Describes the node as a Flink task manager. JVM measurements are zero.
    pub(super) fn to_task_manager(&self) -> Value {
        let resource = resource_profile(self.node.slots);
        let port = self.node.node_address.as_deref().and_then(|a| a.rsplit(':').next()?.parse::<u16>().ok());
        json!({
            "id": self.name,
            "path": self.node.node_address,
            "dataPort": port.unwrap_or_default(),
            "jmxPort": -1,
            "timeSinceLastHeartbeat": self.node.started_at_ms,
            "slotsNumber": self.slots(),
            "freeSlots": self.free,
            "assignedTasks": self.slots().saturating_sub(self.free),
            "totalResource": resource.clone(),
            "freeResource": resource,
            "hardware": { "cpuCores": self.slots(), "physicalMemory": 0, "freeMemory": 0, "managedMemory": 0 },
            "memoryConfiguration": {
                "frameworkHeap": 0, "taskHeap": 0, "frameworkOffHeap": 0, "taskOffHeap": 0, "networkMemory": 0,
                "managedMemory": 0, "jvmMetaspace": 0, "jvmOverhead": 0, "totalFlinkMemory": 0,
                "totalProcessMemory": 0,
            },
        })
    }
}

/// Returns the `/taskmanagers` entry of a live node.
pub(crate) fn task_manager_of(jobs: &JobSnapshot, id: &str) -> Result<Option<Value>, Rejection> {
    let node = NodeFacts::all(jobs)?.into_iter().find(|node| node.name == id && node.node.runs_jobs());
    Ok(node.map(|node| node.to_task_manager()))
}

/// Returns Flink's resource profile, with one CPU core for each slot.
pub(super) fn resource_profile(slots: u32) -> Value {
    json!({
        "cpuCores": f64::from(slots), "taskHeapMemory": 0, "taskOffHeapMemory": 0, "managedMemory": 0,
        "networkMemory": 0, "extendedResources": {},
    })
}
