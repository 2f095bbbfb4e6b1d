//! Defines the settings of a deployment. CONTRIBUTING.md has the steps for adding one.

use std::time::Duration;

use kv_client::Extra;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::scaling::Autoscale;
use crate::record::{SavepointFormat, TimeLimit};

const DEFAULT_RESTORE_TIMEOUT_MS: u64 = 3_600_000;

/// How the state of a Flink job passes from one generation to the next.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum UpgradeMode {
    /// The job is stopped with a savepoint.
    #[default]
    Savepoint,
    /// The job is cancelled, and the next one starts from its latest checkpoint.
    LastState,
    /// The job is cancelled, and every job starts empty.
    Stateless,
}

/// How a deployment upgrades its job and takes savepoints. A change of these settings restarts nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case", default)]
pub struct DeploymentPolicy {
    /// How the state passes to the next generation. A job of engine process has none.
    pub upgrade_mode: UpgradeMode,
    /// The time that a generation has to become healthy, besides two checkpoint intervals. The default is 5m.
    pub health_timeout: TimeLimit,
    /// How long a job without checkpointing must run to be healthy. The default is 10s.
    pub healthy_after: TimeLimit,
    /// The interval between periodic savepoints. By default there are none.
    pub savepoint_interval: Option<TimeLimit>,
    /// How many of its own savepoints the deployment keeps, from 1 to 40. By default it deletes none.
    pub savepoint_keep: Option<u32>,
    /// The directory for savepoints. The default is that of the Flink cluster.
    pub savepoint_dir: Option<String>,
    /// The format of savepoints. The default is `canonical`. A state backend that cannot write it always gets `native`.
    pub savepoint_format: Option<SavepointFormat>,
    /// How long a job may spend restoring its state before `health-timeout` begins. The default is 1h.
    pub restore_timeout: Option<TimeLimit>,
    /// The time without a completed checkpoint after which a job is unhealthy. The default is three times the checkpoint
    /// interval or the duration of recent checkpoints, and at least 30s.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stall_timeout: Option<TimeLimit>,
    /// The time without a completed checkpoint after which a stalled job is restarted from its last one. By default it is not.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restart_after_stall: Option<TimeLimit>,
    /// How long after their last write the checkpoints of an application's replaced jobs are deleted. By default they stay.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prune_state_after: Option<TimeLimit>,
    /// Whether an upgrade starts the next application's processes and its main() before it stops the current job. By
    /// default it does, unless the run opens a fixed port.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_early: Option<bool>,
    /// Lets the parallelism of a Flink job follow its load. Turning it on or off may need a new generation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub autoscale: Option<Autoscale>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    #[schema(ignore)]
    pub(crate) extra: Extra,
}

impl Default for DeploymentPolicy {
    fn default() -> Self {
        Self {
            upgrade_mode: UpgradeMode::default(),
            health_timeout: Duration::from_secs(300).into(),
            healthy_after: Duration::from_secs(10).into(),
            savepoint_interval: None,
            savepoint_keep: None,
            savepoint_dir: None,
            savepoint_format: None,
            restore_timeout: None,
            stall_timeout: None,
            restart_after_stall: None,
            prune_state_after: None,
            start_early: None,
            autoscale: None,
            extra: Extra::new(),
        }
    }
}

impl DeploymentPolicy {
    pub(crate) fn restore_timeout_ms(&self) -> u64 {
        self.restore_timeout.map_or(DEFAULT_RESTORE_TIMEOUT_MS, TimeLimit::millis)
    }
}
