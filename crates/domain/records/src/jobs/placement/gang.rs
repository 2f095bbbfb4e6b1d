//! Places the TaskManagers of a new Flink application together with its JobManager, or none of them.

use kv_client::Stored;

use super::fleet::Fleet;
use super::node::{LiveNode, Shape};
use crate::jobs::drive::{Step, place_step};
use crate::jobs::task_manager::{create_task_manager, new_task_manager, task_managers_per_transaction};
use crate::keys::NodeKey;
use crate::names::JobId;
use crate::plan::TxnBuilder;
use crate::record::{Job, NodeRef, Placed, Resources};
use crate::rejection::Rejection;

/// The TaskManagers of an application that has not been placed yet.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct Gang {
    pub shape: Shape,
    pub count: usize,
    /// The line of Flink, if the run states one.
    pub version: Option<String>,
}

/// The nodes that a pass has chosen for TaskManagers 1, 2 and so on, and their line of Flink.
pub(super) struct Members {
    pub nodes: Vec<usize>,
    pub version: String,
}

impl Gang {
    pub(crate) fn of(job: &Job) -> Option<Self> {
        let application = job.application().filter(|it| it.last_number == 0)?;
        let shape = Shape { demand: *application.task_manager, ..Shape::of(job) };
        Some(Self {
            shape,
            count: job.wanted_task_managers(application),
            version: application.version.clone(),
        })
    }

    /// True if the nodes could take all TaskManagers beside a JobManager, once they are idle.
    pub(crate) fn fits(&self, fleet: &Fleet, job_manager: &Shape) -> bool {
        let fitting = |node: &LiveNode, taken: Resources| {
            let amounts = node.capacity.minus(taken).amounts().into_iter().zip(self.shape.demand.amounts());
            let count = amounts.filter_map(|(free, each)| free.checked_div(each)).min().unwrap_or(0);
            if node.suits(&self.shape) { count.min(self.count as u64) } else { 0 }
        };
        let idle = |node| fitting(node, Resources::default());
        let hosts = fleet.nodes().iter().filter(|node| node.suits(job_manager));
        let displaced = hosts.map(|node| idle(node) - fitting(node, job_manager.demand)).min().unwrap_or(0);
        fleet.nodes().iter().map(idle).sum::<u64>() - displaced >= self.count as u64
    }

    pub(crate) fn describe(&self, job_manager: &Shape) -> String {
        if self.count == 0 {
            return format!("a JobManager with {}", job_manager.demand);
        }
        let plural = if self.count == 1 { "" } else { "s" };
        format!(
            "a JobManager with {} and {} TaskManager{plural} with {} each",
            job_manager.demand, self.count, self.shape.demand
        )
    }
}

impl Members {
    /// Returns the step that places the application's job on `node`, and creates as many placed TaskManagers as fit into a
    /// transaction. `applications::resize` creates the others. `seal` returns the writes that pass secrets to one of them.
    pub(crate) fn step(
        &self,
        fleet: &Fleet,
        (id, found): (&JobId, &Stored<Job>),
        node: NodeRef,
        now_ms: u64,
        seal: impl Fn(&JobId, &Job, &NodeRef) -> Result<TxnBuilder, Rejection>,
    ) -> Result<Step, Rejection> {
        let mut application = found.application().cloned().unwrap_or_default();
        application.version = Some(self.version.clone());
        let mut writes = TxnBuilder::new();
        for node in self.nodes.iter().take(task_managers_per_transaction(found)).map(|node| &fleet[*node].id)
        {
            application.last_number += 1;
            application.task_managers.push(application.last_number);
            let (member, mut job) =
                new_task_manager((id, found), &application, application.last_number, now_ms)?;
            job.placed = Some(Placed {
                node: node.node.clone(),
                incarnation: node.incarnation,
                at_ms: now_ms,
                extra: Default::default(),
            });
            writes = writes.if_created_at(&NodeKey::new(&node.node), node.incarnation);
            writes = writes.and(create_task_manager(&member, &job)).and(seal(&member, &job, node)?);
        }
        let mut changed = found.clone();
        changed.value.update_application(application);
        let step = place_step(id, &changed, node, now_ms);
        Ok(Step { writes: step.writes.and(writes), ..step })
    }
}
