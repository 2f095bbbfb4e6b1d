//! Defines the autoscaler's settings, and what a deployment and its job record of their rescales.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kv_client::Extra;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::record::TimeLimit;
use crate::record::runs::quantity::Utilization;
use crate::stored::{UnknownFields, is_default};

/// What the autoscaler does with its result.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum AutoscaleMode {
    /// It rescales the job.
    #[default]
    Apply,
    /// It only reports what it would do.
    Recommend,
}

/// How the parallelism of a deployment's operators follows their load.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case", default)]
pub struct Autoscale {
    /// The highest parallelism of an operator. It is required.
    pub max_parallelism: u32,
    /// The lowest parallelism of an operator. The default is 1.
    pub min_parallelism: u32,
    /// The share of its time for which an operator's busiest subtask is to work. The default is 0.7.
    pub target_utilization: Utilization,
    /// The time within which the job is to work off its lag. The default is 10m.
    pub catch_up: TimeLimit,
    /// The time over which the load is measured. The default is 1m.
    pub window: TimeLimit,
    /// How long the job must have needed fewer slots before it gets fewer. The default is 30m.
    pub scale_down_after: TimeLimit,
    /// Whether the job is rescaled. The default is `apply`.
    pub mode: AutoscaleMode,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    #[schema(ignore)]
    pub(crate) extra: Extra,
}

impl Default for Autoscale {
    fn default() -> Self {
        Self {
            max_parallelism: 0,
            min_parallelism: 1,
            target_utilization: Utilization::DEFAULT,
            catch_up: Duration::from_secs(600).into(),
            window: Duration::from_secs(60).into(),
            scale_down_after: Duration::from_secs(1800).into(),
            mode: AutoscaleMode::default(),
            extra: Extra::new(),
        }
    }
}

/// A rescale by the autoscaler, or the result of a user's request for one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case", default)]
pub struct ScalingDecision {
    /// Counts the deployment's decisions, from 1.
    pub number: u32,
    /// When it was made, in milliseconds since the Unix epoch.
    pub at: u64,
    /// The slots that the job needed before.
    pub slots_before: u32,
    /// The slots that it needs afterwards.
    pub slots: u32,
    /// The cause and the changes, as a message for users.
    pub reason: String,
    /// True if an operator got less than was needed or requested.
    pub is_partial: bool,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    #[schema(ignore)]
    pub(crate) extra: Extra,
}

/// What the autoscaler would do, but does not.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case", default)]
pub struct ScalingAdvice {
    /// The recommendation or the limit, as a message for users.
    pub text: String,
    /// True if the job needs more than it can get. Otherwise this is a recommendation.
    pub is_limit: bool,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    #[schema(ignore)]
    pub(crate) extra: Extra,
}

/// The result of a deployment's rescales.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case", default)]
pub struct ScalingStatus {
    /// The parallelism that replaces the program's, by the id of the operator.
    pub parallelism: BTreeMap<String, u32>,
    /// The slots that the job needs with it, or 0 if it has the program's parallelism.
    pub slots: u32,
    /// The number of rescales so far.
    pub rescales: u32,
    /// True until Flink runs the job as the last decision says.
    pub is_rescaling: bool,
    /// The last decisions, oldest first.
    pub decisions: Vec<ScalingDecision>,
    /// The current recommendation or limit.
    pub advice: Option<ScalingAdvice>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    #[schema(ignore)]
    pub(crate) extra: Extra,
}

impl ScalingStatus {
    /// Returns the number of the last decision, or 0.
    pub fn last_number(&self) -> u32 {
        self.decisions.last().map_or(0, |last| last.number)
    }
}

/// What a deployment keeps of its jobs' rescales, for the next job.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct DeploymentScaling {
    pub status: ScalingStatus,
    /// The generation of the job that `status` is of.
    pub generation: u32,
    /// The last generation that is to start with the program's parallelism, or 0.
    pub reset_by: u32,
    #[serde(flatten)]
    pub extra: Extra,
}

/// A user's request for a rescale.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RescaleRequest {
    /// The id of the operator, or `None` for all.
    pub operator: Option<String>,
    /// The parallelism that it is to have.
    pub parallelism: u32,
    /// The user who asks.
    pub user: Option<String>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: UnknownFields,
}

/// An operator's throughput before it last grew, against which the growth is judged.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Baseline {
    /// Its parallelism at that time.
    pub parallelism: u32,
    /// The records that it could process in an hour, or 0 if its windows were firing.
    pub records_per_hour: u64,
    /// The records that its operators could emit in an hour of their own time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub emitted_per_hour: Option<u64>,
    /// The part of the time in which it did not wait for other operators, if it took turns with them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub turn_percent: Option<u8>,
    /// When that was measured.
    pub at_ms: u64,
    /// Whether the growth has raised its throughput, once that is known.
    pub has_helped: Option<bool>,
    /// True if a shrink had to be undone, which shows that the operator's busy time understates its load.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_hidden_load: bool,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: UnknownFields,
}

/// The state of a job's rescales, which [`crate::scaling`] describes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobScaling {
    /// The deployment's settings, except while the job is being replaced.
    pub policy: Option<Autoscale>,
    /// What the deployment copies.
    pub status: ScalingStatus,
    /// The operators that the program has fixed at 1, as seen before the job's first rescale.
    pub fixed: Option<BTreeSet<String>>,
    /// By the id of the operator.
    #[serde(skip_serializing_if = "is_default")]
    pub baselines: BTreeMap<String, Baseline>,
    /// A user's request that has no decision yet.
    #[serde(skip_serializing_if = "is_default")]
    pub request: Option<RescaleRequest>,
    /// The slots for which the owner of an application asks the dispatchers, or 0.
    #[serde(skip_serializing_if = "is_default")]
    pub requested_slots: u32,
    /// Why the application has fewer.
    #[serde(skip_serializing_if = "is_default")]
    pub shortage: Option<String>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub(crate) extra: Extra,
}

impl JobScaling {
    /// True if the job's owner has to bring it to a parallelism other than the program's, now or later.
    pub fn is_active(&self) -> bool {
        self.applies() || self.request.is_some() || !self.status.parallelism.is_empty()
    }

    /// True if the autoscaler may rescale the job.
    pub fn applies(&self) -> bool {
        self.policy.as_ref().is_some_and(|policy| policy.mode == AutoscaleMode::Apply)
    }
}
