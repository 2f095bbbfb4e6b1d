//! Derives what users are told about a deployment.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::jobs::NEWEST_STATE;
use crate::record::{
    Activity, Deployment, Generation, GenerationVerdict, Goal, Job, JobState, Problem, SavedState, StartFrom,
    UpgradeMode, WaitReason,
};

/// What a deployment is doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
#[schema(as = DeploymentState)]
pub enum Status {
    /// Its first job, or the one after a suspension, is not healthy yet.
    Starting,
    /// The job of the desired generation is healthy.
    Running,
    /// A new generation is replacing a healthy one.
    Upgrading,
    /// The last healthy generation is replacing one that failed.
    RollingBack,
    /// Its job has failed, and it or Flink is starting it again.
    Restarting,
    /// Its job is being stopped.
    Suspending,
    /// It has no job until it is resumed.
    Suspended,
    /// Its state cannot be found, and a user must name another.
    Blocked,
    /// Its job has reached the end of its input.
    Finished,
    /// Its job is being stopped, and then it is deleted.
    Deleting,
}

impl Status {
    /// Every status, in the order of the declaration.
    pub const ALL: [Self; 10] = [
        Self::Starting,
        Self::Running,
        Self::Upgrading,
        Self::RollingBack,
        Self::Restarting,
        Self::Suspending,
        Self::Suspended,
        Self::Blocked,
        Self::Finished,
        Self::Deleting,
    ];

    /// Returns the name that metrics and the console use.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Upgrading => "upgrading",
            Self::RollingBack => "rolling-back",
            Self::Restarting => "restarting",
            Self::Suspending => "suspending",
            Self::Suspended => "suspended",
            Self::Blocked => "blocked",
            Self::Finished => "finished",
            Self::Deleting => "deleting",
        }
    }
}

/// Whether a deployment makes progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum DeploymentHealth {
    /// Its job runs, and has no problem.
    Healthy,
    /// It has at least one problem.
    Unhealthy,
    /// Its job is starting or stopping, and has no problem so far.
    Pending,
    /// It is suspended or finished.
    Inactive,
}

impl DeploymentHealth {
    /// Returns the name that JSON uses.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Unhealthy => "unhealthy",
            Self::Pending => "pending",
            Self::Inactive => "inactive",
        }
    }
}

impl Deployment {
    /// Returns whether the deployment makes progress.
    pub fn health(&self) -> DeploymentHealth {
        let is_running = self.current.as_ref().is_some_and(|current| current.activity == Activity::Running);
        match self.status() {
            Status::Suspended | Status::Finished => DeploymentHealth::Inactive,
            _ if !self.health.problems.is_empty() => DeploymentHealth::Unhealthy,
            Status::Running if is_running => DeploymentHealth::Healthy,
            _ => DeploymentHealth::Pending,
        }
    }

    /// Returns why the deployment is unhealthy, with the likeliest root cause first.
    pub fn problems(&self) -> &[Problem] {
        if self.health() == DeploymentHealth::Unhealthy { &self.health.problems } else { &[] }
    }

    /// Returns how often its job was started again without a request. Restarts inside Flink do not count.
    pub fn restarts(&self) -> u64 {
        self.health.restarts
    }

    /// Returns what the deployment is doing.
    pub fn status(&self) -> Status {
        let own = self.current.as_ref().filter(|it| it.generation == self.desired && !it.phase.is_stopping());
        let verdict = self.generation(self.desired).map(|it| &it.verdict);
        let has_fallen_back =
            self.failure.is_some() && self.generations.last().is_some_and(|last| last.number > self.desired);
        match own {
            _ if self.goal.is_deletion() => Status::Deleting,
            _ if self.goal == Goal::Suspend && self.current.is_some() => Status::Suspending,
            _ if self.goal == Goal::Suspend => Status::Suspended,
            None if self.finished == Some(self.desired) => Status::Finished,
            None if self.missing_state("").is_some() => Status::Blocked,
            Some(own)
                if own.activity == Activity::Restarting && verdict != Some(&GenerationVerdict::Pending) =>
            {
                Status::Restarting
            }
            Some(own) if own.phase.is_confirming() => Status::Starting,
            Some(own) if own.phase.is_healthy() => Status::Running,
            _ if verdict == Some(&GenerationVerdict::Pending) && self.stable.is_some() => Status::Upgrading,
            _ if has_fallen_back && self.failures == 0 => Status::RollingBack,
            _ if self.failure.is_some() => Status::Restarting,
            _ => Status::Starting,
        }
    }

    /// Returns why the deployment with this name does not start its desired generation, and what to do about it.
    pub fn waits_for(&self, name: &str) -> Option<String> {
        self.missing_state(name)
            .filter(|_| self.finished != Some(self.desired))
            .or_else(|| self.obstacle.clone())
    }

    /// True while it is between two steady states, which it leaves only through a dispatcher's reconcilers.
    pub fn awaits_step(&self) -> bool {
        !matches!(self.status(), Status::Running | Status::Suspended | Status::Blocked | Status::Finished)
    }

