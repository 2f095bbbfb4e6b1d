//! Says why no node takes a job.
//!
//! [`WaitReason::message`] rewords some of these texts for users. They cannot be stored in that wording yet: release 0.7.0
//! would reword them a second time, and its scheduler would overwrite them.

use super::fleet::Fleet;
use super::node::{LiveNode, Shape};
use super::queue::{Cause, LineKey};
use crate::quotas;
use crate::record::{Capabilities, Capability, Cpus, Memory, WaitCause, WaitReason};

impl Fleet {
    /// Returns the wait reason of a job for which no node has the capacity now.
    pub(crate) fn explain(&self, shape: &Shape) -> WaitReason {
        let required = &shape.capabilities;
        let capable: Vec<_> = self.nodes().iter().filter(|node| node.capabilities.covers(required)).collect();
        match capable.len() {
            count if count == self.nodes().len() => among(capable, shape),
            0 => no_capable_node(required),
            _ => among(capable, shape)
                .followed_by(&format!(", among the nodes with the capabilities {required}")),
        }
    }
}

/// Returns the wait reason of the jobs of a line.
pub(super) fn describe(fleet: &Fleet, line: &LineKey, cause: Cause) -> WaitReason {
    match cause {
        Cause::Obstacle => WaitReason::other(line.obstacle.clone().unwrap_or_default()),
        Cause::Unsatisfiable | Cause::Busy => match &line.gang {
            Some(gang) if fleet.nodes().iter().any(|node| node.suits(&line.shape)) => {
                let needs = format!("the application needs {}", gang.describe(&line.shape));
                if cause == Cause::Busy {
                    WaitReason::new(WaitCause::Busy, format!("the nodes are busy: {needs}"))
                } else {
                    WaitReason::other(format!("the nodes are too small: {needs}"))
                }
            }
            _ => fleet.explain(&line.shape),
        },
        Cause::NoJobManager => WaitReason::other("waiting for the application's JobManager to get a node"),
        Cause::NoOtherNode => WaitReason::other(format!(
            "no node other than that of the JobManager has {} free",
            line.shape.demand
        )),
        Cause::Reserved => WaitReason::new(
            WaitCause::Busy,
            "the nodes are busy: their free capacity is reserved for a job that is ahead in the queue",
        ),
        Cause::Quota(caps) => WaitReason::new(
            WaitCause::Quota,
            format!(
                "{} is reached: it caps running jobs at {}",
                quotas::describe(&line.user),
                caps.describe()
            ),
        ),
    }
}

/// True if no node suits the jobs of a line, and some nodes lack their capabilities.
pub(super) fn involves_capabilities(fleet: &Fleet, line: &LineKey, cause: Cause) -> bool {
    matches!(cause, Cause::Unsatisfiable | Cause::Busy)
        && !fleet.nodes().iter().any(|node| node.suits(&line.shape))
        && fleet.nodes().iter().any(|node| !node.capabilities.covers(&line.shape.capabilities))
}

/// True if a job's stored reason says what `current` says, possibly in the wording of another release.
pub(super) fn is_current(stored: &WaitReason, current: &WaitReason, cause: Cause) -> bool {
    if stored == current {
        return true;
    }
    let stored_text = stored.message();
    let current_text = current.message();
    if cause == Cause::Busy {
        // The number of free slots changes all the time, and is no reason for a write.
        has_same_words(&stored_text, &current_text)
    } else {
        stored.cause() == current.cause() && stored_text == current_text
    }
}

/// True if two texts differ at most in their numbers.
fn has_same_words(one: &str, other: &str) -> bool {
    let is_kept = |byte: &u8| !byte.is_ascii_digit();
    one.bytes().filter(is_kept).eq(other.bytes().filter(is_kept))
}

