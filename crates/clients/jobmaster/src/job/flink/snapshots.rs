//! Reads a Flink job's checkpoints and savepoints for its record, and executes the requests in that record.
//! `records::jobs::observe` decides what the observations mean.
//!
//! A JobManager caches a job's statistics. Only a read that begins a cache time after an event is sure to show it.

use std::time::Duration;

use client_runtime::blocking::blocking;
use client_runtime::now_ms;
use flink_api::cluster::{ClusterError, Progress};
use flink_api::responses::JobStatus;
use job_guard::spec::AttemptDir;
use records::jobs::{Observed, Report, observe};
use records::keys::JobKey;
use records::record::{ExitClass, Job, JobState, SnapshotAction, SnapshotRequest};
use tokio::time::{Instant, sleep, sleep_until};

use super::graph::read_report;
use super::onsets::Onsets;
use super::report::{self, CACHE_MARGIN};
use super::{disk, operations};
use crate::engine::flink::application::private_dirs::PrivateDirs;
use crate::engine::flink::{Flink, PERIOD};
use crate::job::drain::must_stop_for_drain;
use crate::job::owner::Owner;
use crate::job::stop_reason::StopReason;

/// The longest cause that a job's record keeps for a request.
const MAX_CAUSE_CHARS: usize = 1000;
/// The interval between reads of the statistics of a job without checkpointing, which show only savepoints.
const IDLE_POLL: Duration = Duration::from_secs(15);
/// How a task with asynchronous state fails when it is asked for a canonical savepoint.
const NO_CANONICAL_FORMAT: &str = "UnsupportedOperationException: Not supported yet.";
const USE_NATIVE_FORMAT: &str =
    "a job with asynchronous state needs savepoint-format: native, which its next savepoint uses";

/// Follows the snapshots of one job.
pub(super) struct SnapshotTracker<'a> {
    owner: &'a Owner,
    flink: &'a Flink,
    /// The job's record as of this owner's last read or write.
    known: Job,
    /// True if the job is known to have been on the cluster.
    was_created: bool,
    /// When this owner last read the statistics.
    read_at: Option<Instant>,
    /// When it first saw the job's last start, if only the job's timestamps show that.
    starts: Onsets<u64>,
    /// The attempt of an application's JobManager.
    dir: Option<AttemptDir>,
    has_async_state: bool,
}

impl<'a> SnapshotTracker<'a> {
    pub(crate) fn new(owner: &'a Owner, flink: &'a Flink, job: &Job) -> Self {
        Self {
            owner,
            flink,
            known: job.clone(),
            was_created: job.is_created(),
            read_at: None,
            starts: Onsets::default(),
            dir: None,
            has_async_state: false,
        }
    }

    pub(crate) fn of_application(owner: &'a Owner, flink: &'a Flink, job: &Job, dir: AttemptDir) -> Self {
        Self { dir: Some(dir), ..Self::new(owner, flink, job) }
    }

    /// Returns `None` on a session cluster, whose directories the node does not know.
    fn private_dirs(&self) -> Option<PrivateDirs> {
        let node = &self.owner.node;
        self.dir
            .as_ref()
            .and(node.applications.as_deref())
            .map(|support| PrivateDirs::of(&node.options, support))
    }

    /// Runs while the cluster has the job.
    pub(crate) async fn track(&mut self) -> ! {
        self.was_created = true;
        let mut views = self.owner.node.views.clone();
        let mut due = Instant::now();
        loop {
            let cached = views.borrow_and_update().readable(&JobKey::new(&self.owner.id)).ok().flatten();
            // The watch cache does not follow this owner's own writes, so it only tells when to read the record.
            let number = |job: &Job| job.snapshots.requests.last().map(|last| last.number);
            let has_news =
                |job: &Job| number(job) > number(&self.known) || job.state_policy != self.known.state_policy;
            if cached.is_some_and(|job| has_news(&job))
                && let Ok(job) = self.owner.read().await
            {
                self.known = job;
            }
            let request = self.known.snapshots.pending().cloned();
            // Also before a savepoint, which must not be taken of the wrong state.
            if due <= Instant::now() || request.as_ref().is_some_and(|request| !request.started) {
                due = Instant::now() + self.poll().await.unwrap_or(PERIOD);
            }
            if let Some(reason) = self.known.tracking.rejection.as_deref() {
                tracing::error!(reason, "the job runs on the wrong state; cancelling it");
                match operations::cancel(self.flink, self.owner.id.as_str()).await {}
            }
            if let Some(request) = request {
                self.execute(&request).await;
                due = Instant::now();
                continue;
            }
            if must_stop_for_drain(self.owner, &self.known).await {
                self.write(Observed::Draining(now_ms())).await;
            }
            tokio::select! {
                Ok(()) = views.changed() => {}
                () = sleep_until(due) => {}
            }
        }
    }

