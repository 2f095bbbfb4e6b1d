//! Commits the steps that a round of placement has planned. A burst can affect thousands of jobs, and a free slot is
//! idle until its job is placed, so the steps share transactions.

use std::collections::{BTreeSet, VecDeque};

use kv_client::{Commit, commit};
use kv_types::Revision;
use records::jobs::{Driven, Planned};
use records::keys::{JobKey, JobOwnerKey, QuotaKey};
use records::quotas::Fences;
use records::{JobId, TxnBuilder, View, mod_revision};
use server_runtime::RoundReport;

use crate::error::ApiError;
use crate::reconcilers::runner::skip_record;
use crate::state::AppState;

/// The steps of one transaction.
#[derive(Default)]
struct Batch {
    writes: TxnBuilder,
    /// The quotas whose fences it contains.
    quotas: BTreeSet<QuotaKey>,
}

impl Batch {
    /// Adds a step, unless the transaction would be too large.
    fn add(&mut self, view: &View, fences: &Fences, planned: &Planned) -> bool {
        let quota = planned.quota.as_ref().filter(|key| !self.quotas.contains(key));
        let writes =
            planned.step.writes.clone().and(quota.map(|key| fences.txn(view, key)).unwrap_or_default());
        let fits = self.writes.is_empty() || self.writes.has_room_for(&writes);
        if fits {
            self.writes = std::mem::take(&mut self.writes).and(writes);
            self.quotas.extend(quota.cloned());
        }
        fits
    }

    async fn commit(self, app: &AppState, view: &View, fences: &mut Fences) -> Result<Commit, ApiError> {
        let outcome = commit(&*app.kv, self.writes.returning(()).txn(), view.revision()).await?;
        if let Commit::Done(revision) = outcome {
            self.quotas.iter().for_each(|key| fences.committed(key, revision));
        }
        Ok(outcome)
    }
}

/// Commits steps that were planned on `view`, in order, and returns the revision of the last transaction. The steps of
/// a batch that conflicts with a change are committed one by one, until the watch cache shows which of them are outdated.
/// A later round replans those that conflict or are outdated.
pub(super) async fn commit_all(
    app: &AppState,
    view: &View,
    steps: Vec<Planned>,
    report: &mut RoundReport,
) -> Result<Option<Revision>, ApiError> {
    let (mut rest, mut fences, mut last) = (VecDeque::from(steps), Fences::default(), None);
    while !rest.is_empty() {
        let mut batch = Batch::default();
        let count = rest.iter().take_while(|planned| batch.add(view, &fences, planned)).count();
        let mut members: VecDeque<_> = rest.drain(..count).collect();
        if count > 1 {
            match batch.commit(app, view, &mut fences).await {
                Ok(Commit::Done(revision)) => {
                    members.iter().for_each(|planned| log(app, planned, report));
                    last = Some(revision);
                    continue;
                }
                Err(error) if !error.is_of_its_records() => return Err(error),
                Ok(Commit::Conflict) | Err(_) => {}
            }
        }
        while let Some(planned) = members.pop_front() {
            let mut alone = Batch::default();
            alone.add(view, &fences, &planned);
            match alone.commit(app, view, &mut fences).await {
                Ok(Commit::Done(revision)) => {
                    log(app, &planned, report);
                    last = Some(revision);
                }
                Ok(Commit::Conflict) => {}
                Err(error) => skip_record(report, &JobKey::new(&planned.id), error)?,
            }
            if drop_outdated(app, view, &mut members) {
                // The others can share a transaction again.
                members.drain(..).rev().for_each(|planned| rest.push_front(planned));
            }
        }
    }
    Ok(last)
}

/// Drops the steps whose job has changed since `view`, and returns true if there were any. On a slow store, another
/// dispatcher steps in and writes whole batches first, and each conflict takes as long as a write.
fn drop_outdated(app: &AppState, view: &View, txn: &mut VecDeque<Planned>) -> bool {
    let (newest, count) = (app.mirror.views().borrow().clone(), txn.len());
    if newest.revision() > view.revision() {
        let revisions = |view: &View, id: &JobId| {
            (mod_revision(view, &JobKey::new(id)), mod_revision(view, &JobOwnerKey::new(id)))
        };
        txn.retain(|planned| revisions(&newest, &planned.id) == revisions(view, &planned.id));
    }
    txn.len() < count
}

/// Logs and counts a committed step.
fn log(app: &AppState, Planned { id, job, step, .. }: &Planned, report: &mut RoundReport) {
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
        Driven::Settled if job.kind.is_standby() => {
            tracing::info!(%trigger, job = %id, "cancelling a standby JobManager whose capacity is needed");
            "standby-cancelled"
        }
        Driven::Settled | Driven::Pausing => "settled",
    };
    report.add(kind, 1);
}
