//! Models Flink, our Flink plugin and the checkpoint storage. Whenever Metastore starts or restarts a job, the model
//! checks the guarantee of state continuity (P9): one job runs at a time, and it continues from the newest state.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use kv_client::{MemKv, TypedKey as _};
use kv_types::{Op, Txn};
use records::JobId;
use records::jobs::{Checkpointing, NEWEST_STATE, Report, Restored};
use records::keys::{FlinkLeaderKey, NewestStateKey};
use records::record::{Backend, Job, JobState, NewestState, StateSnapshot};

use super::model::Config;
use super::versions::{CANNOT_RESTORE, KEEPS_RESTARTING, RESTORES_SLOWLY, SETS_OLD_SAVEPOINT};

/// A savepoint from before the deployment, which the version `SETS_OLD_SAVEPOINT` starts from.
const OLD_SAVEPOINT: &str = "s3://old/savepoint-0";
/// How long the version `RESTORES_SLOWLY` restores its state. That is twice the default `health-timeout`.
const SLOW_RESTORE_MS: u64 = 600_000;
/// How long the statistics take to show a start.
const CACHE_MS: u64 = 3_000;

/// A job on the cluster. Its state is the number of records that it and its ancestors have processed.
#[derive(Debug, Default, Clone)]
pub(crate) struct FlinkJob {
    pub ended: Option<JobState>,
    pub state: u64,
    pub version: String,
    pub parallelism: u32,
    /// True while an application has no JobManager.
    pub is_down: bool,
    /// True if its JobManager started after the job ended, and so knows only the job's result.
    pub is_result_only: bool,
    /// True if Flink has started it from older state than it must continue from, which only a session cluster can.
    pub is_wrong: bool,
    /// True once its owner has polled it. Until then, a job on a session cluster completes no checkpoint.
    pub is_seen: bool,
    pub restoring_until_ms: u64,
    /// The result of each savepoint operation, by its trigger id: a path or an error.
    pub operations: BTreeMap<String, Result<String, String>>,
    /// The snapshot that the job started from.
    origin: Option<String>,
    /// The directory that it writes to, if it is sandboxed.
    directory: String,
    /// The completed checkpoints that Flink keeps, oldest first.
    checkpoints: Vec<StateSnapshot>,
    running_since_ms: u64,
    /// The checkpoint statistics of its current JobManager.
    statistics: Report,
}

/// A job that Flink has started, and the state that it started from.
pub(crate) struct Start {
    pub id: JobId,
    pub version: String,
    pub state: u64,
}

#[derive(Default)]
pub(crate) struct Flink {
    pub config: Config,
    pub kv: MemKv,
    pub now_ms: u64,
    pub jobs: BTreeMap<JobId, FlinkJob>,
    /// The state in each checkpoint and savepoint.
    pub files: BTreeMap<String, u64>,
    /// The snapshots that a job wrote while it ran on the wrong state, and `OLD_SAVEPOINT`.
    pub tainted: BTreeSet<String>,
    /// The state of the last savepoint that a job stopped with, or that was reported to a user. No job may continue
    /// from less.
    pub min_start_state: u64,
    /// The state up to which output is committed.
    pub committed: u64,
    /// Every job so far, oldest first.
    pub starts: Vec<Start>,
    /// The number of restarts of a session cluster's JobManager.
    pub restarts: u32,
    pub savepoints_fail: bool,
    /// Every deletion of a savepoint fails.
    pub disposals_fail: bool,
    /// A stop completes its savepoint, and then fails the job.
    pub stops_fail: bool,
    /// A requested cancellation does not complete while this is set.
    pub cancels_slowly: bool,
    /// A job that fails or is cancelled deletes its checkpoints.
    pub discards_checkpoints: bool,
    /// The checkpoint id of each file.
    ids: BTreeMap<String, u64>,
    /// The path of the deployment's newest snapshot, as the plugin's index records it.
    index: Option<String>,
    /// The value of the plugin's `NewestStateKey` for each job.
    newest: BTreeMap<JobId, NewestState>,
}

impl FlinkJob {
    fn is_processing(&self, now_ms: u64) -> bool {
        self.ended.is_none()
            && !self.is_down
            && self.version != KEEPS_RESTARTING
            && self.restoring_until_ms <= now_ms
    }
}

