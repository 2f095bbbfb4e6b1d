//! Keeps a Flink job's checkpoints and savepoints in its record, and executes the requests in that record.
//!
//! A JobManager caches a job's statistics. Only a read that begins a cache time after an event is sure to show it.

use std::convert::Infallible;
use std::path::Path;
use std::time::Duration;

use cluster_member::now_ms;
use flink_rest::cluster::{CheckpointSettings, ClusterError, Completed, Progress, Statistics};
use records::jobs::update_snapshots;
use records::keys::JobKey;
use records::record::{Job, SnapshotAction, SnapshotRequest, Snapshots, StateSnapshot};
use tokio::time::{Instant, sleep, sleep_until};

use super::operations;
use crate::blocking::blocking;
use crate::engine::flink::{Flink, PERIOD};
use crate::job::master::JobMaster;
use crate::job::stop_reason::StopReason;

/// The interval between reads of the statistics of a job without checkpointing, which show only savepoints.
const IDLE_POLL: Duration = Duration::from_secs(15);
/// Covers the time that the JobManager takes to fill its cache.
pub(super) const CACHE_MARGIN: Duration = Duration::from_millis(200);

/// Follows the snapshots of one job.
pub(super) struct SnapshotTracker<'a> {
    master: &'a JobMaster,
    flink: &'a Flink,
    /// The record's snapshots as of this owner's last read or write.
    known: Snapshots,
    restored_from: Option<String>,
    /// True if the job is known to have been on the cluster.
    was_created: bool,
    /// When this owner last read the statistics.
    read_at: Option<Instant>,
}

impl<'a> SnapshotTracker<'a> {
    pub fn new(master: &'a JobMaster, flink: &'a Flink, job: &Job) -> Self {
        let (known, restored_from) = (job.snapshots(), job.spec.savepoint_path.clone());
        Self { master, flink, known, restored_from, was_created: job.is_created(), read_at: None }
    }

    /// Runs while the cluster has the job.
    pub async fn track(&mut self) -> Infallible {
        self.was_created = true;
        let (mut views, mut due) = (self.master.host.views.clone(), Instant::now());
        loop {
            let cached = views.borrow_and_update().readable(&JobKey::new(&self.master.id)).ok().flatten();
            // The watch cache does not follow this owner's own writes, so it may show a request that has ended.
            let number = |snapshots: &Snapshots| snapshots.requests.last().map(|last| last.number);
            if let Some(cached) =
                cached.map(|job| job.snapshots()).filter(|it| number(it) > number(&self.known))
            {
                self.known.requests = cached.requests;
            }
            if let Some(request) = self.known.pending().cloned() {
                self.execute(&request).await;
                continue;
            }
            if due <= Instant::now() {
                due = Instant::now() + self.poll().await.unwrap_or(PERIOD);
            }
            tokio::select! {
                Ok(()) = views.changed() => {}
                () = sleep_until(due) => {}
            }
        }
    }

    /// Reads the settings once, and then the statistics. Returns the time until the next read.
    async fn poll(&mut self) -> Result<Duration, ClusterError> {
        if self.known.interval_ms.is_none() {
            if self.flink.status(&self.master.id).await?.is_none_or(|state| state == "INITIALIZING") {
                return Ok(PERIOD);
            }
            let settings = self.flink.cluster.checkpoint_settings(self.master.id.as_str()).await?;
            self.write(|snapshots| apply_settings(snapshots, settings)).await;
        } else {
            let statistics = self.statistics().await?;
            self.write(|snapshots| merge(snapshots, &statistics)).await;
        }
        Ok(match self.known.interval_ms {
            Some(0) => IDLE_POLL,
            // The first checkpoint decides on the health of a deployment.
            Some(ms) if self.known.checkpoint.is_some() => {
                Duration::from_millis(ms / 4).clamp(PERIOD, IDLE_POLL)
            }
            _ => PERIOD,
        })
    }

    async fn statistics(&mut self) -> Result<Statistics, ClusterError> {
        let mut statistics = self.flink.cluster.statistics(self.master.id.as_str()).await?;
        self.read_at = Some(Instant::now());
        let is_restored = |it: &Completed| it.path.is_some() && it.path == self.restored_from;
        statistics.checkpoint.take_if(|it| is_restored(it));
        statistics.savepoints.retain(|it| !is_restored(it));
        Ok(statistics)
    }

