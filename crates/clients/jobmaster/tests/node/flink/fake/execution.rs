//! Simulates a job of `Contract.java` under Flink's adaptive scheduler: its checkpoints, restarts and rescales.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use client_runtime::now_ms;
use records::JobId;
use serde_json::Value;

const RESTART_DELAY_MS: u64 = 1000;
const TASK_FAILURE: &str = "java.lang.IllegalStateException: cannot enrich\n\tat x\n\
                            Caused by: java.io.IOException: the price list is unreachable\n\tat y";

#[derive(Clone)]
pub(crate) struct Submission {
    pub settings: BTreeMap<String, String>,
    pub parallelism: u32,
    pub savepoint: Option<String>,
    /// The control file. If it contains `fail`, the job's tasks throw. If it contains `hang`, they block.
    pub control: PathBuf,
}

impl Submission {
    pub(crate) fn of_request(request: &Value) -> Self {
        Self {
            settings: serde_json::from_value(request["flinkConfiguration"].clone()).unwrap(),
            parallelism: request["parallelism"].as_u64().unwrap_or(1) as u32,
            savepoint: request["savepointPath"].as_str().map(Into::into),
            control: request["programArgsList"][0].as_str().unwrap().into(),
        }
    }

    pub(crate) fn interval_ms(&self) -> Option<u64> {
        syntax::duration::flink_millis(self.settings.get("execution.checkpointing.interval")?)
    }

    pub(crate) fn timeout_ms(&self) -> u64 {
        self.settings
            .get("execution.checkpointing.timeout")
            .map_or(600_000, |time| syntax::duration::flink_millis(time).unwrap())
    }

    pub(crate) fn retains_checkpoints(&self) -> bool {
        self.settings.contains_key("execution.checkpointing.externalized-checkpoint-retention")
    }
}

#[derive(Clone)]
pub(crate) struct Snapshot {
    pub id: u64,
    /// Flink's `checkpoint_type`.
    pub kind: &'static str,
    /// `None` while it is in progress, and after it has expired.
    pub path: Option<String>,
    pub at_ms: u64,
}

impl Snapshot {
    pub(crate) fn is_savepoint(&self) -> bool {
        self.kind != "CHECKPOINT"
    }
}

pub(crate) struct Execution {
    pub id: JobId,
    pub submission: Submission,
    /// The requested parallelism of the second vertex. The first vertex, the source, always has a parallelism of 1.
    pub upper_bound: u32,
    /// The TaskManager of each subtask of the second vertex. Empty while the job waits for slots.
    pub placement: Vec<String>,
    pub running_since_ms: u64,
    pub restored: Option<Snapshot>,
    /// Oldest first.
    pub history: Vec<Snapshot>,
    /// The time and the stack trace of each failure.
    pub failures: Vec<(u64, String)>,
    /// The failure to restore the savepoint. Flink reports it only in the job's execution result.
    pub restore_failure: Option<String>,
    pub restarts: u64,
    /// The id of the latest snapshot.
    last_id: u64,
}

/// Converts a `file:` URL to a path.
pub(crate) fn local(url: &str) -> &Path {
    Path::new(url.strip_prefix("file://").or(url.strip_prefix("file:")).unwrap_or(url))
}

impl Execution {
    pub(crate) fn new(id: &JobId, submission: Submission) -> Self {
        let (mut restored, mut restore_failure) = (None, None);
        if let Some(path) = &submission.savepoint {
            match fs::read_to_string(local(path).join("_metadata")) {
                Ok(text) => {
                    // The first line of the fake's metadata is the snapshot's id.
                    let id = text.lines().next().unwrap().parse().unwrap();
                    restored =
                        Some(Snapshot { id, kind: "SAVEPOINT", path: Some(path.clone()), at_ms: now_ms() });
                }
                Err(_) => {
                    let cause = "java.io.FileNotFoundException: Cannot find checkpoint or savepoint";
                    restore_failure = Some(format!("{cause} '{path}'\n\tat x"));
                }
            }
        }
        Self {
            id: id.clone(),
            upper_bound: submission.parallelism,
            submission,
            placement: Vec::new(),
            running_since_ms: now_ms(),
            last_id: restored.as_ref().map_or(0, |snapshot| snapshot.id),
            restored,
            history: Vec::new(),
            failures: Vec::new(),
            restore_failure,
            restarts: 0,
        }
    }

