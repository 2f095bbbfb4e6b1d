//! Derives the revision of a restore that releases up to 0.5.0 recorded in a deployment only by its date.

use kv_types::Revision;

use crate::record::{Deployment, Job};

impl Deployment {
    /// Returns the store's revision at its last restore. The last attempt of `job` has begun since then if its epoch is
    /// greater.
    pub(crate) fn restore_revision(&self, job: &Job) -> Revision {
        // Those releases preserve the revision of an earlier restore, so it counts only beside its own date.
        if let Some((at_ms, revision)) = self.restored_at_revision
            && at_ms == self.restored_at_ms
        {
            return revision;
        }

        match job.attempts.last() {
            Some(attempt) if attempt.started_at_ms < self.restored_at_ms => attempt.epoch,
            Some(_) | None => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// The epoch and the start of the job's only attempt.
    const EPOCH: Revision = 11;
    const STARTED_AT_MS: u64 = 1_099_511_630_776;

    fn is_after_restore(restored_at_ms: u64, restored_at_revision: Option<(u64, Revision)>) -> bool {
        let job: Job = serde_json::from_str(include_str!("../../testdata/job-of-deployment.json")).unwrap();
        let mut stored: Value = serde_json::from_str(include_str!("../../testdata/deployment.json")).unwrap();
        stored["restored_at_ms"] = json!(restored_at_ms);
        if let Some(pair) = restored_at_revision {
            stored["restored_at_revision"] = json!(pair);
        }

        let record: Deployment = serde_json::from_value(stored).unwrap();
        EPOCH > record.restore_revision(&job)
    }

    #[test]
    fn the_date_decides_for_a_restore_without_a_revision() {
        assert!(is_after_restore(STARTED_AT_MS, None));
        assert!(!is_after_restore(STARTED_AT_MS + 1, None));
    }

    #[test]
    fn a_revision_counts_only_beside_its_own_date() {
        let later_ms = STARTED_AT_MS + 1;
        assert!(is_after_restore(later_ms, Some((later_ms, EPOCH - 1))));
        assert!(!is_after_restore(later_ms, Some((1, EPOCH - 1))));
    }
}
