//! Finds the job whose secrets a job on Flink has. That is the job itself, unless it is a further job of one main(). Such a
//! job has no record, and its id is the first job's with the same 32-bit number added to both halves.

use kv_client::{Stored, TypedKey as _};

use crate::keys::JobKey;
use crate::names::JobId;
use crate::record::Job;
use crate::rejection::Rejection;
use crate::view::{Scope, View};

/// Selects the records that [`origin`] reads.
pub fn origin_scope(id: &JobId) -> Scope {
    prefixes(id).iter().fold(Scope::default(), |scope, prefix| scope.and_prefix(prefix))
}

/// Returns the job with this id, or else the one from which the id is derived.
pub fn origin(view: &View, id: &JobId) -> Result<Option<(JobId, Stored<Job>)>, Rejection> {
    let (high, low) = halves(id);
    let is_related = |key: &JobKey| {
        let (other_high, other_low) = halves(&key.job);
        let offset = high.wrapping_sub(other_high);
        offset == low.wrapping_sub(other_low) && i32::try_from(offset as i64).is_ok()
    };
    let mut related = Vec::new();
    for prefix in prefixes(id) {
        related.extend(view.selected(&prefix, &is_related)?);
    }
    Ok(related.into_iter().map(|(key, job)| (key.job, job)).min_by_key(|(job, _)| job != id))
}

fn halves(id: &JobId) -> (u64, u64) {
    let number = u128::from_str_radix(id.as_str(), 16).unwrap_or_default();
    ((number >> 64) as u64, number as u64)
}

/// The offset changes the first 8 digits by at most one.
fn prefixes(id: &JobId) -> [String; 3] {
    let start = (halves(id).0 >> 32) as u32;
    [start.wrapping_sub(1), start, start.wrapping_add(1)]
        .map(|start| format!("{}{start:08x}", JobKey::PREFIX))
}