fn no_capable_node(required: &Capabilities) -> WaitReason {
    let (cause, advice) = if required.contains(Capability::CHECKS) {
        (WaitCause::NoCapableNode, "a check needs a node whose every Flink has the current plugin")
    } else if required.contains(Capability::HELD_JOBS) || required.contains(Capability::STANDBY_JOB_MANAGERS)
    {
        (
            WaitCause::NoCapableNode,
            "every Flink of a node needs the current plugin, and no fixed port in its configuration",
        )
    } else if required.contains(Capability::FLINK_APPLICATIONS) {
        (
            WaitCause::NoCapableNode,
            "set engine.flink.home and engine.flink.state-dir on a node, and run integrations/flink-ha/install.sh there",
        )
    } else if required.contains(Capability::FLINK_SCRIPTS) {
        (
            WaitCause::NoFlinkClient,
            "a script needs a node with engine.flink.home, on which integrations/flink-ha/install.sh was run",
        )
    } else if required.contains(Capability::FLINK_CLIENT) {
        (
            WaitCause::NoFlinkClient,
            "under engine flink, JVM options and environment variables need a node with engine.flink.home",
        )
    } else {
        (WaitCause::NoCapableNode, "upgrade a node")
    };
    let text = format!(
        "waiting for a server node with the capabilities {required}: {advice} (see metactl node list)"
    );
    WaitReason::new(cause, text)
}

/// Names the first requirement that leaves no node.
fn among(mut nodes: Vec<&LiveNode>, shape: &Shape) -> WaitReason {
    if shape.needs_flink && !nodes.iter().any(|node| node.has_flink) {
        return WaitReason::new(
            WaitCause::NoFlinkCluster,
            "no server node knows a Flink cluster: set engine.flink.rest and engine.flink.home",
        );
    }
    if nodes.is_empty() {
        return WaitReason::new(
            WaitCause::NoNode,
            "no server node lives: start a jobmaster or set single.enable=false",
        );
    }
    nodes.retain(|node| !node.is_closed && (node.has_flink || !shape.needs_flink));
    if nodes.is_empty() {
        return WaitReason::new(
            WaitCause::NodesClosed,
            "every server node is being drained, is stopping or has no Java",
        );
    }
    nodes.retain(|node| node.has_labels(shape));
    if nodes.is_empty() {
        let labels: Vec<_> = shape.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
        return WaitReason::other(format!(
            "no node can fit the job: none that takes jobs has the labels {}",
            labels.join(",")
        ));
    }
    let fault = nodes.iter().find_map(|node| node.fault_for(shape));
    nodes.retain(|node| node.fault_for(shape).is_none());
    match (fault, too_large(&nodes, shape)) {
        (Some(fault), _) if !nodes.iter().any(|node| node.suits(shape)) => {
            WaitReason::other(format!("no working node can take the job: {fault}"))
        }
        (_, reason) => reason.unwrap_or_else(|| busy(&nodes, shape)),
    }
}

fn too_large(nodes: &[&LiveNode], shape: &Shape) -> Option<WaitReason> {
    let demand = shape.demand;
    let most = |amount: fn(&LiveNode) -> u64| nodes.iter().map(|node| amount(node)).max().unwrap_or(0);
    let slots = most(|node| node.capacity.slots);
    let memory = most(|node| node.capacity.memory_bytes.min(node.job_memory_bytes.unwrap_or(u64::MAX)));
    let cpu = most(|node| node.capacity.cpu_millis);
    let reason = if slots < demand.slots {
        return Some(WaitReason::new(
            WaitCause::TooFewSlots,
            format!("needs {} slots, largest node has {slots}", demand.slots),
        ));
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
    Some(WaitReason::other(format!("no node can fit the job: {reason}")))
}

fn busy(nodes: &[&LiveNode], shape: &Shape) -> WaitReason {
    let (needed, most_free) =
        (shape.demand.slots, nodes.iter().map(|node| node.free().slots).max().unwrap_or(0));
    if most_free < needed {
        return WaitReason::new(
            WaitCause::NoFreeSlots,
            format!("needs {needed} free slots, the freest node has {most_free}"),
        );
    }
    WaitReason::new(WaitCause::Busy, format!("the nodes are busy: none has {} free", shape.demand))
}
