//! Connects the dispatcher's reconcilers to the shared reconciler loop and to the dispatcher's metrics.

use cluster_member::reconciler::{self, Reconciler};
use meta_client::TypedKey;
use process_kit::{RoundReport, Shutdown};
use records::View;
use tokio::sync::watch;

use crate::error::ApiError;
use crate::state::AppState;
use crate::state::metrics::Reconciler as Label;

/// Skips the record if `error` concerns only that record, so that the round continues. Returns any other error, which
/// the next record would run into as well.
pub fn skip_record(report: &mut RoundReport, key: &impl TypedKey, error: ApiError) -> Result<(), ApiError> {
    if !error.is_of_its_records() {
        return Err(error);
    }
    report.leave_aside(key.encode(), error);
    Ok(())
}

/// Runs `reconciler` until `shutdown`.
pub async fn run<R: Reconciler>(
    app: AppState,
    reconciler: R,
    views: watch::Receiver<View>,
    shutdown: Shutdown,
) {
    let AppState { session, rounds, metrics, .. } = app;
    let label = Label { name: R::NAME };
    let count = move |report: &RoundReport, failed: bool| {
        metrics.reconciled.get_or_create(&label).inc_by(report.total());
        if failed {
            metrics.reconcile_failures.get_or_create(&label).inc();
        }
    };
    reconciler::run(reconciler, views, session, rounds, shutdown, count).await;
}
