//! Records repeated requests beside the job's record, which has a single writer and is final once the job has ended.

use kv_client::Stored;
use kv_types::LeaseId;

use crate::keys::{JobKey, JobRepeatKey};
use crate::names::{JobId, TriggerId};
use crate::plan::{Plan, TxnBuilder};
use crate::record::{Job, Repeat, Repeats};
use crate::rejection::Rejection;
use crate::view::View;

/// A request that was answered with an earlier admission.
#[derive(Debug, Clone)]
pub struct RepeatedRequest {
    /// The run's trigger id.
    pub trigger: TriggerId,
    /// The run's job.
    pub job: JobId,
    /// Who sent it, where and when.
    pub repeat: Repeat,
    /// The retention lease for the record. 0 keeps it forever. It must not be a node's: a put with a lease requires
    /// access to all keys of that lease, and a node has none to this record.
    pub retention: LeaseId,
}

/// Adds a repeated request to a job's history. It writes nothing if the job has expired, or if
/// [`Repeats::MAX_KEPT`] requests are recorded. Scope: [`super::scope`].
pub fn record_repeat(view: &View, request: &RepeatedRequest) -> Result<Plan<()>, Rejection> {
    let (job_key, key) = (JobKey::new(&request.job), JobRepeatKey::new(&request.job));
    let Some(job) = view.get(&job_key)?.filter(|job| job.trigger == request.trigger) else {
        return Ok(Plan::already(()));
    };
    let known = repeats_of(view.get(&key)?.as_ref(), &job).cloned();
    let mut record = known.unwrap_or_else(|| Repeats::new(job.create_revision));
    if record.requests.len() >= Repeats::MAX_KEPT || record.requests.contains(&request.repeat) {
        return Ok(Plan::already(()));
    }
    record.requests.push(request.repeat.clone());
    let txn = TxnBuilder::new().if_created_at(&job_key, job.create_revision).if_unchanged_since(view, &key);
    Ok(txn.put_leased(&key, &record, request.retention).returning(()))
}

/// Returns `found`, unless an earlier job with the same id left it behind.
pub(super) fn repeats_of<'a>(found: Option<&'a Stored<Repeats>>, job: &Stored<Job>) -> Option<&'a Repeats> {
    found.map(|found| &found.value).filter(|repeats| repeats.job_revision == job.create_revision)
}
