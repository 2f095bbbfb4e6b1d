//! Decides what a user's request means for a generation that has failed.

use super::difference::policy_fields;
use crate::record::{Deployment, GenerationVerdict};
use crate::runs::template::run_fields;

/// The cause of a generation that a file has created.
pub(super) const APPLY: &str = "apply";

impl Deployment {
    /// Returns the number and the failure of the last applied generation, if `after` would only try that again. Each try
    /// may stop the healthy job that the deployment has returned to.
    pub(super) fn failure_repeated_by(&self, after: &Self) -> Option<(u32, String)> {
        let added = after.generation(after.desired).filter(|_| after.desired > self.desired)?;
        let last = self.generations.iter().rfind(|generation| generation.cause == APPLY)?;
        let GenerationVerdict::Failed(reason) = &last.verdict else { return None };
        let withdrawn = self.withdrawn_policy.as_ref().filter(|(number, _)| *number >= last.number);
        let policy = withdrawn.map_or_else(|| self.policy.clone(), |(_, policy)| policy.clone());
        let is_equal = run_fields(&added.run) == run_fields(&last.run)
            && policy_fields(&after.policy) == policy_fields(&policy)
            && after.start == self.start;
        let has_fallen_back = run_fields(&self.generation(self.desired)?.run) != run_fields(&last.run);
        (is_equal && has_fallen_back).then(|| (last.number, reason.clone()))
    }

    /// Returns a warning if the desired generation has failed, and has no predecessor to return to.
    pub(super) fn ongoing_failure(&self) -> Option<String> {
        let GenerationVerdict::Failed(reason) = &self.generation(self.desired)?.verdict else { return None };
        Some(format!("generation {} has failed, and is retried: {reason}", self.desired))
    }

    /// Lets the next job decide on a desired generation that has failed, so that a user who waits gets its result.
    pub(super) fn forget_failure(&mut self) {
        for generation in &mut self.generations {
            if generation.number == self.desired && matches!(generation.verdict, GenerationVerdict::Failed(_))
            {
                generation.verdict = GenerationVerdict::Pending;
                self.failures = 0;
                self.retry_at_ms = 0;
            }
        }
    }
}
