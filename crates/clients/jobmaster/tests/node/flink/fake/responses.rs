//! Builds the responses about an [`Execution`]. `contract::rest` checks that a real Flink has each of their fields.

use client_runtime::now_ms;
use serde_json::{Value, json};

use super::execution::{Execution, Snapshot};

/// The ids of the job's two vertices.
pub(crate) const SOURCE: &str = "000000000000000000000000000000a1";
pub(crate) const ENRICH: &str = "000000000000000000000000000000a2";

impl Execution {
    /// Returns the TaskManager of each subtask. The source has one subtask, or none while the job waits for slots.
    fn subtasks_of(&self, vertex: &str) -> &[String] {
        if vertex == SOURCE { &self.placement[..self.placement.len().min(1)] } else { &self.placement }
    }

    /// Returns a vertex's metrics. The source reads 100 records a second, and the sink receives half of them.
    pub(crate) fn metrics(&self, vertex: &str) -> Vec<(&'static str, u64)> {
        let running_ms = now_ms() - self.running_since_ms;
        let records = running_ms / 10;
        // The time of all subtasks together. They are busy for a tenth of it.
        let task_ms = running_ms * self.subtasks_of(vertex).len() as u64;
        let mut all = vec![
            ("numRecordsIn", if vertex == SOURCE { 0 } else { records }),
            ("numRecordsOut", if vertex == SOURCE { records } else { 0 }),
            ("accumulateBusyTimeMs", task_ms / 10),
            ("accumulateIdleTimeMs", task_ms * 9 / 10),
            ("accumulateBackPressuredTimeMs", 0),
        ];
        if vertex == SOURCE {
            all.push(("Source__orders.numRecordsOut", records));
            all.push(("Source__orders.pendingRecords", 7));
            all.push(("Source__orders.currentOutputWatermark", now_ms() - 60_000));
        } else {
            all.push(("prices__Writer.numRecordsIn", records / 2));
            all.push(("prices__Writer.currentInputWatermark", now_ms() - 60_000));
        }
        all
    }

    /// Returns the first five [`Self::metrics`] under the names that the job's details use. `divisor` is 1 for the whole
    /// vertex, or the number of subtasks for the share of one.
    fn counters(&self, vertex: &str, divisor: usize) -> Value {
        let names = [
            "read-records",
            "write-records",
            "accumulated-busy-time",
            "accumulated-idle-time",
            "accumulated-backpressured-time",
        ];
        let values = self.metrics(vertex).into_iter().map(|(_, value)| json!(value / divisor as u64));
        names.into_iter().zip(values).chain([("read-records-complete", json!(true))]).collect()
    }

    pub(crate) fn details(&self, state: &str) -> Value {
        let vertex = |id: &str, name: &str| {
            let count = self.subtasks_of(id).len();
            json!({
                "id": id, "name": name, "parallelism": count, "maxParallelism": 128, "status": if count == 0 { "CREATED" } else { state },
                "tasks": { "RUNNING": if state == "RUNNING" { count } else { 0 } }, "metrics": self.counters(id, 1),
            })
        };
        let vertices = [vertex(SOURCE, "Source: orders"), vertex(ENRICH, "enrich -> prices: Writer")];
        // In an application, the plugin marks in each operator's description where its parallelism comes from.
        let is_application = self.submission.settings.contains_key("high-availability.cluster-id");
        let mark = |text| if is_application { text } else { "" };
        let inputs = json!([{ "id": SOURCE, "ship_strategy": "HASH" }]);
        let mut nodes = vec![
            json!({ "id": ENRICH, "description": mark("[parallelism of the run]"), "inputs": inputs }),
            json!({ "id": SOURCE, "description": mark("[own parallelism]") }),
        ];
        if self.placement.is_empty() {
            nodes.clear();
        }
        // A test can set Flink's clock back by an hour, through the job's control file.
        let clock_step_ms = if self.command() == "step-clock-back" { 3_600_000 } else { 0 };
        json!({
            "name": "contract", "state": state, "now": now_ms() - clock_step_ms, "vertices": vertices,
            "timestamps": { "RUNNING": if nodes.is_empty() { 0 } else { self.running_since_ms } },
            "plan": { "type": "STREAMING", "nodes": nodes },
        })
    }

