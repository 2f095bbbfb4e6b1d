//! Compares the state that Flink has restored with the state that a job was meant to run on.
//!
//! A restore is wrong if the job had completed a newer snapshot before it. Dates cannot tell that, because a JobManager's
//! clock may step, and its successor has another. So the record keeps the order in which the owner has seen starts and
//! snapshots ([`TaskStart`]).

use super::continuity::{NEWEST_STATE, Newest, newest};
use super::tracking::{Report, Restored};
use crate::names::JobId;
use crate::record::{Job, Snapshots, StateSnapshot, TaskStart, Tracking};

/// Returns what is wrong with the state that the report shows, as a predicate of the job.
pub(super) fn mismatch(
    (id, job): (&JobId, &Job),
    (snapshots, tracking): (&Snapshots, &Tracking),
    report: &Report,
) -> Option<String> {
    let has_checkpointing = snapshots.interval_ms != Some(0);
    let has_restarted =
        tracking.started_at_ms.zip(report.running_since_ms).is_some_and(|(known, since)| known != since);
    if has_restarted && !has_checkpointing && report.restored.is_none() {
        return Some("takes no checkpoints, and was restarted by Flink from empty state".to_owned());
    }
    // With checkpointing, going back before a savepoint repeats no committed output.
    let floor = match newest(snapshots, tracking) {
        Some(Newest::Savepoint(savepoint)) if !has_checkpointing => Some(savepoint),
        _ => snapshots.checkpoint.as_ref(),
    };
    let found = report.restored.as_ref().map_or("empty state", |restored| &restored.path);
    if let Some(floor) = floor {
        let is_older = report.restored.as_ref().is_none_or(|restored| restored.id < floor.id);
        let is_later =
            task_start(snapshots, tracking, report).is_some_and(|start| floor.id <= start.after_id);
        return (is_older && is_later).then(|| {
            format!("was restarted by Flink from {found}, although it had completed snapshot {}", floor.id)
        });
    }
    let origin = job.spec.savepoint_path.as_deref();
    let is_adopted = job.membership.as_ref().is_some_and(|member| member.adopted);
    let is_other = match &report.restored {
        Some(restored) => {
            !restored.is_of(id, origin) && !origin.is_some_and(|it| selects(it, &restored.path))
        }
        // Until then, the statistics may be from before the restore.
        None => origin.is_some() && (report.has_triggered || report.running_since_ms.is_some()),
    };
    (is_other && !is_adopted).then(|| format!(
        "was started by Flink from {found} instead of {}: remove execution.state-recovery.path from its program and from \
         Flink's configuration",
        origin.unwrap_or("empty state")
    ))
}

/// Places the report's start among the recorded snapshots. Returns `None` if the report shows no start.
pub(super) fn task_start(snapshots: &Snapshots, tracking: &Tracking, report: &Report) -> Option<TaskStart> {
    let (at_ms, known) = (report.started_at_ms()?, tracking.start.as_ref());
    let seen_id = snapshots.latest().map_or(0, |latest| latest.id);
    if let Some(known) = known.filter(|known| known.at_ms == at_ms) {
        return Some(TaskStart { seen_id, ..known.clone() });
    }
    let is_earlier = |snapshot: &&StateSnapshot| {
        known.is_some_and(|known| snapshot.id <= known.seen_id) || report.starts_after(snapshot, at_ms)
    };
    let earlier = snapshots.checkpoint.iter().chain(&snapshots.savepoints).filter(is_earlier);
    Some(TaskStart {
        at_ms,
        previous_ms: known.map(|known| known.at_ms),
        after_id: earlier.map(|snapshot| snapshot.id).max().unwrap_or(0),
        seen_id,
        ..TaskStart::default()
    })
}

impl Report {
    /// Orders this report's start, at `start_ms`, and a snapshot that the owner has not seen under an earlier start.
    fn starts_after(&self, snapshot: &StateSnapshot, start_ms: u64) -> bool {
        // A JobManager lists what it has completed, so such a snapshot is its predecessor's.
        if self.checkpoint.iter().chain(&self.savepoints).all(|listed| listed.id < snapshot.id) {
            return true;
        }
        // A JobManager restores its latest checkpoint, so one with a higher id follows the start.
        let restored_id = self.restored.as_ref().map_or(0, |restored| restored.id);
        if self.checkpoint.as_ref().is_some_and(|latest| restored_id < latest.id && latest.id <= snapshot.id)
        {
            return false;
        }
        // The owner has seen neither without the other, and Flink reports no other order.
        snapshot.completed_at < start_ms
    }
}

impl Restored {
    /// True for a checkpoint that the job itself has completed. `origin` is the path that it was started from.
    pub(super) fn is_of(&self, job: &JobId, origin: Option<&str>) -> bool {
        match parts(&self.path)[..] {
            [.., parent, name] if name.starts_with("chk-") && parent.parse::<JobId>().is_ok() => {
                parent == job.as_str()
            }
            // Flink can be told to omit the job's directory.
            [.., name] => name.starts_with("chk-") && !origin.is_some_and(|it| selects(it, &self.path)),
            [] => false,
        }
    }
}

/// True if Flink reports `restored` for a job that it was told to start from `origin`. It adds a scheme, and drops the
/// name of the metadata file.
fn selects(origin: &str, restored: &str) -> bool {
    let restored = parts(restored);
    let count = if restored.last().is_some_and(|name| name.starts_with("chk-")) { 2 } else { 1 };
    let (name, stated) = (&restored[restored.len().saturating_sub(count)..], parts(origin));
    origin == NEWEST_STATE
        || stated.ends_with(name)
        || stated[..stated.len().saturating_sub(1)].ends_with(name)
}

fn parts(path: &str) -> Vec<&str> {
    path.trim().split('/').filter(|part| !matches!(*part, "" | ".")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_matches_however_the_user_has_spelled_it() {
        for origin in
            ["/s/savepoint-1", "file:///s//savepoint-1/", "/s/savepoint-1/_metadata", " savepoint-1 "]
        {
            assert!(selects(origin, "file:/s/savepoint-1"), "{origin}");
        }
        assert!(selects("s3://b/c/a/chk-1/./", "s3://b/c/a/chk-1"));
        for origin in ["s3://b/c/a/chk-12", "s3://b/c/b/chk-1", "s3://b/c/a"] {
            assert!(!selects(origin, "s3://b/c/a/chk-1"), "{origin}");
        }
    }
}
