//! Keeps the processes of a Flink application on a draining node until its job has stopped with a savepoint, if moving
//! them would lose state. The job's deployment then starts the next job on other nodes.

use records::applications::TaskManagerRow;
use records::jobs::Restart;
use records::keys::{JobKey, NodeDrainKey};
use records::nodes::is_draining;
use records::record::{Job, JobState};
use records::{Scope, View};

use crate::job::master::JobMaster;

fn needs_savepoint(application: &Job) -> bool {
    application.is_application()
        && application.state == JobState::Running
        && application.forbids(Restart::Move).is_some()
}

impl JobMaster {
    /// True if this node is draining, and the job's process must not leave it yet.
    pub(crate) async fn must_outstay_drain(&self, view: &View, job: &Job) -> bool {
        let application = match job.task_manager() {
            Some(own) => own.deployment.map(|_| own.application),
            None => Some(self.id.clone()).filter(|_| job.is_application() && job.membership().is_some()),
        };
        let is_drained = is_draining(view, &self.host.options.name).unwrap_or(false);
        let Some(job) = application.filter(|_| is_drained) else { return false };
        let key = JobKey { job };
        let Ok(view) = View::load(&*self.host.kv, Scope::default().and_key(&key)).await else { return true };
        view.readable(&key).ok().flatten().is_some_and(|application| needs_savepoint(&application))
    }

    /// True if one of the processes of this JobMaster's application waits on a draining node.
    pub(crate) async fn must_stop_for_drain(&self, job: &Job) -> bool {
        let drained = self.host.views.borrow().keys::<NodeDrainKey>().unwrap_or_default();
        if drained.is_empty() || !job.is_application() || job.forbids(Restart::Move).is_none() {
            return false;
        }
        let Ok(job) = self.read().await else { return false };
        let Ok(view) = View::load(&*self.host.kv, TaskManagerRow::scope(&self.id, &job)).await else {
            return false;
        };
        let task_managers = TaskManagerRow::all(&view, &self.id, &job).into_iter().filter_map(|row| row.node);
        let mut nodes = task_managers.chain([self.host.options.name.clone()]);
        needs_savepoint(&job) && nodes.any(|node| drained.contains(&NodeDrainKey { node }))
    }
}