    /// Brings the job up to date: places its subtasks, and then fails, hangs or takes a checkpoint as its control file
    /// says.
    pub(crate) fn advance(&mut self, task_managers: &BTreeMap<String, u32>) {
        // List every slot as (index, TaskManager). The newest TaskManagers come first, so that a scale-down does not
        // simply empty the newest one.
        let mut slots: Vec<_> = task_managers
            .iter()
            .rev()
            .flat_map(|(id, slots)| (0..*slots).map(move |slot| (slot, id)))
            .collect();
        // Use the first slot of every TaskManager before any second slot. As with Flink's local recovery, a scale-down
        // may then leave tasks on all TaskManagers.
        slots.sort_by_key(|(slot, _)| *slot);
        let placement: Vec<_> =
            slots.into_iter().take(self.upper_bound as usize).map(|(_, id)| id.clone()).collect();
        let has_lost_tasks = self.placement.iter().any(|id| !task_managers.contains_key(id));
        if placement.len() != self.placement.len() || has_lost_tasks {
            if has_lost_tasks {
                self.failures
                    .push((now_ms(), "a.FlinkExpectedException: The TaskExecutor is shutting down.".into()));
            }
            if !self.placement.is_empty() {
                self.restart();
            }
            self.placement = placement;
        }
        let last_ms = self.history.last().map_or(0, |last| last.at_ms).max(self.running_since_ms);
        let is_checkpoint_due =
            self.submission.interval_ms().is_some_and(|interval| now_ms() >= last_ms + interval);
        match self.command().as_str() {
            // The job is waiting for slots.
            _ if self.placement.is_empty() => {}
            "fail" if now_ms() >= self.running_since_ms + RESTART_DELAY_MS => self.fail(),
            "hang" if !self.history.iter().any(|snapshot| self.is_in_progress(snapshot)) => {
                self.begin_hung("CHECKPOINT")
            }
            // No fault is injected.
            "" if is_checkpoint_due => self.checkpoint(),
            _ => {}
        }
    }

    /// Returns the content of the control file.
    pub(crate) fn command(&self) -> String {
        fs::read_to_string(&self.submission.control).unwrap_or_default()
    }

    /// Begins a snapshot that the job does not acknowledge.
    pub(crate) fn begin_hung(&mut self, kind: &'static str) {
        self.last_id += 1;
        self.history.push(Snapshot { id: self.last_id, kind, path: None, at_ms: now_ms() });
    }

    pub(crate) fn is_in_progress(&self, snapshot: &Snapshot) -> bool {
        snapshot.path.is_none() && now_ms() < snapshot.at_ms + self.submission.timeout_ms()
    }

    pub(crate) fn fail(&mut self) {
        self.failures.push((now_ms(), TASK_FAILURE.into()));
        self.restart();
    }

    /// Flink recovers only from checkpoints, and from the savepoint that the job has started from.
    pub(crate) fn restart(&mut self) {
        let from = self.latest_checkpoint().or(self.restored.as_ref()).cloned();
        self.restored = from.map(|snapshot| Snapshot { at_ms: now_ms(), ..snapshot });
        self.running_since_ms = now_ms();
        self.restarts += 1;
    }

    pub(crate) fn latest_checkpoint(&self) -> Option<&Snapshot> {
        self.history.iter().rfind(|snapshot| !snapshot.is_savepoint() && snapshot.path.is_some())
    }

    /// Completes a checkpoint, and deletes the one before it.
    pub(crate) fn checkpoint(&mut self) {
        let subsumed = self.latest_checkpoint().and_then(|snapshot| snapshot.path.clone());
        let parent = local(&self.submission.settings["execution.checkpointing.dir"]);
        self.write(&parent.join(format!("{}/chk-{}", self.id, self.last_id + 1)), "CHECKPOINT", "Checkpoint");
        if let Some(path) = subsumed {
            // This can fail, because a test that has ended deletes its directories.
            let _ = fs::remove_dir_all(local(&path));
        }
    }

    /// Takes a savepoint below `parent`, and returns its path. `name` is the savepoint type that Flink writes at the
    /// end of the metadata.
    pub(crate) fn savepoint(&mut self, parent: &str, name: &str) -> Result<String, String> {
        if !parent.starts_with("file:") {
            return Err(format!("a.UnsupportedFileSystemSchemeException: no file system for {parent}"));
        }
        let directory = format!("savepoint-{}-{:012x}", &self.id.as_str()[..6], rand::random::<u32>());
        // The other names, "Suspend Savepoint" and "Terminate Savepoint", belong to a stop.
        let kind = if name == "Savepoint" { "SAVEPOINT" } else { "SYNC_SAVEPOINT" };
        Ok(self.write(&local(parent).join(directory), kind, name))
    }

    /// Completes a snapshot: writes its metadata, and adds it to the history. Returns its URL.
    fn write(&mut self, directory: &Path, kind: &'static str, name: &str) -> String {
        self.last_id += 1;
        fs::create_dir_all(directory).unwrap();
        fs::write(directory.join("_metadata"), format!("{}\n{name}", self.last_id)).unwrap();
        let path = format!("file:{}", directory.display());
        self.history.retain(|snapshot| snapshot.path.is_some());
        self.history.push(Snapshot { id: self.last_id, kind, path: Some(path.clone()), at_ms: now_ms() });
        path
    }
}
