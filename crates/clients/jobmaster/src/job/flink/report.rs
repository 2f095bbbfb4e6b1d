//! Reads what a JobManager reports of a job's state, in the terms of the job's record.

use std::time::Duration;

use flink_api::cluster::{ClusterError, Completed};
use flink_api::responses::JobStatus;
use records::JobId;
use records::jobs::{Checkpointing, Report, Restored};
use records::record::{Backend, Job, JobKind, StateSnapshot};

use super::onsets::Onsets;
use crate::engine::flink::Flink;

/// Covers the time that the JobManager takes to fill its cache.
pub(super) const CACHE_MARGIN: Duration = Duration::from_millis(200);

// Each setting has a key since Flink 1.20, and an older one.
const KEPT_KEYS: [&str; 2] = ["execution.checkpointing.num-retained", "state.checkpoints.num-retained"];
const DIRECTORY_KEYS: [&str; 2] = ["execution.checkpointing.dir", "state.checkpoints.dir"];
const CACHE_KEY: &str = "rest.cache.checkpoint-statistics.timeout";

/// Returns `None` while Flink does not know all of them.
pub(super) async fn settings(
    flink: &Flink,
    id: &JobId,
    job: &Job,
) -> Result<Option<Checkpointing>, ClusterError> {
    let settings = flink.cluster.checkpoint_settings(id.as_str()).await?;
    if settings.is_partial {
        return Ok(None);
    }
    let mut is_batch = false;
    let mut checkpoints_kept = 1;
    if job.membership.is_some() {
        is_batch = flink.cluster.execution(id.as_str()).await?.is_batch;
        let values = configured(flink, job, &KEPT_KEYS).await?;
        checkpoints_kept = values.iter().filter_map(|value| value.parse().ok()).max().unwrap_or(1);
    }
    Ok(Some(Checkpointing {
        interval_ms: settings.interval_ms,
        retained_on_failure: settings.retained_on_failure,
        retained_on_cancellation: settings.retained_on_cancellation,
        has_changelog: settings.has_changelog,
        backend: Backend {
            timeout_ms: settings.timeout_ms,
            checkpoints_kept,
            is_native_only: settings.is_native_only,
            is_batch,
            ..Backend::default()
        },
    }))
}

/// `starts` times the job's last start, which counts only once the cached statistics must be from after it.
pub(super) async fn read(
    flink: &Flink,
    id: &JobId,
    job: &Job,
    starts: &mut Onsets<u64>,
) -> Result<Report, ClusterError> {
    let mut statistics = flink.cluster.statistics(id.as_str()).await?;
    let mut running_since_ms = None;
    // Without a restore or a checkpoint, only the job's own timestamps show that it has started, or started again.
    if job.keeps_state() && statistics.restored.is_none() && statistics.checkpoint.is_none() {
        let execution = flink.cluster.execution(id.as_str()).await?;
        let margin = cache_time(flink, job).await? + CACHE_MARGIN / 2;
        starts.observe(execution.running_since_ms);
        let is_settled = execution.has_ended || starts.earliest().is_some_and(|seen| seen.elapsed() > margin);
        running_since_ms = execution.running_since_ms.filter(|_| is_settled);
        // Read again, so that they are not from before that start.
        statistics = flink.cluster.statistics(id.as_str()).await?;
        // The adaptive scheduler has none between two executions, while the cached details still say RUNNING.
        let state = flink.status(id).await?;
        if state.is_none_or(|state| state != JobStatus::Running && !state.is_terminal()) {
            running_since_ms = None;
            starts.observe(None);
        }
    } else {
        starts.observe(None);
    }
    let snapshot =
        |completed: &Completed| StateSnapshot::new(completed.id, completed.path.clone(), completed.at_ms);
    let restored = statistics.restored.map(|restored| Restored {
        id: restored.id,
        path: restored.path.unwrap_or_default(),
        at_ms: restored.at_ms,
    });
    Ok(Report {
        checkpoint: statistics.checkpoint.as_ref().map(snapshot),
        savepoints: statistics.savepoints.iter().map(snapshot).collect(),
        ends_with_stop: statistics.savepoints.last().is_some_and(|last| last.stops),
        restored,
        has_triggered: statistics.has_triggered,
        running_since_ms,
    })
}

/// Returns for how long the cluster caches a job's statistics. Only a deployment depends on their own setting.
pub(super) async fn cache_time(flink: &Flink, job: &Job) -> Result<Duration, ClusterError> {
    let general = flink.cluster.cache_time().await?;
    if job.membership.is_none() {
        return Ok(general);
    }
    let values = configured(flink, job, &[CACHE_KEY]).await?;
    Ok(values
        .iter()
        .filter_map(|value| syntax::duration::flink_millis(value))
        .map(Duration::from_millis)
        .fold(general, Duration::max))
}

/// Returns the directory of a job's checkpoints: that of the recorded one, or the one that is configured.
pub(super) async fn checkpoint_directory(
    flink: &Flink,
    id: &JobId,
    job: &Job,
) -> Result<Option<String>, ClusterError> {
    if let Some(recorded) = &job.snapshots.checkpoint {
        return Ok(recorded.path.as_ref().and_then(|path| Some(path.rsplit_once("/chk-")?.0.to_owned())));
    }
    // An application's JobManager has recorded its newest state in the store, and is dead by now.
    if job.membership.is_none() || job.kind != JobKind::SessionJob {
        return Ok(None);
    }
    let is_renamed = flink.cluster.about().await?.has_renamed_checkpoint_keys();
    let keys = if is_renamed { &DIRECTORY_KEYS[..] } else { &DIRECTORY_KEYS[1..] };
    let parents = configured(flink, job, keys).await?;
    Ok(parents.first().map(|parent| format!("{}/{id}", parent.trim_end_matches('/'))))
}

/// Returns the values of a setting in the job's run, and then those in its JobManager's configuration.
pub(super) async fn configured(flink: &Flink, job: &Job, keys: &[&str]) -> Result<Vec<String>, ClusterError> {
    let settings = flink.cluster.settings().await?;
    let of_cluster = |key: &&str| settings.get(*key).map(String::as_str);
    let of_run = keys.iter().filter_map(|key| job.spec.configuration.get(*key).map(String::as_str));
    Ok(of_run.chain(keys.iter().filter_map(of_cluster)).map(|value| value.trim().to_owned()).collect())
}