    /// Reads the settings once, and then the statistics. Returns the time until the next read.
    async fn poll(&mut self) -> Result<Duration, ClusterError> {
        if let Some(dir) = &self.dir {
            self.has_async_state |= read_report(dir).await.has_async_state;
        }
        if self
            .known
            .tracking
            .backend
            .as_ref()
            .is_none_or(|backend| self.has_async_state && !backend.is_native_only)
        {
            let is_initializing =
                self.flink.status(&self.owner.id).await?.is_none_or(|state| state == JobStatus::Initializing);
            if is_initializing || !self.note_settings().await? {
                return Ok(PERIOD);
            }
        }
        let report = self.report().await?;
        self.write(Observed::Running(report)).await;
        let snapshots = self.known.snapshots.clone();
        Ok(match snapshots.interval_ms {
            Some(0) if !self.known.keeps_state() => IDLE_POLL,
            // The first checkpoint decides on the health of a deployment.
            Some(ms) if snapshots.checkpoint.is_some() => {
                Duration::from_millis(ms / 4).clamp(PERIOD, IDLE_POLL)
            }
            _ => PERIOD,
        })
    }

    /// Returns false if Flink does not know them yet.
    async fn note_settings(&mut self) -> Result<bool, ClusterError> {
        let settings = report::settings(self.flink, &self.owner.id, &self.known).await?;
        let Some(mut settings) = settings else { return Ok(false) };
        settings.backend.is_native_only |= self.has_async_state;
        Ok(self.write(Observed::Settings(settings)).await)
    }

    async fn report(&mut self) -> Result<Report, ClusterError> {
        let mut report = report::read(self.flink, &self.owner.id, &self.known, &mut self.starts).await?;
        // No other job could restore such a checkpoint, so it counts as one that is not retained.
        if let Some((checkpoint, private)) = report.checkpoint.as_mut().zip(self.private_dirs()) {
            checkpoint.path.take_if(|path| private.contains(path));
        }
        self.read_at = Some(Instant::now());
        Ok(report)
    }

    /// Returns a report that shows everything up to `since`, or that has the savepoint `wanted`. `None` means that the
    /// cluster no longer has the job.
    async fn report_since(
        &mut self,
        since: Instant,
        wanted: Option<&str>,
    ) -> Result<Option<Report>, ClusterError> {
        let cache_time = report::cache_time(self.flink, &self.known).await? + CACHE_MARGIN;
        let fresh_at = since + cache_time;
        let mut has_awaited_start = false;
        loop {
            let (is_fresh, report) = (fresh_at <= Instant::now(), self.report().await);
            if self.flink.status(&self.owner.id).await?.is_none() {
                return Ok(None);
            }
            let report = report?;
            // A start before `since` shows by now, but a report has it only a cache time after it was first seen.
            if is_fresh
                && !has_awaited_start
                && report.running_since_ms.is_none()
                && let Some(seen) = self.starts.earliest()
            {
                has_awaited_start = true;
                sleep_until(seen + cache_time).await;
                continue;
            }
            if is_fresh
                || report
                    .savepoints
                    .iter()
                    .any(|savepoint| wanted.is_some() && savepoint.path.as_deref() == wanted)
            {
                return Ok(Some(report));
            }
            // A read fills the cache for at most a cache time, with what was true after `since`.
            sleep_until(fresh_at.min(Instant::now() + PERIOD / 4)).await;
        }
    }

