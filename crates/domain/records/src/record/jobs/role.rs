//! Derives what a job runs from the fields of its record.

use crate::names::JobId;
use crate::record::{Engine, Job};

/// What a job runs. It is not stored. Only a held job changes its role: it becomes a JobManager when it is released.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JobRole {
    /// A program whose process is the job.
    Process,
    /// A job on a Flink session cluster, which outlives its owners.
    SessionJob,
    /// The JobManager of an application.
    JobManager,
    /// A JobManager that holds its job back until its deployment's previous job has ended.
    HeldJob,
    /// A JobManager without TaskManagers, which runs main(), reports on the job's graph and ends.
    Check,
    /// A TaskManager of an application, whether it has tasks or is spare.
    TaskManager,
    /// The standby JobManager of the application with this id.
    Standby(JobId),
}

impl JobRole {
    /// True for every process of a Flink application.
    pub fn is_flink_process(&self) -> bool {
        !matches!(self, Self::Process | Self::SessionJob)
    }

    /// True for a TaskManager or a standby JobManager. Such a job serves another job's application, and has no run.
    pub fn is_auxiliary(&self) -> bool {
        matches!(self, Self::TaskManager | Self::Standby(_))
    }

    /// True for a JobManager that may not start its job.
    pub fn holds_job_back(&self) -> bool {
        matches!(self, Self::HeldJob | Self::Check)
    }

    /// Names the job's process in a sentence.
    pub(crate) fn process_name(&self) -> &'static str {
        match self {
            Self::Process | Self::SessionJob => "main()",
            Self::JobManager | Self::HeldJob | Self::Check => "the JobManager",
            Self::TaskManager => "the TaskManager",
            Self::Standby(_) => "the standby JobManager",
        }
    }
}

impl Job {
    /// Returns what the job runs.
    pub fn role(&self) -> JobRole {
        // The scheduler and the lists ask for every job's role, so this looks at single fields instead of parsing all.
        if let Some(application) = self.extra.get("application") {
            if application["is_check"] == true {
                JobRole::Check
            } else if application["hold"].is_null() {
                JobRole::JobManager
            } else {
                JobRole::HeldJob
            }
        } else if let Some(member) = self.extra.get("task_manager") {
            if member["is_job_manager"] == true
                && let Some(standby) = self.task_manager()
            {
                JobRole::Standby(standby.application)
            } else {
                JobRole::TaskManager
            }
        } else {
            match self.spec.engine {
                Engine::Process => JobRole::Process,
                Engine::Flink => JobRole::SessionJob,
            }
        }
    }

    /// True if the job runs the JobManager of an application.
    pub fn is_application(&self) -> bool {
        matches!(self.role(), JobRole::JobManager | JobRole::HeldJob | JobRole::Check)
    }
}
