//! Stores the end of a failed attempt's output, so that it can be read when the attempt's node is gone.
//!
//! A job has four slots: one for its first attempt, and three that later attempts use in turn.

use kv_types::{LeaseId, Revision};

use crate::keys::{JobKey, JobOutputKey};
use crate::names::JobId;
use crate::plan::{Plan, TxnBuilder};
use crate::record::{Attempt, OutputTail};
use crate::rejection::Rejection;
use crate::view::{Scope, View};

/// The number of slots for the attempts after the first.
const LATER_SLOTS: u32 = 3;

fn key_of(job: &JobId, attempt: u32) -> JobOutputKey {
    let slot = if attempt <= 1 { 0 } else { 1 + attempt % LATER_SLOTS };
    JobOutputKey::new(job, &slot.to_string())
}

/// Adds the put of `output` to `plan`, which records the end of the attempt of `epoch`. It adds no precondition and
/// cannot fail. `retention` is the lease that `plan` uses if it ends the job. Scope: the job ([`Scope::and_job`]).
pub fn with_output<T>(
    view: &View,
    job: &JobId,
    epoch: Revision,
    plan: Plan<T>,
    output: Option<&OutputTail>,
    retention: LeaseId,
) -> Plan<T> {
    let Some(output) = output.filter(|output| output.epoch == epoch && !plan.is_empty()) else { return plan };
    let found = view.readable(&JobKey::new(job)).ok().flatten();
    match found.as_ref().and_then(|found| found.attempts.last()).filter(|last| last.epoch == epoch) {
        Some(last) => plan.and(TxnBuilder::new().put_leased(&key_of(job, last.number), output, retention)),
        None => plan,
    }
}

/// Returns the scope of [`stored_output`].
pub fn output_scope(job: &JobId, attempt: &Attempt) -> Scope {
    Scope::default().and_key(&key_of(job, attempt.number))
}

/// Returns the stored end of an attempt's output, if there is one. Scope: [`output_scope`].
pub fn stored_output(view: &View, job: &JobId, attempt: &Attempt) -> Result<Option<OutputTail>, Rejection> {
    let found = view.readable(&key_of(job, attempt.number))?;
    Ok(found.map(|found| found.value).filter(|output| output.epoch == attempt.epoch))
}
