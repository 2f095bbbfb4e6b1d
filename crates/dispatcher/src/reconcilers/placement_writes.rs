//! Commits the steps that a round of placement has planned. A burst can affect thousands of jobs, and a free slot is
//! idle until its job is placed, so the steps share transactions.

use std::sync::Arc;

use meta_client::{Commit, Stored, commit};
use meta_types::Revision;
use process_kit::RoundReport;
use records::jobs::{Driven, Step};
use records::keys::JobKey;
use records::record::Job;
use records::{JobId, Steps, View};

use crate::error::ApiError;
use crate::reconcilers::runner::skip_record;
use crate::state::AppState;

/// One job's step.
pub(super) struct Planned {
    pub id: JobId,
    pub job: Arc<Stored<Job>>,
    pub step: Step,
}

/// Commits steps that were planned on `view`, in order, and returns the revision of the last transaction. The steps of
/// a batch that conflicts with a change are committed one by one; a later round replans those that still conflict.
pub(super) async fn commit_all(
    app: &AppState,
    view: &View,
    steps: Vec<Planned>,
    report: &mut RoundReport,
) -> Result<Option<Revision>, ApiError> {
    let (mut steps, mut last) = (steps.into_iter().peekable(), None);
    while let Some(first) = steps.next() {
        let mut batch = first.step.writes.clone();
        let mut members = vec![first];
        while let Some(next) = steps.next_if(|next| batch.has_room_for(&next.step.writes)) {
            batch = batch.and(next.step.writes.clone());
            members.push(next);
        }
        if members.len() > 1 {
            match write(app, view, batch).await {
                Ok(Commit::Done(revision)) => {
                    members.iter().for_each(|planned| log(app, planned, report));
                    last = Some(revision);
                    continue;
                }
                Err(error) if !error.is_of_its_records() => return Err(error),
                Ok(Commit::Conflict) | Err(_) => {}
            }
        }
        for planned in members {
            match write(app, view, planned.step.writes.clone()).await {
                Ok(Commit::Done(revision)) => {
                    log(app, &planned, report);
                    last = Some(revision);
                }
                Ok(Commit::Conflict) => {}
                Err(error) => skip_record(report, &JobKey::new(&planned.id), error)?,
            }
        }
    }
    Ok(last)
}

async fn write(app: &AppState, view: &View, writes: Steps) -> Result<Commit, ApiError> {
    let plan = writes.answer(());
    Ok(commit(&*app.kv, plan.txn(), view.revision()).await?)
}

/// Logs and counts a committed step.
fn log(app: &AppState, Planned { id, job, step }: &Planned, report: &mut RoundReport) {
    let (trigger, me) = (&job.trigger, &app.options.node_name);
    let kind = match &step.driven {
        Driven::Placed(node) => {
            tracing::info!(%trigger, job = %id, node = node.node, attempt = job.attempt + 1, "job placed");
            "placed"
        }
        Driven::Ended(state) => {
            tracing::info!(%trigger, job = %id, node = me, state = state.as_str(), "job ended");
            "ended"
        }
        Driven::Waiting(reason) => {
            tracing::info!(%trigger, job = %id, dispatcher = me, reason, "job is waiting for placement");
            "told-to-wait"
        }
        Driven::Settled | Driven::Pausing => "settled",
    };
    report.add(kind, 1);
}
