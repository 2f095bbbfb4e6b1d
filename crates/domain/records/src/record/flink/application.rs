//! Defines the records of a Flink application: a job whose JobManager and TaskManagers run on the nodes.
//!
//! The application's job runs the JobManager. Each TaskManager is a job of engine `process` that has no run.

use std::str::FromStr;

use kv_client::{Extra, Record};
use kv_types::Revision;
use serde::{Deserialize, Serialize};

use crate::names::JobId;
use crate::record::{Exit, Job, JobState, Resources};
use crate::stored::{Extensible, UnknownFields, is_default};

/// Where a job of engine `flink` runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// On the Flink cluster that the nodes are configured with.
    Session,
    /// On a JobManager and TaskManagers of its own, which the nodes start.
    Application,
}

impl Mode {
    /// Returns the name in requests and files.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Session => "session",
            Self::Application => "application",
        }
    }
}

impl FromStr for Mode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = [Self::Session, Self::Application]
            .into_iter()
            .find(|it| it.as_str().eq_ignore_ascii_case(text.trim()));
        found.ok_or_else(|| "expected session or application".to_owned())
    }
}

/// How far an application has come whose job is held back until its deployment's previous job has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Hold {
    /// Its processes are starting.
    Starting,
    /// Its JobManager waits, and has the TaskManagers that the job needs.
    Ready,
    /// The previous job has ended, but may still have processes.
    Due,
}

/// The size and the progress of an application, in the record of its job.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Application {
    /// What the JobManager takes of its node.
    pub job_manager: Extensible<Resources>,
    /// What each TaskManager takes. It has as many Flink slots as slots of its node.
    pub task_manager: Extensible<Resources>,
    /// True once a dispatcher has written its [`FlinkApplication`], after which it can be placed.
    pub prepared: bool,
    /// The secret with its credentials, if its processes use TLS and a store token.
    pub credential: Option<String>,
    /// The line of Flink, such as `1.20`. Unless the run states it, it is that of the JobManager's first node.
    pub version: Option<String>,
    /// The numbers of its TaskManagers.
    pub task_managers: Vec<u32>,
    /// The last number that a TaskManager got; 0 before the first placement. No number is used twice.
    pub last_number: u32,
    /// The parallelism that the job has reached, which differs from its spec's during a rescale.
    pub running_parallelism: u32,
    /// True if a rescale in place would not give each operator the parallelism that main() would give it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub rescales_by_upgrade: bool,
    /// True once any TaskManager has registered with a JobManager.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_had_task_manager: bool,
    /// The TaskManagers that it keeps beyond those that its parallelism needs.
    #[serde(skip_serializing_if = "is_default")]
    pub standby: u32,
    /// True if it always has a standby JobManager, and not only during a drain.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) keeps_standby_job_manager: bool,
    /// The number of its standby JobManager, from the same sequence as those of its TaskManagers.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) standby_job_manager: Option<u32>,
    /// The TaskManagers that wait for their replacements. Both are in `task_managers`.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) leaving: Vec<Leaving>,
    /// The slots that it has in place of its parallelism, or 0. If it is set, only the job's owner removes TaskManagers.
    #[serde(skip_serializing_if = "is_default")]
    pub slots: u32,
    /// Set until its job may start, if its processes were started early.
    #[serde(skip_serializing_if = "is_default")]
    pub hold: Option<Hold>,
    /// The slots that the job's graph needs, if they are more than the run's parallelism, or 0.
    #[serde(skip_serializing_if = "is_default")]
    pub graph_slots: u32,
    /// Why it cannot have those.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) shortage: Option<String>,
    /// What a user should know of a held job that may start, such as the state that it drops.
    #[serde(skip_serializing_if = "is_default")]
    pub warnings: Vec<String>,
    /// True if the JobManager of a held job cannot read the checkpoints of the job that it is to replace.
    #[serde(skip_serializing_if = "is_default")]
    pub needs_savepoint: bool,
    /// How the job has ended. It is written before Flink deletes its HA data, so that no JobManager starts again.
    pub outcome: Option<(JobState, Exit)>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub(crate) extra: Extra,
}

/// A TaskManager that leaves a draining or cordoned node once its replacement has started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Leaving {
    pub number: u32,
    pub node: String,
    /// That of its attempt on the node.
    pub epoch: Revision,
    pub replacement: u32,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: UnknownFields,
}

impl Leaving {
    /// True for the number of the TaskManager, and for that of its replacement.
    pub(crate) fn has(&self, number: u32) -> bool {
        [self.number, self.replacement].contains(&number)
    }
}

impl Application {
    /// Returns the slots that it has at a parallelism, without those of its standbys.
    pub fn slots_for(&self, parallelism: u32) -> u32 {
        if self.slots > 0 { self.slots } else { parallelism }
    }

    /// Returns how many TaskManagers it has at a parallelism, with its standbys and the replacements for a drain.
    pub fn task_managers_for(&self, parallelism: u32) -> usize {
        let needed = u64::from(self.slots_for(parallelism)).div_ceil(self.task_manager.slots.max(1));
        usize::try_from(needed + u64::from(self.standby) + self.leaving.len() as u64).unwrap_or(usize::MAX)
    }

    /// Returns how many of its TaskManagers must be registered for its job to run.
    pub fn needed_task_managers(&self) -> usize {
        self.task_managers.len().saturating_sub(self.standby as usize + self.leaving.len())
    }

    /// True while a drain replaces one of its TaskManagers.
    pub fn has_leaving_task_manager(&self) -> bool {
        !self.leaving.is_empty()
    }

