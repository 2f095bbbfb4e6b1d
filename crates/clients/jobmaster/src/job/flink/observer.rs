//! Reads one job's state from the Flink cluster, and records what the job waits for.

use client_runtime::now_ms;
use flink_api::cluster::ClusterError;
use flink_api::responses::JobStatus;
use records::jobs::{report_health_at, say_waiting_at};
use records::keys::JobKey;
use records::record::{JobState, WaitCause, WaitReason};
use records::{JobId, Scope};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::engine::flink::{Activity, Flink, JobsPoll};
use crate::job::owner::Owner;

/// The job as of one poll.
#[derive(Default)]
pub(super) struct Observation {
    /// Flink's state of the job, or `None` if the cluster does not have it.
    pub state: Option<JobStatus>,
    /// What the cluster's overview adds, if it was available.
    pub activity: Option<Activity>,
    /// Id and state of each further job that the same main() submitted.
    pub further: Vec<(String, JobStatus)>,
}

/// One JobMaster's view of the cluster.
pub(super) struct ClusterObserver<'a> {
    owner: &'a Owner,
    flink: &'a Flink,
    polls: watch::Receiver<Option<JobsPoll>>,
    /// When a request to the cluster last failed.
    pub last_outage: Option<Instant>,
    /// Whether the next observation hurries its poll.
    pub is_urgent: bool,
    /// Why a TaskManager that an application needs is not registered.
    pub missing_task_manager: Option<watch::Receiver<Option<String>>>,
}

impl<'a> ClusterObserver<'a> {
    pub(crate) fn new(owner: &'a Owner, flink: &'a Flink) -> Self {
        Self {
            owner,
            flink,
            polls: flink.polls(),
            last_outage: None,
            is_urgent: false,
            missing_task_manager: None,
        }
    }

    /// The job in the first successful poll that starts after this call. Flink's list can omit a live job.
    pub(crate) async fn listed(&mut self) -> Observation {
        let since = Instant::now();
        if std::mem::take(&mut self.is_urgent) {
            self.flink.hurry();
        }
        loop {
            let poll = self.polls.borrow_and_update().clone();
            if let Some(poll) = poll.filter(|poll| poll.began >= since) {
                let id = self.owner.id.as_str();
                match poll.jobs {
                    Ok(jobs) => {
                        let activity = poll.activity.get(id).copied();
                        let mut further = Vec::new();
                        for id in poll.derived.of(id) {
                            if !self.has_record(id).await {
                                further.push((id.to_owned(), jobs[id]));
                            }
                        }
                        return Observation { state: jobs.get(id).copied(), activity, further };
                    }
                    Err(error) => self.report_outage(&error).await,
                }
            }
            // The sender lives as long as the node.
            let _ = self.polls.changed().await;
        }
    }

    /// Like [`Self::listed`], but a job is only missing if its own status confirms that.
    pub(crate) async fn confirmed(&mut self) -> Observation {
        loop {
            let listed = self.listed().await;
            if listed.state.is_some() {
                return listed;
            }
            match self.flink.status(&self.owner.id).await {
                Ok(state) => return Observation { state, ..listed },
                Err(error) => self.report_outage(&error).await,
            }
        }
    }

    /// Records the first error of an outage, and leaves the job's state as it is.
    pub(crate) async fn report_outage(&mut self, error: &ClusterError) {
        self.last_outage = Some(Instant::now());
        if self.owner.cached().is_some_and(|job| job.wait_cause() == Some(WaitCause::FlinkOutage)) {
            return;
        }
        tracing::warn!(%error, "waiting for the Flink cluster");
        let (id, epoch, reason) =
            (&self.owner.id, self.owner.epoch, WaitReason::flink_outage(&error.to_string()));
        self.owner.note(|view| say_waiting_at(view, id, epoch, Some(&reason), now_ms())).await;
    }

    pub(crate) fn why_task_manager_is_missing(&self) -> Option<String> {
        self.missing_task_manager.as_ref().and_then(|cause| cause.borrow().clone())
    }

    /// Adds the failure of a missing TaskManager to a reason, because it is probably the cause.
    pub(crate) fn with_task_manager_failure(&self, reason: WaitReason) -> WaitReason {
        match self.why_task_manager_is_missing() {
            Some(failure) => reason.followed_by(&format!("; {failure}")),
            None => reason,
        }
    }

    /// Records what the job waits for, or that it no longer waits.
    pub(crate) async fn report(&self, waiting: Option<WaitReason>) {
        let is_restarting = self.recorded().is_some_and(|(is_restarting, _)| is_restarting);
        self.report_health(is_restarting, waiting).await;
    }

    /// Like [`Self::report`], and records the job as RUNNING.
    pub(crate) async fn report_running(&self, waiting: Option<WaitReason>) {
        self.report_health(false, waiting).await;
    }

    /// Like [`Self::report`], and records the job as RESTARTING.
    pub(crate) async fn report_restarting(&self, waiting: Option<WaitReason>) {
        self.report_health(true, waiting).await;
    }

    async fn report_health(&self, is_restarting: bool, waiting: Option<WaitReason>) {
        if self.recorded() == Some((is_restarting, waiting.clone())) {
            return;
        }
        tracing::info!(is_restarting, waiting = waiting.as_deref(), "the job's status changed");
        let (id, epoch) = (&self.owner.id, self.owner.epoch);
        self.owner
            .note(|view| report_health_at(view, id, epoch, is_restarting, waiting.as_ref(), now_ms()))
            .await;
    }

    /// Whether a job belongs to a run of its own: users can choose ids that look derived. Such a job may be on
    /// any node or have ended, so the watch cache does not know it.
    async fn has_record(&self, id: &str) -> bool {
        let Ok(job) = id.parse::<JobId>() else { return false };
        let key = JobKey { job };
        let view = self.owner.session.load(&*self.owner.node.kv, Scope::default().and_key(&key)).await;
        !matches!(view.and_then(|view| view.created_at(&key)), Ok(None))
    }

    /// Whether the record says RESTARTING, and its wait reason. The watch cache may lag; the next poll corrects that.
    fn recorded(&self) -> Option<(bool, Option<WaitReason>)> {
        let job = self.owner.cached()?;
        Some((job.state == JobState::Restarting, job.waiting))
    }
}