    /// Records an observation, unless it changes nothing. Returns false if this owner may no longer write.
    async fn write(&mut self, seen: Observed) -> bool {
        let owner = self.owner;
        let mut expected = self.known.clone();
        expected.observe(&owner.id, &seen);
        if expected == self.known {
            return true;
        }
        let planner = |view: &records::View| observe(view, &owner.id, owner.epoch, &seen);
        let Ok(Some(job)) = owner.session.commit(&*owner.node.kv, &owner.scope(), planner).await else {
            return false;
        };
        self.known = job;
        true
    }

    async fn execute(&mut self, request: &SnapshotRequest) {
        let (flink, id, number) = (self.flink, self.owner.id.as_str(), request.number);
        // Written first: if Flink then loses the job, the record shows that a savepoint may exist.
        if !self.write(Observed::Sending(number)).await {
            return sleep(PERIOD).await;
        }
        let result = match request.action {
            SnapshotAction::Cancel => match operations::cancel(flink, id).await {},
            SnapshotAction::Dispose => {
                operations::dispose(flink, request.target.as_deref().unwrap_or_default()).await
            }
            _ => self.savepoint(request).await,
        };
        let result = match result {
            Ok(path) => Ok(path),
            Err(cause) => {
                Err(self.owner.masked(&cause).await.chars().take(MAX_CAUSE_CHARS).collect::<String>())
            }
        };
        let must_verify = self.known.must_verify_savepoints();
        let wanted = if must_verify { None } else { result.as_deref().ok() };
        let seen = match (request.action, &result) {
            (SnapshotAction::Stop, Ok(path)) => {
                flink.hurry();
                if must_verify { None } else { Some(Observed::Stopped(path.clone(), now_ms())) }
            }
            // A new JobManager also fails a stop that its predecessor has completed. `confirm` tells the two apart.
            (SnapshotAction::Stop, Err(_)) if self.known.keeps_state() && !self.is_live().await => None,
            (SnapshotAction::Dispose, _) => Some(Observed::Completed(number, result, Report::default())),
            // Only the statistics order a savepoint among the checkpoints, and show one whose stop then failed.
            _ => match self.report_since(Instant::now(), wanted).await {
                Ok(Some(report)) => {
                    Some(Observed::Completed(number, self.learn_format(result).await, report))
                }
                Ok(None) | Err(_) => None,
            },
        };
        let is_written = match seen {
            Some(seen) => self.write(seen).await,
            None => false,
        };
        if !is_written {
            sleep(PERIOD).await;
        }
    }

    async fn savepoint(&self, request: &SnapshotRequest) -> Result<String, String> {
        let mut request = request.clone();
        match (self.private_dirs(), &request.target) {
            (Some(private), Some(directory)) => private.check_savepoint_dir(directory)?,
            (Some(private), None) => {
                request.target = private.other_savepoint_dir(&self.owner.id, &self.known)
            }
            (None, _) => {}
        }
        operations::savepoint(self.flink, self.owner.id.as_str(), &self.known, &request).await
    }

    /// On a session cluster, only the failure of a savepoint shows that the job has asynchronous state.
    async fn learn_format(&mut self, mut result: Result<String, String>) -> Result<String, String> {
        if let Err(cause) = &mut result
            && !self.known.has_native_savepoints()
            && let Ok((_, trace)) = self.flink.cluster.failure(self.owner.id.as_str()).await
            && trace.contains(NO_CANONICAL_FORMAT)
        {
            self.has_async_state = true;
            *cause += &format!("; {USE_NATIVE_FORMAT}");
        }
        result
    }

    async fn is_live(&self) -> bool {
        self.flink
            .status(&self.owner.id)
            .await
            .is_ok_and(|state| state.is_some_and(|state| !state.is_terminal()))
    }

    /// False if the report is from a JobManager that started after the job's end, and has only its result.
    async fn has_history(&self, report: &Report) -> Result<bool, ClusterError> {
        if report.has_triggered || report.restored.is_some() || !self.was_created {
            return Ok(true);
        }
        let is_member = self.known.membership.is_some();
        Ok(!is_member || self.flink.cluster.execution(self.owner.id.as_str()).await?.has_tasks)
    }