impl Flink {
    pub(crate) fn new(config: Config, kv: MemKv) -> Self {
        Self { config, kv, ..Self::default() }
    }

    pub(crate) fn live(&self) -> Vec<JobId> {
        let live = self.jobs.iter().filter(|(_, job)| job.ended.is_none() && !job.is_down);
        live.map(|(id, _)| id.clone()).collect()
    }

    /// Lets every running job process a record, and complete a checkpoint if checkpoints are enabled.
    pub(crate) fn checkpoint(&mut self) {
        for id in self.live() {
            let job = self.jobs.get_mut(&id).unwrap();
            if job.is_processing(self.now_ms) && (job.is_seen || self.config.is_application) {
                job.state += 1;
                self.complete_checkpoint(&id);
            }
        }
    }

    fn complete_checkpoint(&mut self, id: &JobId) {
        if !self.config.has_checkpoints {
            return;
        }
        let checkpoint = self.write_snapshot(id, |number| format!("c/{id}/chk-{number}"));
        let job = self.jobs.get_mut(id).unwrap();
        job.statistics.checkpoint = Some(checkpoint.clone());
        job.checkpoints.push(checkpoint.clone());
        if job.checkpoints.len() as u64 > self.config.checkpoints_kept {
            self.files.remove(job.checkpoints.remove(0).path.as_ref().unwrap());
        }
        if !job.is_wrong {
            self.committed = job.state;
        }
        self.index.clone_from(&checkpoint.path);
        self.record(id, NewestState { id: checkpoint.id, path: checkpoint.path, ..NewestState::default() });
    }

    /// Stores the job's state in a file. `name` turns the checkpoint id into the file's name.
    fn write_snapshot(&mut self, id: &JobId, name: impl Fn(u64) -> String) -> StateSnapshot {
        // No two events of a JobManager have the same time.
        self.now_ms += 1;
        let (job, number) = (self.jobs.get_mut(id).unwrap(), self.ids.len() as u64 + 1);
        let scheme = if self.config.has_local_files { "file:/" } else { "s3://" };
        let path = format!("{scheme}{}{}", job.directory, name(number));
        job.statistics.has_triggered = true;
        self.files.insert(path.clone(), job.state);
        self.ids.insert(path.clone(), number);
        if job.is_wrong {
            self.tainted.insert(path.clone());
        }
        StateSnapshot::new(number, Some(path), self.now_ms)
    }

    /// Writes the job's `NewestStateKey` to the store, as the plugin does in an application.
    fn record(&mut self, id: &JobId, state: NewestState) {
        if self.config.is_application {
            let put = Op::put(NewestStateKey(id.clone()).encode(), kv_client::record::to_bytes(&state));
            self.kv.apply_txn(&Txn { success: vec![put], ..Txn::default() }).unwrap();
            self.newest.insert(id.clone(), state);
        }
    }

    pub(crate) fn end(&mut self, id: &JobId, state: JobState) {
        let Some(job) = self.jobs.get_mut(id).filter(|job| job.ended.is_none() && !job.is_down) else {
            return;
        };
        job.ended = Some(state);
        if state == JobState::Finished || self.discards_checkpoints {
            for checkpoint in job.checkpoints.drain(..) {
                self.files.remove(&checkpoint.path.unwrap());
            }
        }
        if state == JobState::Finished {
            self.index = None;
        }
    }

    /// Asserts that starting from `path` loses no state. `None` is empty state.
    #[track_caller]
    fn assert_continues(&self, id: &JobId, path: Option<&String>) {
        let (state, min_start_state) =
            (path.map_or(0, |path| self.files[path]), self.min_start_state.max(self.committed));
        if self.config.is_stateful() {
            assert!(
                state >= min_start_state,
                "P9: job {id} continues from {state} ({path:?}), and {min_start_state} was reached"
            );
            assert!(path.is_none_or(|path| !self.tainted.contains(path)), "P9: {path:?} has the wrong state");
        }
    }

