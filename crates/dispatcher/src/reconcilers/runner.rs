//! Runs a reconciler in a loop, woken by changes in the watch cache and by a timer.
//!
//! Each round starts from a view of the records. `GET /reconcilers` reports the results of recent rounds.

use std::time::Duration;

use meta_client::TypedKey;
use process_kit::{Did, Shutdown};
use records::{Parsed, View};
use retry_policy::Policy;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::error::ApiError;
use crate::limits::RECONCILE_EVERY;
use crate::state::AppState;
use crate::state::metrics::Reconciler as Label;

/// A reconciler: idempotent, without input but the records, never hanging.
pub trait Reconciler: Send + 'static {
    /// Its name in logs and metrics.
    const NAME: &'static str;

    /// Does what is due and notes each transaction that took place, by kind. The view may be old: writes are guarded.
    /// An error ends the round for all records: see [`leave_aside`].
    fn round(&mut self, view: &View, did: &mut Did) -> impl Future<Output = Result<(), ApiError>> + Send;

    /// When something is due though no record changes, counted from the end of a round.
    fn next_due(&self) -> Duration {
        RECONCILE_EVERY
    }
}

/// What goes wrong with one record must not stop the others: it is named, and the round goes on. Any other error is
/// answered, for the next record would meet it too.
pub fn leave_aside(did: &mut Did, key: &impl TypedKey, error: ApiError) -> Result<(), ApiError> {
    if !error.is_of_its_records() {
        return Err(error);
    }
    did.leave_aside(key.encode(), error);
    Ok(())
}

/// Names those that cannot be read.
pub fn name_unreadable<K: TypedKey + Clone>(did: &mut Did, records: &Parsed<K>) {
    for (key, error) in records.unreadable() {
        did.leave_aside(key, error);
    }
}

/// Runs a reconciler until the end.
pub async fn run<R: Reconciler>(
    app: AppState,
    mut reconciler: R,
    mut views: watch::Receiver<View>,
    shutdown: Shutdown,
) {
    let token = shutdown.token();
    let label = Label { name: R::NAME };
    let rounds = app.rounds.of(R::NAME);
    let mut backoff = Policy::UNAVAILABLE.start();
    loop {
        tokio::select! {
            () = token.cancelled() => return,
            changed = tokio::time::timeout(reconciler.next_due().min(RECONCILE_EVERY), views.changed()) => {
                if matches!(changed, Ok(Err(_))) {
                    return;
                }
            }
        }
        let view = views.borrow_and_update().clone();
        // Who is not registered is cut off, or the cluster is frozen: others, or nobody, may change records now.
        if view.revision() == 0 || app.session.borrow().is_none() {
            continue;
        }
        let started = Instant::now();
        let mut did = Did::default();
        let outcome = reconciler.round(&view, &mut did).await;
        app.metrics.reconciled.get_or_create(&label).inc_by(did.total());
        let error = outcome.err().map(|error| error.to_string());
        rounds.ended(started.elapsed(), &did, error.as_deref());
        if let Some(error) = error {
            app.metrics.reconcile_failures.get_or_create(&label).inc();
            tracing::warn!(reconciler = R::NAME, error, "round failed; it is repeated");
            tokio::time::sleep(backoff.next_delay()).await;
        } else {
            backoff.reset();
        }
        // Rounds over many records take long; they leave most of the time to requests.
        tokio::time::sleep((started.elapsed() * 3).min(RECONCILE_EVERY)).await;
    }
}