    pub(crate) fn vertex(&self, vertex: &str) -> Value {
        let all = self.subtasks_of(vertex);
        let subtask = |id| json!({ "status": "RUNNING", "taskmanager-id": id, "metrics": self.counters(vertex, all.len()) });
        json!({ "subtasks": all.iter().map(subtask).collect::<Value>() })
    }

    pub(crate) fn requirements(&self) -> Value {
        let bounds = |upper: u32| json!({ "parallelism": { "lowerBound": 1, "upperBound": upper } });
        json!({ SOURCE: bounds(1), ENRICH: bounds(self.upper_bound) })
    }

    pub(crate) fn checkpoint_config(&self) -> Value {
        // Flink reports an interval of `i64::MAX` if periodic checkpoints are off.
        let is_retained = self.submission.retains_checkpoints();
        json!({
            "interval": self.submission.interval_ms().unwrap_or(i64::MAX as u64), "timeout": self.submission.timeout_ms(),
            "min_pause": 0,
            "externalization": { "enabled": is_retained, "delete_on_cancellation": !is_retained },
            "state_backend": if self.placement.is_empty() { "Unknown" } else { "HashMapStateBackend" },
            "state_changelog_enabled": false,
        })
    }

    pub(crate) fn statistics(&self) -> Value {
        let entry = |snapshot| self.entry(snapshot);
        let mut completed = self.history.iter().filter(|snapshot| snapshot.path.is_some());
        let failed: Vec<_> =
            self.history.iter().map(entry).filter(|entry| entry["status"] == "FAILED").collect();
        let restored = |from: &Snapshot| json!({ "id": from.id, "restore_timestamp": from.at_ms, "external_path": from.path });
        json!({
            "counts": { "total": self.history.len(), "failed": failed.len() },
            "latest": {
                "completed": self.latest_checkpoint().map(entry),
                "failed": failed.last(),
                "savepoint": completed.rfind(|snapshot| snapshot.is_savepoint()).map(entry),
                "restored": self.restored.as_ref().map(restored),
            },
            "history": self.history.iter().rev().take(10).map(entry).collect::<Value>(),
        })
    }

    pub(crate) fn checkpoint_details(&self, id: u64) -> Option<Value> {
        let snapshot = self.history.iter().find(|snapshot| snapshot.id == id)?;
        let tasks =
            |all: usize, done: usize| json!({ "num_subtasks": all, "num_acknowledged_subtasks": done });
        let subtasks = self.placement.len();
        // If the snapshot has not completed, only the source has acknowledged it.
        let acknowledged = if snapshot.path.is_some() { subtasks } else { 0 };
        let mut details = self.entry(snapshot);
        details["tasks"] = json!({ SOURCE: tasks(1, 1), ENRICH: tasks(subtasks, acknowledged) });
        Some(details)
    }

    /// Returns a snapshot's entry in the checkpoint statistics.
    fn entry(&self, snapshot: &Snapshot) -> Value {
        let status = match snapshot.path {
            Some(_) => "COMPLETED",
            None if self.is_in_progress(snapshot) => "IN_PROGRESS",
            None => "FAILED",
        };
        json!({
            "id": snapshot.id, "status": status,
            "is_savepoint": snapshot.is_savepoint(), "checkpoint_type": snapshot.kind, "external_path": snapshot.path,
            "trigger_timestamp": snapshot.at_ms - 5, "latest_ack_timestamp": snapshot.at_ms,
            "end_to_end_duration": 5, "state_size": 1000,
        })
    }

    pub(crate) fn exceptions(&self, count: usize) -> Value {
        let entries = self.failures.iter().rev().take(count).map(|(at_ms, trace)| {
            json!({ "exceptionName": trace.split(':').next(), "stacktrace": trace, "timestamp": at_ms })
        });
        json!({ "exceptionHistory": { "entries": entries.collect::<Value>() } })
    }
}