    pub(crate) fn submit(&mut self, id: &JobId, record: &Job) -> Result<(), String> {
        let (version, mut origin) = (record.spec.args[0].clone(), record.spec.savepoint_path.clone());
        if origin.as_deref() == Some(NEWEST_STATE) {
            origin =
                Some(self.index.clone().ok_or("Cannot find checkpoint or savepoint: the index has none")?);
        }
        let is_sandboxed = self.config.is_sandboxed && record.is_application();
        let own = record
            .state_deployment()
            .map_or_else(|| format!("runs/{id}"), |name| format!("deployments/{name}"));
        let is_visible = |path: &str| {
            let shows = |directory: &String| Path::new(path).starts_with(format!("file:/state/{directory}"));
            !is_sandboxed || shows(&own) || record.readable_state.iter().any(shows)
        };
        if origin.as_ref().is_some_and(|path| !self.files.contains_key(path) || !is_visible(path)) {
            return Err("Cannot find checkpoint or savepoint file".into());
        }
        if version == CANNOT_RESTORE {
            return Err("Cannot map the state".into());
        }
        assert_eq!(self.live(), [], "P9: two jobs at once");
        self.assert_continues(id, origin.as_ref());
        assert!(self.starts.iter().all(|start| start.id != *id), "job {id} starts twice");
        let state = origin.as_ref().map_or(0, |path| self.files[path]);
        self.starts.push(Start { id: id.clone(), version: version.clone(), state });
        self.index = if self.config.has_checkpoints { origin.clone() } else { None };
        self.record(id, NewestState::default());
        // In an application, the plugin overrides the savepoint that the program names. A session cluster has no
        // plugin.
        let is_wrong =
            version == SETS_OLD_SAVEPOINT && !self.config.is_application && self.config.is_stateful();
        if is_wrong {
            origin = Some(OLD_SAVEPOINT.into());
            self.files.insert(OLD_SAVEPOINT.into(), 0);
            self.tainted.insert(OLD_SAVEPOINT.into());
        }
        let is_slow = version == RESTORES_SLOWLY && origin.is_some();
        let job = FlinkJob {
            version,
            origin,
            directory: if is_sandboxed { format!("state/{own}/") } else { String::new() },
            is_wrong,
            parallelism: record.spec.parallelism,
            restoring_until_ms: if is_slow { self.now_ms + SLOW_RESTORE_MS } else { 0 },
            ..FlinkJob::default()
        };
        self.jobs.insert(id.clone(), job);
        self.start_tasks(id);
        Ok(())
    }

    /// Returns what Flink's own recovery continues from. It knows no savepoint of the job.
    fn recovery_path(&self, id: &JobId) -> Option<String> {
        let job = &self.jobs[id];
        job.checkpoints.last().map_or_else(|| job.origin.clone(), |last| last.path.clone())
    }

    fn start_tasks(&mut self, id: &JobId) {
        self.now_ms += 1;
        let (path, at_ms) = (self.recovery_path(id), self.now_ms);
        let job = self.jobs.get_mut(id).unwrap();
        job.state = path.as_ref().map_or(0, |path| self.files[path]);
        job.statistics.restored =
            path.map(|path| Restored { id: self.ids.get(&path).copied().unwrap_or(0), path, at_ms });
        job.running_since_ms = at_ms;
    }

    /// Restarts a job in place for a rescale or a move. A stateful job needs checkpoints to keep its progress.
    pub(crate) fn planned_restart(&mut self, id: &JobId) {
        assert!(
            self.config.has_checkpoints || !self.config.is_stateful(),
            "P9: job {id} is moved without checkpoints"
        );
        self.restart(id);
    }

    fn restart(&mut self, id: &JobId) {
        self.assert_continues(id, self.recovery_path(id).as_ref());
        self.start_tasks(id);
    }

    /// Kills a TaskManager. Flink restarts the job by itself, unless the plugin has disabled restarts.
    pub(crate) fn kill_task_manager(&mut self) {
        for id in self.live() {
            if !self.config.has_checkpoints && self.config.is_application && self.config.is_stateful() {
                self.end(&id, JobState::Failed);
                continue;
            }
            self.start_tasks(&id);
            let job = self.jobs.get_mut(&id).unwrap();
            job.is_wrong |= job.state < self.min_start_state && self.config.is_stateful();
        }
    }

