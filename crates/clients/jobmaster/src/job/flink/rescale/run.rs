//! Applies a change of the parallelism in an application's run to its running job.

use records::applications::report;
use records::record::{Application, Job, JobState};

use super::Rescaler;

pub(super) fn is_in_progress(job: &Job) -> bool {
    job.application().is_some_and(|application| application.running_parallelism != job.spec.parallelism)
}

impl Rescaler<'_> {
    /// Records whether the run's parallelism can be changed in place. Returns false until that is known.
    pub(super) async fn classify(&self, job: &Job) -> bool {
        let Some(application) = job.application() else { return true };
        let Ok(Some(is_possible)) = self.flink.cluster.can_rescale(self.owner.id.as_str()).await else {
            return false;
        };
        if application.rescales_by_upgrade == is_possible {
            self.report(|application| application.rescales_by_upgrade = !is_possible).await;
        }
        true
    }

    /// Takes one step towards the run's parallelism, once the TaskManagers for it are registered.
    pub(super) async fn follow_run(&self, job: &Job) {
        let (cluster, wanted) = (&self.flink.cluster, job.spec.parallelism);
        let each = job.application().map_or(0, |application| application.task_manager.slots);
        let present = cluster.task_managers().await.unwrap_or_default().len() as u64;
        if present * each < wanted.into() {
            return;
        }
        // Written first, so that a rollback to the old parallelism also reaches Flink.
        self.report(|application| application.running_parallelism = 0).await;
        match cluster.rescale(self.owner.id.as_str(), wanted).await {
            // The generation would become healthy while the record still shows the rescale's restart, which looks like a failure.
            Ok(true) if !self.owner.read().await.is_ok_and(|job| job.state == JobState::Running) => {}
            Ok(true) => self.report(|application| application.running_parallelism = wanted).await,
            Ok(false) => {}
            Err(error) => tracing::warn!(%error, parallelism = wanted, "failed to rescale the job; retrying"),
        }
    }

    async fn report(&self, change: impl Fn(&mut Application) + Send + Sync) {
        let owner = self.owner;
        owner.note(|view| report(view, &owner.id, owner.epoch, &change)).await;
    }
}