    /// Returns statistics that show everything up to `since`, or that have the savepoint `wanted`. `None` means that the
    /// cluster no longer has the job.
    async fn statistics_since(
        &mut self,
        since: Instant,
        wanted: Option<&str>,
    ) -> Result<Option<Statistics>, ClusterError> {
        let fresh_at = since + self.flink.cluster.cache_time().await? + CACHE_MARGIN;
        loop {
            let (is_fresh, statistics) = (fresh_at <= Instant::now(), self.statistics().await);
            if self.flink.status(&self.master.id).await?.is_none() {
                return Ok(None);
            }
            let statistics = statistics?;
            if is_fresh
                || statistics.savepoints.iter().any(|it| wanted.is_some() && it.path.as_deref() == wanted)
            {
                return Ok(Some(statistics));
            }
            // A read fills the cache for at most a cache time, with what was true after `since`.
            sleep_until(fresh_at.min(Instant::now() + PERIOD / 4)).await;
        }
    }

    /// Changes the record, unless that changes nothing. Returns false if this owner may no longer write.
    async fn write(&mut self, change: impl Fn(&mut Snapshots) + Send + Sync) -> bool {
        let (master, mut expected) = (self.master, self.known.clone());
        change(&mut expected);
        if expected == self.known {
            return true;
        }
        let scope = master.scope();
        let planner = |view: &records::View| update_snapshots(view, &master.id, master.epoch, &change);
        let written = master.host.commit(&master.session, &scope, planner).await;
        written.map(|snapshots| self.known = snapshots).is_ok()
    }

    async fn execute(&mut self, request: &SnapshotRequest) {
        let (flink, id, number) = (self.flink, self.master.id.as_str(), request.number);
        // Written first: if Flink then loses the job, the record shows that a savepoint may exist.
        if !self.write(|snapshots| snapshots.start(number)).await {
            return sleep(PERIOD).await;
        }
        let result = match request.action {
            SnapshotAction::Cancel => operations::cancel(flink, id).await,
            SnapshotAction::Dispose => {
                operations::dispose(flink, request.target.as_deref().unwrap_or_default()).await
            }
            action => operations::savepoint(flink, id, request, action == SnapshotAction::Stop).await,
        };
        let is_written = match (request.action, &result) {
            (SnapshotAction::Stop, Ok(path)) => {
                flink.hurry();
                self.write(|snapshots| snapshots.note_stop(path, now_ms())).await
            }
            (SnapshotAction::Dispose, _) => {
                self.write(|snapshots| snapshots.complete(number, result.clone())).await
            }
            // Only the statistics order a savepoint among the checkpoints, and show one whose stop then failed.
            _ => match self.statistics_since(Instant::now(), result.as_deref().ok()).await {
                Ok(Some(statistics)) => {
                    self.write(|snapshots| {
                        merge(snapshots, &statistics);
                        snapshots.complete(number, result.clone());
                    })
                    .await
                }
                Ok(None) | Err(_) => false,
            },
        };
        if !is_written {
            sleep(PERIOD).await;
        }
    }

    /// Records the last snapshots of a job that is about to end, and returns its stop reason. The job of a deployment does
    /// not end while the cluster is unreachable.
    pub async fn finish(&mut self, halt: StopReason) -> StopReason {
        let master = self.master;
        let is_unknown = match &halt {
            StopReason::Over { exit, .. } => exit.class.as_deref() == Some("OUTCOME_UNKNOWN"),
            StopReason::Cancelled(_) => false,
            StopReason::Fenced(_) | StopReason::Released(_) | StopReason::MainFailed { .. } => return halt,
        };
        let job = match master.read().await {
            Ok(job) => job,
            Err(fenced) => return fenced,
        };
        let is_member = job.membership().is_some();
        self.known = job.snapshots();
        if is_unknown || self.known.confirmed || !(is_member || self.was_created) {
            return halt;
        }
        while let Err(error) = self.confirm(is_member).await {
            tracing::warn!(%error, "failed to read the last checkpoint of the job");
            if !is_member || matches!(error, ClusterError::Refused { status, .. } if status.is_client_error())
            {
                break;
            }
            tokio::select! {
                () = master.session.lost.cancelled() => return StopReason::Fenced("registration lost".into()),
                () = master.stop.cancelled() => return StopReason::Released("the node stopped before it had the job's last checkpoint".into()),
                () = sleep(PERIOD) => {}
            }
        }
        halt
    }

