//! Compares the state that Flink has restored with the state that a job was meant to run on.
//!
//! The times that are compared all come from the JobManager that made the report, except after a failover. A clock that
//! differs then can hide a wrong restore, but does not make a right one look wrong.

use super::continuity::{NEWEST_STATE, Newest, newest};
use super::tracking::{Report, Restored};
use crate::names::JobId;
use crate::record::{Job, Snapshots, Tracking};

/// Returns what is wrong with the state that the report shows, as a predicate of the job.
pub(super) fn mismatch(
    (id, job): (&JobId, &Job),
    (snapshots, tracking): (&Snapshots, &Tracking),
    report: &Report,
) -> Option<String> {
    let has_checkpointing = snapshots.interval_ms != Some(0);
    let has_restarted =
        tracking.started_at_ms.zip(report.running_since_ms).is_some_and(|(known, since)| known < since);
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
        let is_later = report.started_at_ms().is_some_and(|at_ms| floor.completed_at < at_ms);
        return (is_older && is_later).then(|| {
            format!("was restarted by Flink from {found}, although it had completed snapshot {}", floor.id)
        });
    }
    let origin = job.spec.savepoint_path.as_deref();
    let is_adopted = job.membership().is_some_and(|member| member.adopted);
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
