//! Adapts the released functions of [`crate::jobs`].

use meta_types::Revision;

use crate::jobs::{Release, release_job, report_health_at, say_waiting_at};
use crate::{JobId, Plan, Rejection, View};

#[deprecated(note = "use `report_health_at`")]
pub fn report_health(
    view: &View,
    job: &JobId,
    epoch: Revision,
    is_restarting: bool,
    waiting: Option<&str>,
) -> Result<Plan<()>, Rejection> {
    report_health_at(view, job, epoch, is_restarting, waiting, 0)
}

#[deprecated(note = "use `say_waiting_at`")]
pub fn say_waiting(
    view: &View,
    job: &JobId,
    epoch: Revision,
    reason: Option<&str>,
) -> Result<Plan<()>, Rejection> {
    say_waiting_at(view, job, epoch, reason, 0)
}

#[deprecated(note = "use `release_job`")]
pub fn release(view: &View, job: &JobId, epoch: Revision, reason: &str) -> Result<Plan<()>, Rejection> {
    release_job(view, Release::new(job, epoch, reason, 0))
}

#[deprecated(note = "use `release_job`")]
pub fn release_at(
    view: &View,
    job: &JobId,
    epoch: Revision,
    reason: &str,
    now_ms: u64,
) -> Result<Plan<()>, Rejection> {
    release_job(view, Release::new(job, epoch, reason, now_ms))
}

#[deprecated(note = "use `release_job`")]
pub fn release_unstarted(
    view: &View,
    job: &JobId,
    epoch: Revision,
    reason: &str,
    pause_ms: Option<u64>,
) -> Result<Plan<()>, Rejection> {
    release_job(view, Release::new(job, epoch, reason, 0).unstarted(pause_ms))
}

#[deprecated(note = "use `release_job`")]
pub fn release_unstarted_at(
    view: &View,
    job: &JobId,
    epoch: Revision,
    reason: &str,
    pause_ms: Option<u64>,
    now_ms: u64,
) -> Result<Plan<()>, Rejection> {
    release_job(view, Release::new(job, epoch, reason, now_ms).unstarted(pause_ms))
}
