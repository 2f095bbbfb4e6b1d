//! Orders a savepoint and the last start of a Flink job's tasks, of which releases up to 0.5.0 recorded only the time.
//!
//! Such a release also kept the `TaskStart` of an earlier start. No place is derived from the time and written back, because a
//! JobManager's clock may have stepped. The owner records the place with the job's next snapshot.

use crate::record::{StateSnapshot, Tracking};

impl Tracking {
    /// True if Flink has not restarted the job since it took the savepoint.
    pub(crate) fn has_no_start_after(&self, savepoint: &StateSnapshot) -> bool {
        let Some(started_at_ms) = self.started_at_ms else { return true };
        match &self.start {
            Some(start) if start.at_ms == started_at_ms => start.after_id < savepoint.id,
            _ => started_at_ms <= savepoint.completed_at,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::jobs::{Checkpointing, Continuation, Observed, Restart, continuation};
    use crate::names::JobId;
    use crate::record::{Job, StateSnapshot};

    fn stored_job() -> Value {
        serde_json::from_str(include_str!("../../testdata/job-with-tracking.json")).unwrap()
    }

    #[test]
    fn a_savepoint_counts_only_if_it_follows_a_start_that_has_only_a_time() {
        let path = Some("/savepoint-4".to_owned());
        let outdated_start = json!({ "at_ms": 1, "after_id": 0, "seen_id": 0 });
        for start in [Value::Null, outdated_start] {
            for (completed_at, expected) in
                [(999, Continuation::Origin), (1000, Continuation::Snapshot(path.clone()))]
            {
                let mut stored = stored_job();
                stored["tracking"]["started_at_ms"] = json!(1000);
                stored["tracking"]["start"] = start.clone();
                stored["snapshots"]["savepoints"] =
                    json!([StateSnapshot::new(4, path.clone(), completed_at)]);

                let job: Job = serde_json::from_value(stored).unwrap();
                assert_eq!(continuation(&job, Restart::Cancellation), expected, "{start} {completed_at}");
            }
        }
    }

    /// Release 0.1.0 accepted the state changelog. That needs no conversion, because only a job's first settings are checked.
    #[test]
    fn a_job_that_was_accepted_with_the_state_changelog_keeps_running() {
        let settings = Observed::Settings(Checkpointing { has_changelog: true, ..Checkpointing::default() });
        for (interval_ms, is_rejected) in [(json!(1000), false), (Value::Null, true)] {
            let mut stored = stored_job();
            stored["snapshots"]["interval-ms"] = interval_ms;

            let mut job: Job = serde_json::from_value(stored).unwrap();
            job.observe(&JobId::from_random(1), &settings);
            assert_eq!(job.tracking.rejection.is_some(), is_rejected);
        }
    }
}
