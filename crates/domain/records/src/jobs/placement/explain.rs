//! Says why no node takes a job.
//!
//! Release 0.6.0 recognizes parts of these texts, so [`crate::record::display_wait_reason`] rewords them for users.

use super::fleet::Fleet;
use super::node::{LiveNode, Shape};
use super::queue::{Cause, LineKey};
use crate::quotas;
use crate::record::{Capabilities, Capability, Cpus, Memory};

impl Fleet {
    /// Returns the wait reason of a job for which no node has the capacity now.
    pub(crate) fn explain(&self, shape: &Shape) -> String {
        let required = &shape.capabilities;
        let capable: Vec<_> = self.nodes().iter().filter(|node| node.capabilities.covers(required)).collect();
        match capable.len() {
            count if count == self.nodes().len() => among(capable, shape),
            0 => no_capable_node(required),
            _ => format!("{}, among the nodes with the capabilities {required}", among(capable, shape)),
        }
    }
}

/// Returns the wait reason of the jobs of a line.
pub(super) fn describe(fleet: &Fleet, line: &LineKey, cause: Cause) -> String {
    match cause {
        Cause::Obstacle => line.obstacle.clone().unwrap_or_default(),
        Cause::Unsatisfiable | Cause::Busy => match &line.gang {
            Some(gang) if fleet.nodes().iter().any(|node| node.suits(&line.shape)) => {
                let problem =
                    if cause == Cause::Busy { "the nodes are busy" } else { "the nodes are too small" };
                format!("{problem}: the application needs {}", gang.describe(&line.shape))
            }
            _ => fleet.explain(&line.shape),
        },
        Cause::NoJobManager => "waiting for the application's JobManager to get a node".into(),
        Cause::NoOtherNode => {
            format!("no node other than that of the JobManager has {} free", line.shape.demand)
        }
        Cause::Reserved => {
            "the nodes are busy: their free capacity is reserved for a job that is ahead in the queue".into()
        }
        Cause::Quota(caps) => {
            format!(
                "{} is reached: it caps running jobs at {}",
                quotas::describe(&line.user),
                caps.describe()
            )
        }
    }
}

/// True if no node suits the jobs of a line, and some nodes lack their capabilities.
pub(super) fn involves_capabilities(fleet: &Fleet, line: &LineKey, cause: Cause) -> bool {
    matches!(cause, Cause::Unsatisfiable | Cause::Busy)
        && !fleet.nodes().iter().any(|node| node.suits(&line.shape))
        && fleet.nodes().iter().any(|node| !node.capabilities.covers(&line.shape.capabilities))
}

/// True if a wait reason of this module ends once other jobs have ended.
pub(crate) fn is_queued(reason: &str) -> bool {
    ["the nodes are busy", "free slots, the freest node", "it caps running jobs"]
        .iter()
        .any(|text| reason.contains(text))
}

/// True if two reasons differ at most in their numbers.
pub(super) fn has_same_words(one: &str, other: &str) -> bool {
    let is_kept = |byte: &u8| !byte.is_ascii_digit();
    one.bytes().filter(is_kept).eq(other.bytes().filter(is_kept))
}

fn no_capable_node(required: &Capabilities) -> String {
    let advice = if required.contains(Capability::CHECKS) {
        "a check needs a node whose every Flink has the current plugin"
    } else if required.contains(Capability::HELD_JOBS) || required.contains(Capability::STANDBY_JOB_MANAGERS)
    {
        "every Flink of a node needs the current plugin, and no fixed port in its configuration"
    } else if required.contains(Capability::FLINK_APPLICATIONS) {
        "set engine.flink.home and engine.flink.state-dir on a node, and run integrations/flink-ha/install.sh there"
    } else if required.contains(Capability::FLINK_SCRIPTS) {
        "a script needs a node with engine.flink.home, on which integrations/flink-ha/install.sh was run"
    } else if required.contains(Capability::FLINK_CLIENT) {
        "under engine flink, JVM options and environment variables need a node with engine.flink.home"
    } else {
        "upgrade a node"
    };
    format!("waiting for a server node with the capabilities {required}: {advice} (see metactl node list)")
}

/// Names the first requirement that leaves no node.
fn among(mut nodes: Vec<&LiveNode>, shape: &Shape) -> String {
    if shape.needs_flink && !nodes.iter().any(|node| node.has_flink) {
        return "no server node knows a Flink cluster: set engine.flink.rest and engine.flink.home".into();
    }
    if nodes.is_empty() {
        return "no server node lives: start a jobmaster or set single.enable=false".into();
    }
    nodes.retain(|node| !node.is_closed && (node.has_flink || !shape.needs_flink));
    if nodes.is_empty() {
        return "every server node is being drained, is stopping or has no Java".into();
    }
    nodes.retain(|node| node.has_labels(shape));
    if nodes.is_empty() {
        let labels: Vec<_> = shape.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
        return format!("no node can fit the job: none that takes jobs has the labels {}", labels.join(","));
    }
    let fault = nodes.iter().find_map(|node| node.fault_for(shape));
    nodes.retain(|node| node.fault_for(shape).is_none());
    match (fault, too_large(&nodes, shape)) {
        (Some(fault), _) if !nodes.iter().any(|node| node.suits(shape)) => {
            format!("no working node can take the job: {fault}")
        }
        (_, reason) => reason.unwrap_or_else(|| busy(&nodes, shape)),
    }
}

fn too_large(nodes: &[&LiveNode], shape: &Shape) -> Option<String> {
    let demand = shape.demand;
    let most = |amount: fn(&LiveNode) -> u64| nodes.iter().map(|node| amount(node)).max().unwrap_or(0);
    let slots = most(|node| node.capacity.slots);
    let memory = most(|node| node.capacity.memory_bytes.min(node.job_memory_bytes.unwrap_or(u64::MAX)));
    let cpu = most(|node| node.capacity.cpu_millis);
    let reason = if slots < demand.slots {
        return Some(format!("needs {} slots, largest node has {slots}", demand.slots));
    } else if memory < demand.memory_bytes {
        let [needed, most] = [demand.memory_bytes, memory].map(Memory::from_bytes);
        format!("it needs {needed} of memory, and the most that a node gives to one job is {most}")
    } else if cpu < demand.cpu_millis {
        let [needed, most] = [demand.cpu_millis, cpu].map(Cpus::from_millis);
        format!("it needs {needed} CPUs, and the largest node has {most}")
    } else if nodes.iter().any(|node| node.suits(shape)) {
        return None;
    } else {
        format!("none has all of {demand}")
    };
    Some(format!("no node can fit the job: {reason}"))
}

fn busy(nodes: &[&LiveNode], shape: &Shape) -> String {
    let (needed, most_free) =
        (shape.demand.slots, nodes.iter().map(|node| node.free().slots).max().unwrap_or(0));
    if most_free < needed {
        return format!("needs {needed} free slots, the freest node has {most_free}");
    }
    format!("the nodes are busy: none has {} free", shape.demand)
}