    /// Removes the other TaskManagers. If one of a leaving TaskManager and its replacement goes, the other is needed.
    pub(crate) fn retain_task_managers(&mut self, is_kept: impl Fn(u32) -> bool) {
        self.task_managers.retain(|number| is_kept(*number));
        self.leaving.retain(|pair| is_kept(pair.number) && is_kept(pair.replacement));
    }
}

/// The state with which a JobManager compares the job that it holds back.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StateCheck {
    /// A checkpoint or savepoint, or `None` if the state has none yet.
    pub path: Option<String>,
    /// True if the job starts from exactly that one, and not from a later one of a running job.
    pub is_final: bool,
    /// Where that running job keeps the names of its operators, relative to the state directory.
    pub writer_dir: Option<String>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: UnknownFields,
}

/// Makes a job one TaskManager of an application, or its standby JobManager.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskManager {
    /// The application's job.
    pub application: JobId,
    /// Its number in the application, from 1.
    pub number: u32,
    /// As [`Application::version`].
    pub version: String,
    /// As [`Application::credential`].
    pub credential: Option<String>,
    /// The deployment that has started the application, if any.
    pub deployment: Option<String>,
    /// The approximate size of the state on its node's disk, or 0 if there is little.
    #[serde(default, skip_serializing_if = "is_default")]
    pub local_state_bytes: u64,
    /// The epoch of the attempt that it was created to replace, or 0.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) replaces_epoch: Revision,
    /// The [`Self::series_number`] of the TaskManager that it was created to replace.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) inherited_number: Option<u32>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub(crate) extra: Extra,
}

impl TaskManager {
    /// After more failures in a row, its node or its local state may be the cause, so it starts without either.
    pub const MAX_FAILURES_IN_PLACE: u32 = 3;

    /// Returns its number in the labels of its metrics, whose series continue after a drain.
    pub fn series_number(&self) -> u32 {
        self.inherited_number.unwrap_or(self.number)
    }

    /// Returns the job of an application's TaskManager.
    pub fn job_id(application: &JobId, number: u32) -> JobId {
        let hash = blake3::hash(format!("{application}/taskmanager/{number}").as_bytes());
        JobId::from_random(hash.as_bytes()[..16].iter().fold(0, |id, byte| id << 8 | u128::from(*byte)))
    }
}

/// `/job-application/<jobId>`: exists from before an application's first process until its keys are deleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlinkApplication {
    /// A random key that signs the links to its web UI.
    pub ui_key: String,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Record for FlinkApplication {}

impl FlinkApplication {
    /// Returns a copy whose tickets are valid only together with `holder`, which names a caller's credential.
    #[must_use]
    pub fn for_holder(&self, holder: &str) -> Self {
        Self { ui_key: format!("{}{holder}", self.ui_key), extra: Extra::default() }
    }

    /// Returns a ticket for its web UI that is valid until that time.
    pub fn ticket(&self, until_ms: u64) -> String {
        format!("{until_ms}-{}", self.signature(until_ms).to_hex())
    }

    /// True for one of its tickets that has not expired.
    pub fn accepts(&self, ticket: &str, now_ms: u64) -> bool {
        let Some((until_ms, signature)) = ticket.split_once('-') else { return false };
        // Hashes are compared in constant time.
        let is_signed =
            |until_ms| blake3::Hash::from_hex(signature).is_ok_and(|it| it == self.signature(until_ms));
        until_ms.parse().is_ok_and(|until_ms| now_ms < until_ms && is_signed(until_ms))
    }

    fn signature(&self, until_ms: u64) -> blake3::Hash {
        blake3::keyed_hash(blake3::hash(self.ui_key.as_bytes()).as_bytes(), &until_ms.to_be_bytes())
    }

    /// Names the secret with an application's store token and CA. Because of the colon, no run can refer to it.
    pub fn secret_name(application: &JobId) -> String {
        format!("flink-application:{application}")
    }
}

impl Job {
    /// Returns why the job of an application may not start yet, although its processes may run.
    pub fn hold(&self) -> Option<Hold> {
        self.application()?.hold
    }

    pub(crate) fn set_hold(&mut self, hold: Option<Hold>) {
        if let Some(application) = self.application_mut() {
            application.hold = hold;
        }
    }

    /// Returns how many TaskManagers the job needs if its application has this size. A check needs none.
    pub fn wanted_task_managers(&self, application: &Application) -> usize {
        if self.kind.is_check() { 0 } else { application.task_managers_for(self.spec.parallelism) }
    }

    /// Returns the numbers of the TaskManagers of the job's application.
    pub fn task_manager_numbers(&self) -> &[u32] {
        self.application().map_or(&[], |application| &application.task_managers)
    }

    /// Returns the deployment in whose directory an application keeps its state. An adopted one stays in its run's.
    pub fn state_deployment(&self) -> Option<String> {
        self.membership.as_ref().filter(|member| !member.adopted).map(|member| member.deployment.clone())
    }

    /// Returns the job of an application's standby JobManager. `id` is this job's.
    pub fn standby_job(&self, id: &JobId) -> Option<JobId> {
        Some(TaskManager::job_id(id, self.application()?.standby_job_manager?))
    }

    /// Returns the name of the secret with the credentials of the job's application.
    pub fn application_credential(&self) -> Option<String> {
        self.application().map_or_else(|| self.task_manager()?.credential.clone(), |it| it.credential.clone())
    }

    /// Returns the numbers and the jobs of an application's TaskManagers. `id` is this job's.
    pub fn task_manager_jobs(&self, id: &JobId) -> Vec<(u32, JobId)> {
        self.task_manager_numbers().iter().map(|number| (*number, TaskManager::job_id(id, *number))).collect()
    }
}
