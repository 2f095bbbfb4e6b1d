//! Defines the requests and responses about deployments.

use std::collections::BTreeMap;

use records::JobId;
use records::deployments::{DeploymentHealth, Status, run_fields};
use records::ownership::{Owned as _, team_owner};
use records::progress::{Sample, Totals};
use records::record::{
    Deployment, DeploymentEvent, DeploymentPolicy, DeploymentSavepoint, Generation, GenerationVerdict,
    Problem, ScalingStatus, StateSnapshot,
};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::RunRequest;

/// What a deployment is to run, and how it is upgraded.
#[derive(Debug, Default, Serialize, ToSchema)]
pub struct DeploymentRequest {
    /// The settings, which all have defaults.
    #[serde(flatten)]
    pub policy: DeploymentPolicy,
    /// The run, without `triggerId` and `jobId`. Its `savepointPath` applies only until a generation is healthy.
    pub run: RunRequest,
}

/// The deployments, ordered by name.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct Deployments {
    /// One row for each readable deployment.
    pub deployments: Vec<DeploymentRow>,
    /// The names of those whose record cannot be read.
    pub unreadable: Vec<String>,
}

/// What a deployment is doing.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct DeploymentRow {
    /// Its name.
    pub name: String,
    /// Its state.
    pub status: Status,
    /// What it or its job waits for.
    pub waiting: Option<String>,
    /// The last failure since its last change or its last healthy job.
    pub failure: Option<String>,
    /// The generation that is to run.
    pub generation: u32,
    /// The engine of its jobs: `flink` or `process`.
    pub engine: String,
    /// Its job, if it has one.
    pub job: Option<JobId>,
    /// The user who created it, and who owns it unless a team does. Null if it was created without authentication.
    pub created_by: Option<String>,
    /// The team that owns it. Absent if a user does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<String>,
    /// Whether it makes progress.
    #[serde(default)]
    pub health: Option<DeploymentHealth>,
    /// Why it is unhealthy, with the likeliest root cause first.
    #[serde(default)]
    pub problems: Vec<Problem>,
    /// The latest measurement of its Flink job. Null if there is no recent one.
    #[serde(default)]
    pub totals: Option<Totals>,
}

impl DeploymentRow {
    /// Returns the owner: `team:NAME`, or without a team the creator.
    pub fn owner(&self) -> Option<String> {
        self.team.as_deref().map(team_owner).or_else(|| self.created_by.clone())
    }

    /// Describes the deployment with this name. `job_waits` is the wait reason of its job.
    pub fn new(name: &str, record: &Deployment, job_waits: Option<String>) -> Self {
        let engine = record.generations.last().map(|last| last.run.spec.engine).unwrap_or_default();
        Self {
            name: name.to_owned(),
            status: record.status(),
            waiting: record.waits_for(name).or(job_waits),
            failure: record.last_failure().map(Into::into),
            generation: record.desired,
            engine: engine.as_str().to_owned(),
            job: record.job().cloned(),
            created_by: record.created_by().map(Into::into),
            team: record.team().map(Into::into),
            health: Some(record.health()),
            problems: record.problems().to_vec(),
            totals: None,
        }
    }

    /// Explains why the deployment has no recent sample, as a message for users.
    pub fn why_not_sampled(&self) -> &'static str {
        match self.status {
            _ if self.engine != "flink" => "only Flink jobs are measured, and this is a plain process",
            Status::Suspended => "the deployment is suspended",
            Status::Finished => "the job has finished",
            _ if self.job.is_none() => "the deployment has no job at the moment",
            Status::Running => "the job has just started, or Flink does not respond",
            _ => "the job is starting or stopping",
        }
    }
}

/// The measurements of a deployment's Flink job.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct DeploymentMetrics {
    /// What the deployment is doing.
    pub deployment: DeploymentRow,
    /// The latest measurement. Null if there is no recent one of the current job.
    pub sample: Option<Sample>,
    /// The last hour, oldest first, as far as this dispatcher has run. It has every measurement of the last ten minutes,
    /// and about one a minute before. Points that are more than 100 seconds apart have a gap between them.
    pub history: Vec<Totals>,
}

/// A deployment with its settings, state and history.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct DeploymentDetails {
    /// What it is doing.
    #[serde(flatten)]
    pub row: DeploymentRow,
    /// Its settings.
    pub policy: DeploymentPolicy,
    /// The fields of the desired generation's run. Empty unless the caller may change the deployment.
    pub run: BTreeMap<String, String>,
    /// The SQL or Python script of that run. Absent for a JAR, and if `run` is empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub script: Option<String>,
    /// Why the script could not be read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub script_error: Option<String>,
    /// The state that its next job starts from, as a message for users.
    pub starts_from: String,
    /// The latest checkpoint of its job.
    pub checkpoint: Option<StateSnapshot>,
    /// Its recent savepoints, oldest first.
    pub savepoints: Vec<DeploymentSavepoint>,
    /// Its recent generations, oldest first.
    pub generations: Vec<GenerationRow>,
    /// Its last 20 events, oldest first.
    #[serde(default)]
    pub events: Vec<DeploymentEvent>,
    /// The parallelism to which its operators were scaled, its last ten rescales, and the autoscaler's advice.
    #[serde(default)]
    pub scaling: ScalingStatus,
}