    /// Records the last snapshots of a job that is about to end, and returns its stop reason. The job of a deployment does
    /// not end while the cluster is unreachable.
    pub(crate) async fn finish(&mut self, halt: StopReason) -> StopReason {
        let owner = self.owner;
        let is_unknown = match &halt {
            StopReason::Over { exit, .. } => exit.known_class() == Some(ExitClass::OutcomeUnknown),
            StopReason::Cancelled(_) => false,
            StopReason::Fenced(_) | StopReason::Released(_) | StopReason::MainFailed { .. } => return halt,
        };
        self.known = match owner.read().await {
            Ok(job) => job,
            Err(fenced) => return fenced,
        };
        let is_member = self.known.membership.is_some();
        if is_unknown || self.known.snapshots.confirmed || !(is_member || self.was_created) {
            return halt;
        }
        while let Err(error) = self.confirm(is_member).await {
            tracing::warn!(%error, "failed to read the last checkpoint of the job");
            if !is_member
                || matches!(error, ClusterError::Rejected { status, .. } if status.is_client_error())
            {
                break;
            }
            tokio::select! {
                () = owner.session.lost.cancelled() => return StopReason::Fenced("registration lost".into()),
                () = owner.stop.cancelled() => return StopReason::Released("the node stopped before it had the job's last checkpoint".into()),
                () = sleep(PERIOD) => {}
            }
        }
        halt
    }

    async fn confirm(&mut self, is_member: bool) -> Result<(), ClusterError> {
        let (id, ended_at, snapshots) = (&self.owner.id, Instant::now(), self.known.snapshots.clone());
        if let Some(stop) = snapshots.pending()
            && self.known.has_unsettled_stop()
            && !self.known.must_verify_savepoints()
            && let Progress::Ended(Ok(path)) =
                self.flink.cluster.savepoint_progress(id.as_str(), &stop.flink_trigger()).await?
        {
            self.write(Observed::Stopped(path, now_ms())).await;
            return Ok(());
        }
        let state = match self.flink.status(id).await? {
            None => return self.note_forgotten().await,
            Some(JobStatus::Finished) => JobState::Finished,
            Some(JobStatus::Canceled) => JobState::Canceled,
            Some(_) => JobState::Failed,
        };
        // Others read the statistics too, so the cache may name a checkpoint that a later one has deleted. That matters
        // only if another job can start from the last one.
        let leaves_state = is_member || (snapshots.retained_on_failure && state != JobState::Finished);
        let report = match if leaves_state && self.was_created { Some(ended_at) } else { self.read_at } {
            Some(since) => self.report_since(since, None).await?,
            None => match self.report().await {
                // A job that failed to initialize has no statistics.
                Err(ClusterError::Rejected { .. }) => Some(Report::default()),
                report => Some(report?),
            },
        };
        let Some(report) = report else { return self.note_forgotten().await };
        // The adaptive scheduler has no statistics either, for a job that ends between two executions.
        let lacks_checkpoint =
            snapshots.checkpoint.is_some() && report.checkpoint.is_none() && report.restored.is_none();
        if lacks_checkpoint || !self.has_history(&report).await? {
            self.note_forgotten().await?;
            if is_member {
                return Ok(());
            }
        }
        if snapshots.interval_ms.is_none() && report.has_triggered {
            self.note_settings().await?;
        }
        let stop = if report.ends_with_stop {
            report.savepoints.last().and_then(|stop| stop.path.clone())
        } else {
            None
        };
        let is_undrained = blocking(move || stop.is_some_and(|path| disk::is_undrained(&path))).await;
        self.write(Observed::Ended { state, report, is_undrained }).await;
        Ok(())
    }

    /// Records that the job has finished, which deletes its checkpoints, when its JobManager can no longer report that.
    pub(crate) async fn note_finished(&mut self) {
        self.write(Observed::Ended {
            state: JobState::Finished,
            report: Report::default(),
            is_undrained: false,
        })
        .await;
    }

    /// Handles a job that the cluster does not have. If this node sees its checkpoints, it looks for the last one.
    pub(crate) async fn note_forgotten(&mut self) -> Result<(), ClusterError> {
        let directory = match report::checkpoint_directory(self.flink, &self.owner.id, &self.known).await {
            // The cluster will not name the directory, however often it is asked.
            Err(ClusterError::Rejected { status, .. }) if status.is_client_error() => None,
            directory => directory?,
        };
        let on_disk = blocking(move || disk::newest_checkpoint(&directory?)).await;
        self.write(Observed::Forgotten { never_ran: !self.was_created, on_disk }).await;
        Ok(())
    }
}