    /// Kills the JobManager. A session cluster has no high availability and forgets its jobs, but their files remain.
    pub(crate) fn kill_job_manager(&mut self) {
        if self.config.is_application {
            // A JobManager that is killed leaves its leader key behind.
            for id in self.live() {
                let leader = include_str!("../../../testdata/flink-leader.json");
                let put = Op::put(FlinkLeaderKey { cluster: id.to_string() }.encode(), leader);
                self.kv.apply_txn(&Txn { success: vec![put], ..Txn::default() }).unwrap();
            }
            self.jobs.values_mut().for_each(|job| job.is_down = true);
        } else {
            self.jobs.clear();
            self.restarts += 1;
        }
    }

    /// Starts the next JobManager of an application.
    pub(crate) fn recover(&mut self, id: &JobId) {
        let job = self.jobs.get_mut(id).unwrap();
        job.is_down = false;
        job.is_result_only = job.ended.is_some();
        job.statistics = Report::default();
        job.operations.clear();
        if job.ended.is_none() {
            self.restart(id);
        }
    }

    /// Does what the plugin does in a new JobManager if the previous one died during a stop: records the newest
    /// savepoint.
    pub(crate) fn settle_stop(&mut self, id: &JobId) {
        let mut state = NewestState { is_stop_settled: true, ..self.newest[id].clone() };
        let own = self.files.keys().filter(|path| path.contains(&format!("savepoint-{id}")));
        if let Some(path) = own.max_by_key(|path| self.ids[*path]).filter(|path| self.ids[*path] > state.id) {
            state.id = self.ids[path];
            state.path = Some(path.clone());
            state.is_savepoint = true;
            self.index = Some(path.clone());
        }
        self.record(id, state);
    }

    /// Takes a savepoint. One that does not stop the job is followed by a checkpoint, because the job's owner triggers
    /// one.
    pub(crate) fn savepoint(&mut self, id: &JobId, stops: bool) -> Result<String, String> {
        if self.savepoints_fail || !self.jobs[id].is_processing(self.now_ms) {
            return Err("the savepoint failed".into());
        }
        self.jobs.get_mut(id).unwrap().state += 1;
        let savepoint = self.write_snapshot(id, |number| format!("s/savepoint-{id}-{number}"));
        let job = self.jobs.get_mut(id).unwrap();
        job.statistics.savepoints.push(savepoint.clone());
        job.statistics.ends_with_stop = stops;
        if !stops {
            self.complete_checkpoint(id);
            return Ok(savepoint.path.unwrap());
        }
        if !job.is_wrong {
            self.min_start_state = job.state;
        }
        self.end(id, if self.stops_fail { JobState::Failed } else { JobState::Finished });
        if self.stops_fail { Err("failed during stopping".into()) } else { Ok(savepoint.path.unwrap()) }
    }

    pub(crate) fn settings(&self) -> Checkpointing {
        Checkpointing {
            interval_ms: if self.config.has_checkpoints { 4000 } else { 0 },
            retained_on_failure: !self.discards_checkpoints,
            retained_on_cancellation: !self.discards_checkpoints,
            has_changelog: false,
            backend: Backend { checkpoints_kept: self.config.checkpoints_kept, ..Backend::default() },
        }
    }

    /// Returns the job's checkpoint statistics. Flink's REST cache hides a start for `CACHE_MS`.
    pub(crate) fn cached_report(&self, id: &JobId) -> Report {
        self.report(id, self.jobs[id].running_since_ms + CACHE_MS < self.now_ms)
    }

    /// Returns the statistics as a caller sees them that has waited for the REST cache to expire.
    pub(crate) fn fresh_report(&self, id: &JobId) -> Report {
        self.report(id, true)
    }

    fn report(&self, id: &JobId, shows_start: bool) -> Report {
        let job = &self.jobs[id];
        Report { running_since_ms: shows_start.then_some(job.running_since_ms), ..job.statistics.clone() }
    }

    /// Returns the newest checkpoint in the job's directory, if any. The outer `None` means that the node cannot read
    /// the directory.
    pub(crate) fn on_disk(&self, id: &JobId) -> Option<Option<StateSnapshot>> {
        let own = self.files.keys().filter(|path| path.contains(&format!("c/{id}/")));
        let newest = own.max_by_key(|path| self.ids[*path]);
        let newest = newest.map(|path| StateSnapshot::new(self.ids[path], Some(path.clone()), self.now_ms));
        (self.config.has_local_files && !self.config.is_application).then_some(newest)
    }
}