impl DeploymentDetails {
    /// Describes a deployment without its run and its job's checkpoint.
    pub fn new(row: DeploymentRow, record: &Deployment) -> Self {
        let mut before = None;
        let generation = |it: &Generation| {
            let fields = run_fields(&it.run);
            let old = before.replace(fields.clone()).unwrap_or_else(|| fields.clone());
            let removed = old.keys().filter(|name| !fields.contains_key(*name));
            let changed = fields.keys().filter(|name| old.get(*name) != fields.get(*name)).chain(removed);
            GenerationRow {
                number: it.number,
                verdict: record.verdict_of(it).to_owned(),
                failure: if let GenerationVerdict::Failed(reason) = &it.verdict {
                    Some(reason.clone())
                } else {
                    None
                },
                cause: it.cause.clone(),
                changed: changed.cloned().collect(),
                jar: it.run.jar_name.clone(),
                created_by: it.user.clone(),
                created_at: it.created_at_ms,
                job: it.job.clone(),
                flink_version: it.flink().map(Into::into),
                outcome: None,
            }
        };
        let mut generations: Vec<_> = record.generations.iter().map(generation).collect();
        for generation in &mut generations {
            generation.outcome = Some(GenerationOutcome::of(&row, generation));
        }
        Self {
            row,
            policy: record.policy.clone(),
            run: BTreeMap::new(),
            script: None,
            script_error: None,
            starts_from: record.describe_start(),
            checkpoint: None,
            savepoints: record.savepoints.clone(),
            generations,
            events: record.events.clone(),
            scaling: record.scaling().clone(),
        }
    }
}

/// One version of a deployment's job.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct GenerationRow {
    /// Counts the generations, from 1.
    pub number: u32,
    /// `pending`, `healthy`, `failed` or `superseded`.
    pub verdict: String,
    /// Why it failed.
    pub failure: Option<String>,
    /// What created it, such as `apply` or `rollback to 3`.
    pub cause: String,
    /// The fields in which its run differs from that of the generation before.
    pub changed: Vec<String>,
    /// The file name of its JAR.
    pub jar: String,
    /// The user on whose behalf its jobs run.
    pub created_by: Option<String>,
    /// When it was created, in milliseconds since the Unix epoch.
    pub created_at: u64,
    /// Its latest job.
    pub job: Option<JobId>,
    /// The line of Flink that its application runs on, once that is known.
    #[serde(default)]
    pub flink_version: Option<String>,
    /// What has become of it, for a client that waits.
    #[serde(default)]
    pub outcome: Option<GenerationOutcome>,
}

/// Whether a wait for a generation is over.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum GenerationResult {
    /// It is not over.
    Pending,
    /// The generation is healthy, and its job runs, has finished or has been replaced by a later one.
    Succeeded,
    /// The generation has failed, or its job keeps failing.
    Failed,
    /// Another generation has replaced it before it was healthy.
    Superseded,
    /// The deployment's state is missing.
    Blocked,
    /// The deployment is suspended or being deleted.
    Suspended,
}

/// What has become of a generation.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct GenerationOutcome {
    /// The result, for programs.
    pub result: GenerationResult,
    /// The same as a message for users.
    pub message: String,
}

impl GenerationOutcome {
    /// Decides what has become of one generation of a deployment.
    pub fn of(row: &DeploymentRow, generation: &GenerationRow) -> Self {
        use GenerationResult::{Blocked, Failed, Pending, Succeeded, Superseded, Suspended};
        let (number, desired, state) = (generation.number, row.generation, row.status.as_str());
        let failure = generation.failure.as_deref().unwrap_or_default();
        let (result, message) = match (generation.verdict.as_str(), row.status) {
            ("failed", _) if desired == number => {
                (Failed, format!("generation {number} failed, and is retried: {failure}"))
            }
            ("failed", _) => (
                Failed,
                format!(
                    "generation {number} failed, and the deployment returns to generation {desired}: {failure}"
                ),
            ),
            ("superseded", _) => {
                (Superseded, format!("generation {number} was replaced by generation {desired}"))
            }
            ("healthy", status)
                if desired > number || matches!(status, Status::Running | Status::Finished) =>
            {
                (Succeeded, format!("generation {number} is healthy"))
            }
            (_, Status::Blocked) => (Blocked, row.waiting.clone().unwrap_or_default()),
            (_, Status::Suspended | Status::Suspending) => (
                Suspended,
                format!("the deployment is {state}, and generation {number} starts when it is resumed"),
            ),
            (_, Status::Deleting) => (Suspended, "the deployment is being deleted".to_owned()),
            ("healthy", Status::Restarting) if row.failure.is_some() || row.waiting.is_some() => {
                (Failed, row.failure.clone().or_else(|| row.waiting.clone()).unwrap_or_default())
            }
            _ => (Pending, row.waiting.clone().unwrap_or_else(|| format!("the deployment is {state}"))),
        };
        Self { result, message }
    }
}
