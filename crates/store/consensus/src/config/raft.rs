//! Derives openraft's configuration from the options, and documents the reason for each setting.

use std::sync::Arc;
use std::time::Duration;

use openraft::{Config, SnapshotPolicy};

use super::{RaftOptions, Timing};
use crate::error::StartError;

/// Builds and validates openraft's configuration.
pub(crate) fn openraft_config(options: &RaftOptions) -> Result<Arc<Config>, StartError> {
    options.timing.check_failure_timeout()?;
    let Timing { heartbeat, election_min, election_max, install, .. } = options.timing;
    let ms = |d: Duration| d.as_millis() as u64;
    let config = Config {
        cluster_name: options.cluster_name.clone(),
        heartbeat_interval: ms(heartbeat),
        election_timeout_min: ms(election_min),
        election_timeout_max: ms(election_max),
        install_snapshot_timeout: ms(install),
        // The log store limits an append by size, so the entry count can be high.
        max_payload_entries: 4096,
        // The checkpoint scheduler builds checkpoints and purges the log, through `trigger().purge_log`. A follower
        // receives a checkpoint only if the entry that it needs has been purged.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        replication_lag_threshold: u64::MAX,
        // A follower that was partitioned must not depose a healthy leader when it returns.
        enable_pre_vote: Some(true),
        // Otherwise a restarted leader campaigns at once: without a pre-vote, and even while its log needs a refill.
        enable_leader_restore: Some(false),
        // A leader that lost its quorum pauses its heartbeats and replication periodically, so that followers that can
        // still reach it and each other can elect a new leader.
        quorum_loss_probe_interval: Some(2 * ms(election_max)),
        // Lets the leader refill a member whose log has lost entries. openraft advises against it because that member
        // could elect a leader without them. Here it does not vote until it is refilled (see `node::refill`), and a
        // replica stops if a leader contradicts what it has committed (see `node::elections`).
        allow_log_reversion: Some(true),
        ..Config::default()
    };
    let config = config.validate().map_err(|e| StartError::Config(format!("invalid Raft timing: {e}")))?;
    Ok(Arc::new(config))
}