    /// Returns its last failure or, while its job runs, that of its last periodic savepoint.
    pub fn last_failure(&self) -> Option<&str> {
        let savepoint = self.savepoint_failure.as_deref().filter(|_| self.status() == Status::Running);
        self.failure.as_deref().or(savepoint)
    }

    /// Returns what needs an operator's attention. `job` is its live job.
    pub fn problem(&self, name: &str, job: Option<&Job>) -> Option<String> {
        // After an upgrade that was given up, the old job is as healthy as before.
        let is_abandoned = self.generations.last().is_some_and(|last| last.number > self.desired);
        let cause = match self.status() {
            Status::Running if is_abandoned => self.savepoint_failure.as_deref(),
            Status::Restarting => job.and_then(Job::wait_or_failure).or(self.last_failure()),
            _ => self.last_failure(),
        };
        self.waits_for(name).or_else(|| cause.map(Into::into))
    }

    /// Returns the state that the next job starts from, unless the current one leaves another.
    pub(super) fn next_state(&self) -> SavedState {
        match &self.start {
            Some((_, StartFrom::Savepoint(path))) => SavedState::at(path.clone()),
            Some((_, StartFrom::Adopt(job))) => {
                SavedState::Missing(format!("the adopted job {job} has left no checkpoint or savepoint"))
            }
            None if self.is_stateful() => self.state.clone(),
            None | Some((_, StartFrom::Empty)) => SavedState::Empty,
        }
    }

    /// Returns the advice for a deployment that has no job and no state to start one from.
    pub(super) fn missing_state(&self, name: &str) -> Option<String> {
        let SavedState::Missing(reason) = self.next_state() else { return None };
        let last = self
            .savepoints
            .last()
            .filter(|last| !reason.contains(&last.path))
            .map(|last| format!(" (the last one is {})", last.path))
            .unwrap_or_default();
        (self.current.is_none() && self.start.is_none()).then(|| format!(
            "{reason}: run metactl deployment resume {name} with --from-savepoint PATH{last}, or with --without-state to start empty"
        ))
    }

    /// Describes the state that the next job starts from.
    pub fn describe_start(&self) -> String {
        let live = self.job().filter(|_| self.start.is_none() && self.is_stateful());
        // Such a job is ended without a savepoint.
        let is_starting = (self.current.as_ref())
            .is_some_and(|current| !current.phase.is_healthy() && current.activity != Activity::Running);
        match (&self.start, live, self.next_state()) {
            (Some((_, StartFrom::Adopt(job))), ..) => format!("the running job {job}, which is adopted"),
            (_, Some(job), state) if is_starting => {
                format!("{}, unless job {job}, which is not running, leaves newer state", state.describe())
            }
            (_, Some(job), _) if self.current.as_ref().is_some_and(|current| self.is_rescale(current)) => {
                format!("the state of job {job}, which is rescaled in place if Flink can")
            }
            (_, Some(job), _) if self.policy.upgrade_mode == UpgradeMode::LastState => {
                format!("the last checkpoint of job {job}")
            }
            (_, Some(job), _) => format!("the savepoint with which job {job} stops"),
            (.., state) => state.describe(),
        }
    }

    /// Returns `pending`, `healthy`, `failed`, or `superseded` for a generation that was replaced before it had a verdict.
    pub fn verdict_of(&self, generation: &Generation) -> &'static str {
        match generation.verdict {
            GenerationVerdict::Healthy => "healthy",
            // Until its job has ended, a checkpoint may turn up that makes it healthy.
            GenerationVerdict::Failed(_)
                if self.desired < generation.number && self.is_current(generation) =>
            {
                "pending"
            }
            GenerationVerdict::Failed(_) => "failed",
            GenerationVerdict::Pending
                if generation.number == self.desired || self.is_current(generation) =>
            {
                "pending"
            }
            GenerationVerdict::Pending => "superseded",
        }
    }

    fn is_current(&self, generation: &Generation) -> bool {
        self.current.as_ref().is_some_and(|current| current.generation == generation.number)
    }
}

impl SavedState {
    /// Describes it as what a job starts from.
    pub(super) fn describe(&self) -> String {
        match self {
            Self::Empty => "empty state".to_owned(),
            Self::At { path, .. } if path == NEWEST_STATE => {
                "the newest state in its state directory".to_owned()
            }
            Self::At { path, .. } => path.clone(),
            Self::Missing(reason) => format!("a state that you must name, because {reason}"),
        }
    }
}

impl Job {
    /// Returns what the job waits for. While its next attempt starts, that is the failure of the last one.
    pub fn wait_or_failure(&self) -> Option<&str> {
        if self.waiting.is_some() || self.state == JobState::Running || self.was_interrupted() {
            return self.waiting.as_deref();
        }
        self.last_failure.as_ref().map(|exit| exit.text.as_str()).filter(|text| !text.is_empty())
    }

    /// Like [`Self::wait_or_failure`], with a wait reason in its wording for users.
    pub fn wait_or_failure_message(&self) -> Option<String> {
        self.waiting.as_ref().map(WaitReason::message).or_else(|| self.wait_or_failure().map(str::to_owned))
    }
}
