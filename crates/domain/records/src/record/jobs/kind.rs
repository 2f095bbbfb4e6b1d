//! Defines what a job runs.
//!
//! The record has no tag for it. A job with the field `application` or `task_manager` is a process of a Flink application,
//! and a flag in that object selects the variant. The kind of any other job follows from its engine.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::record::{Application, Engine, Job, TaskManager};
use crate::stored::is_default;

/// What a job runs, with the state that only such a job has. A job never changes its kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JobKind {
    /// A program whose process is the job.
    Process,
    /// A job on a Flink session cluster, which outlives its owners.
    SessionJob,
    /// The JobManager of an application. With [`Application::hold`], it does not start its job yet.
    Application(Box<Application>),
    /// A JobManager without TaskManagers, which runs main(), reports on the job's graph and ends.
    Check(Box<Application>),
    /// A TaskManager of an application, whether it has tasks or is spare.
    TaskManager(Box<TaskManager>),
    /// The standby JobManager of an application.
    Standby(Box<TaskManager>),
}

impl JobKind {
    /// Returns the kind of a job that is no process of an application.
    pub(crate) fn of(engine: Engine) -> Self {
        match engine {
            Engine::Process => Self::Process,
            Engine::Flink => Self::SessionJob,
        }
    }

    /// True for a JobManager that only checks its job.
    pub fn is_check(&self) -> bool {
        matches!(self, Self::Check(_))
    }

    /// True for a TaskManager, and false for a standby JobManager.
    pub fn is_task_manager(&self) -> bool {
        matches!(self, Self::TaskManager(_))
    }

    /// True for a standby JobManager, and false for a spare TaskManager.
    pub fn is_standby(&self) -> bool {
        matches!(self, Self::Standby(_))
    }

    /// True for every process of a Flink application.
    pub fn is_flink_process(&self) -> bool {
        !matches!(self, Self::Process | Self::SessionJob)
    }

    /// True for a TaskManager or a standby JobManager. Such a job serves another job's application, and has no run.
    pub fn is_auxiliary(&self) -> bool {
        matches!(self, Self::TaskManager(_) | Self::Standby(_))
    }

    /// True for a JobManager that may not start its job.
    pub fn holds_job_back(&self) -> bool {
        match self {
            Self::Application(application) => application.hold.is_some(),
            Self::Check(_) => true,
            Self::Process | Self::SessionJob | Self::TaskManager(_) | Self::Standby(_) => false,
        }
    }

    /// Names the job's process in a sentence.
    pub(crate) fn process_name(&self) -> &'static str {
        match self {
            Self::Process | Self::SessionJob => "main()",
            Self::Application(_) | Self::Check(_) => "the JobManager",
            Self::TaskManager(_) => "the TaskManager",
            Self::Standby(_) => "the standby JobManager",
        }
    }
}

impl Job {
    /// True if the job runs the JobManager of an application or of a check.
    pub fn is_application(&self) -> bool {
        self.application().is_some()
    }

    /// Returns the state of the application whose JobManager the job runs, also for a check.
    pub fn application(&self) -> Option<&Application> {
        match &self.kind {
            JobKind::Application(application) | JobKind::Check(application) => Some(application),
            JobKind::Process | JobKind::SessionJob | JobKind::TaskManager(_) | JobKind::Standby(_) => None,
        }
    }

    pub(crate) fn application_mut(&mut self) -> Option<&mut Application> {
        match &mut self.kind {
            JobKind::Application(application) | JobKind::Check(application) => Some(application),
            JobKind::Process | JobKind::SessionJob | JobKind::TaskManager(_) | JobKind::Standby(_) => None,
        }
    }

    /// Replaces the state of the job's application. It does nothing for a job of another kind.
    pub(crate) fn update_application(&mut self, updated: Application) {
        if let Some(application) = self.application_mut() {
            *application = updated;
        }
    }

    /// Returns the job's place in its application, if it is a TaskManager or a standby JobManager.
    pub fn task_manager(&self) -> Option<&TaskManager> {
        match &self.kind {
            JobKind::TaskManager(member) | JobKind::Standby(member) => Some(member),
            JobKind::Process | JobKind::SessionJob | JobKind::Application(_) | JobKind::Check(_) => None,
        }
    }

    pub(crate) fn task_manager_mut(&mut self) -> Option<&mut TaskManager> {
        match &mut self.kind {
            JobKind::TaskManager(member) | JobKind::Standby(member) => Some(member),
            JobKind::Process | JobKind::SessionJob | JobKind::Application(_) | JobKind::Check(_) => None,
        }
    }

    /// Returns the line of Flink of an application's process, once that is known.
    pub(crate) fn flink_line(&self) -> Option<&str> {
        match &self.kind {
            JobKind::Application(application) | JobKind::Check(application) => application.version.as_deref(),
            JobKind::TaskManager(member) | JobKind::Standby(member) => Some(&member.version),
            JobKind::Process | JobKind::SessionJob => None,
        }
    }
}

#[derive(Serialize, Deserialize)]
struct StoredKind<A, T> {
    #[serde(skip_serializing_if = "Option::is_none")]
    application: Option<StoredApplication<A>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    task_manager: Option<StoredTaskManager<T>>,
}

#[derive(Serialize, Deserialize)]
struct StoredApplication<A> {
    #[serde(default, skip_serializing_if = "is_default")]
    is_check: bool,
    #[serde(flatten)]
    fields: A,
}

#[derive(Serialize, Deserialize)]
struct StoredTaskManager<T> {
    #[serde(default, skip_serializing_if = "is_default")]
    is_job_manager: bool,
    #[serde(flatten)]
    fields: T,
}

impl Serialize for JobKind {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut stored = StoredKind { application: None, task_manager: None };
        match self {
            Self::Process | Self::SessionJob => {}
            Self::Application(fields) | Self::Check(fields) => {
                stored.application = Some(StoredApplication { is_check: self.is_check(), fields });
            }
            Self::TaskManager(fields) | Self::Standby(fields) => {
                stored.task_manager = Some(StoredTaskManager { is_job_manager: self.is_standby(), fields });
            }
        }
        stored.serialize(serializer)
    }
}

/// A session job is read as a process. Decoding the whole [`Job`] corrects that, because it also has the engine.
impl<'de> Deserialize<'de> for JobKind {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let StoredKind { application, task_manager } = StoredKind::deserialize(deserializer)?;
        Ok(match (application, task_manager) {
            (Some(StoredApplication { is_check: false, fields }), _) => Self::Application(fields),
            (Some(StoredApplication { is_check: true, fields }), _) => Self::Check(fields),
            (None, Some(StoredTaskManager { is_job_manager: false, fields })) => Self::TaskManager(fields),
            (None, Some(StoredTaskManager { is_job_manager: true, fields })) => Self::Standby(fields),
            (None, None) => Self::Process,
        })
    }
}