    async fn confirm(&mut self, is_member: bool) -> Result<(), ClusterError> {
        let (id, ended_at) = (self.master.id.as_str(), Instant::now());
        if let Some(stop) = self.known.pending().filter(|it| it.action == SnapshotAction::Stop && it.started)
            && let Progress::Ended(Ok(path)) =
                self.flink.cluster.savepoint_progress(id, &stop.flink_trigger()).await?
        {
            self.write(|snapshots| snapshots.note_stop(&path, now_ms())).await;
            return Ok(());
        }
        let Some(state) = self.flink.status(&self.master.id).await? else {
            return self.note_forgotten().await;
        };
        // Others read the statistics too. Only a deployment, which restores from them, waits for that.
        let statistics = match if is_member && self.was_created { Some(ended_at) } else { self.read_at } {
            Some(since) => self.statistics_since(since, None).await?,
            // A job that failed to initialize has no statistics.
            None => Some(self.statistics().await.unwrap_or_default()),
        };
        let Some(statistics) = statistics else { return self.note_forgotten().await };
        // A JobManager that started after the job's end has only its result.
        if statistics.checkpoint.is_none() && self.known.checkpoint.is_some() {
            self.note_forgotten().await?;
        }
        let lacks_settings = self.known.interval_ms.is_none() && statistics.checkpoint.is_some();
        let settings =
            if lacks_settings { Some(self.flink.cluster.checkpoint_settings(id).await?) } else { None };
        self.write(|snapshots| {
            settings.into_iter().for_each(|settings| apply_settings(snapshots, settings));
            merge(snapshots, &statistics);
            note_end(snapshots, &statistics, &state);
        })
        .await;
        Ok(())
    }

    /// Handles a job that the cluster does not have. If this node sees its checkpoints, it looks for the last one.
    pub async fn note_forgotten(&mut self) -> Result<(), ClusterError> {
        let (recorded, never_ran) =
            (self.known.checkpoint.as_ref().and_then(|it| it.path.clone()), !self.was_created);
        let found = blocking(move || newest_on_disk(&recorded?)).await;
        self.write(|snapshots| {
            found.iter().for_each(|checkpoint| snapshots.note_checkpoint(checkpoint.clone()));
            snapshots.confirmed = never_ran;
        })
        .await;
        Ok(())
    }
}

fn apply_settings(snapshots: &mut Snapshots, settings: CheckpointSettings) {
    snapshots.interval_ms = Some(settings.interval_ms);
    snapshots.retained_on_failure = settings.retained_on_failure;
    snapshots.retained_on_cancellation = settings.retained_on_cancellation;
}

fn merge(snapshots: &mut Snapshots, statistics: &Statistics) {
    let snapshot = |it: &Completed| StateSnapshot::new(it.id, it.path.clone(), it.at_ms);
    statistics.checkpoint.iter().for_each(|it| snapshots.note_checkpoint(snapshot(it)));
    statistics.savepoints.iter().for_each(|it| snapshots.note_savepoint(snapshot(it)));
}

/// Records what Flink does with the snapshots of a job that ends in `state`.
fn note_end(snapshots: &mut Snapshots, statistics: &Statistics, state: &str) {
    let is_retained = match state {
        "FINISHED" => false,
        "CANCELED" => snapshots.retained_on_cancellation,
        _ => snapshots.retained_on_failure,
    };
    if let Some(checkpoint) = snapshots.checkpoint.as_mut().filter(|_| !is_retained) {
        checkpoint.path = None;
    }
    let is_latest =
        |stop: &&Completed| stop.stops && snapshots.latest().is_some_and(|latest| latest.id == stop.id);
    if let Some(path) = statistics.savepoints.last().filter(is_latest).and_then(|stop| stop.path.as_ref()) {
        snapshots.note_stop(path, now_ms());
    }
    snapshots.confirmed = true;
}

/// Returns the newest complete checkpoint beside `recorded`, if that is a `file:` path that this node can read.
fn newest_on_disk(recorded: &str) -> Option<StateSnapshot> {
    let (directory, _) = recorded.rsplit_once("/chk-")?;
    let entries = Path::new(directory.strip_prefix("file:")?).read_dir().ok()?.flatten();
    let complete = entries.filter(|entry| entry.path().join("_metadata").is_file());
    let id: u64 =
        complete.filter_map(|entry| entry.file_name().to_str()?.strip_prefix("chk-")?.parse().ok()).max()?;
    Some(StateSnapshot::new(id, Some(format!("{directory}/chk-{id}")), now_ms()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_checkpoint_on_disk_is_the_highest_with_metadata() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["chk-9", "chk-10", "chk-11", "shared"] {
            std::fs::create_dir(dir.path().join(name)).unwrap();
        }
        for name in ["chk-9/_metadata", "chk-10/_metadata"] {
            std::fs::write(dir.path().join(name), "").unwrap();
        }
        let path = |id: u32| format!("file:{}/chk-{id}", dir.path().display());
        assert_eq!(newest_on_disk(&path(7)).unwrap().path, Some(path(10)));
        assert_eq!(newest_on_disk(&path(7).replace("file:", "s3:")), None);
    }
}
