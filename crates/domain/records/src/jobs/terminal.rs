//! Builds the final write of a job, which sets its state and exit and deletes its pins and cancel request.

use std::collections::BTreeSet;

use kv_client::Stored;
use kv_types::LeaseId;

use crate::history;
use crate::keys::{JobCancelKey, JobKey, PinKey};
use crate::names::JobId;
use crate::plan::TxnBuilder;
use crate::record::{Exit, ExitClass, Job, JobState};

/// How a job ends.
#[derive(Debug, Clone)]
pub struct Ending {
    /// FINISHED, FAILED or CANCELED.
    pub state: JobState,
    /// The exit status and message.
    pub exit: Exit,
    /// True if main() created the job before it ended. Otherwise the run fails, with the exit as the cause.
    pub created: bool,
    /// The retention lease for the job's record. 0 keeps the record forever.
    pub retention: LeaseId,
    /// The wall-clock time, for display only.
    pub now_ms: u64,
}

impl Ending {
    /// Returns the end of a job that is cancelled without its owner's involvement.
    pub(crate) fn canceled(reason: &str, retention: LeaseId, now_ms: u64) -> Self {
        Self {
            state: JobState::Canceled,
            ..Self::failed(ExitClass::Canceled, reason.into(), retention, now_ms)
        }
    }

    /// Returns the end of a job that fails without its owner's involvement.
    pub(crate) fn failed(class: ExitClass, text: String, retention: LeaseId, now_ms: u64) -> Self {
        let exit = Exit {
            class: Some(class.to_string()),
            text,
            code: None,
            signal: None,
            extra: Default::default(),
        };
        Self { state: JobState::Failed, exit, created: false, retention, now_ms }
    }
}

/// Adds the end of a job whose owner is absent or unreachable to `txn`. The caller adds the precondition that
/// entitles it to write.
pub(crate) fn terminate(txn: TxnBuilder, job: &JobId, found: &Stored<Job>, end: Ending) -> TxnBuilder {
    write_end(txn, job, found, end, history::record_ownerless_end)
}

/// Like [`terminate`], for the job's owner: the exit is also that of its attempt.
pub(super) fn terminate_as_owner(
    txn: TxnBuilder,
    job: &JobId,
    found: &Stored<Job>,
    end: Ending,
) -> TxnBuilder {
    write_end(txn, job, found, end, history::record)
}

fn write_end(
    txn: TxnBuilder,
    job: &JobId,
    found: &Stored<Job>,
    end: Ending,
    record_history: fn(&Job, &mut Job, u64),
) -> TxnBuilder {
    let key = JobKey::new(job);
    let mut record = found.value.clone();
    record.state = end.state;
    record.exit = Some(end.exit);
    record.ended_at_ms = Some(end.now_ms);
    record.waiting = None;
    record.pause_ms = None;
    if end.created && record.created_at_ms.is_none() {
        record.created_at_ms = Some(end.now_ms);
    }
    record_history(&found.value, &mut record, end.now_ms);
    let pins: BTreeSet<PinKey> = found.packages().map(|package| PinKey::new(&package.id, job)).collect();
    let txn = txn.if_unchanged(&key, found).put_ended_job(job, &record, end.retention);
    let txn = pins.iter().fold(txn, |txn, pin| txn.delete(pin));
    txn.delete(&JobCancelKey::new(job))
}

/// Returns the exit of a job that has exceeded its time limit.
pub fn time_limit_exit(job: &Job) -> Exit {
    let limit = job.options.time_limit.map(|limit| format!(" of {limit}")).unwrap_or_default();
    Exit {
        class: Some(ExitClass::TimeLimit.to_string()),
        text: format!("the job exceeded its time limit{limit}"),
        ..Exit::default()
    }
}
