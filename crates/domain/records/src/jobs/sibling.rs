//! Recognizes the jobs of one deployment by their ids, which end with a sequence number and the deployment's 16 digits.

use crate::names::JobId;

/// How another job of the same deployment relates to a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sibling {
    /// It has been replaced.
    Earlier,
    /// It replaces the job, or a restored store does not know it.
    Later,
}

/// Compares `other` with the job `own` of a deployment. Returns `None` if it is that job, or an unrelated one.
pub fn sibling(own: &JobId, other: &str) -> Option<Sibling> {
    let own = own.as_str();
    let is_related = other != own && other.get(16..) == own.get(16..);
    is_related.then(|| if other.get(8..16) < own.get(8..16) { Sibling::Earlier } else { Sibling::Later })
}
