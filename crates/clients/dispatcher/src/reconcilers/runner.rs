//! Connects the dispatcher's reconcilers to the shared reconciler loop and to the dispatcher's metrics.

use client_runtime::reconciler::{self, Reconciler};
use kv_client::TypedKey;
use records::{Class, View};
use server_runtime::{RoundReport, Shutdown};
use tokio::sync::watch;

use crate::error::ApiError;
use crate::state::AppState;
use crate::state::metrics::Reconciler as Label;

/// Skips the record if `error` concerns only that record, so that the round continues. Returns any other error, which
/// the next record would run into as well. After an internal error, or a rejection by the store, the round counts as failed.
pub(crate) fn skip_record(
    report: &mut RoundReport,
    key: &impl TypedKey,
    error: ApiError,
) -> Result<(), ApiError> {
    skip_key(report, key.encode(), error)
}

/// Like [`skip_record`], for a key of any kind.
pub(crate) fn skip_key(report: &mut RoundReport, key: String, error: ApiError) -> Result<(), ApiError> {
    if !error.is_of_its_records() {
        return Err(error);
    }
    let is_internal = matches!(&error, ApiError::Rejected(rejection) if rejection.class == Class::Internal);
    if is_internal || matches!(error, ApiError::Store(_)) {
        report.note_failure(key, error);
    } else {
        report.leave_aside(key, error);
    }
    Ok(())
}

/// Runs `reconciler` until `shutdown`.
pub(crate) async fn run<R: Reconciler>(
    app: AppState,
    reconciler: R,
    views: watch::Receiver<View>,
    shutdown: Shutdown,
) {
    let (session, rounds, metrics) = (app.session.clone(), app.rounds.clone(), app.metrics.clone());
    let label = Label { name: R::NAME };
    let count = move |report: &RoundReport, failed: bool| {
        metrics.reconciled.get_or_create(&label).inc_by(report.total());
        if failed || report.has_failure() {
            metrics.reconcile_failures.get_or_create(&label).inc();
        }
    };
    reconciler::run(reconciler, views, session, rounds, shutdown, count).await;
}

#[cfg(test)]
mod tests {
    use records::Rejection;
    use records::keys::ScheduleKey;

    use super::*;

    #[test]
    fn only_an_internal_error_makes_a_skipped_record_a_failure() {
        for (class, is_failure) in [(Class::Unreadable, false), (Class::Internal, true)] {
            let (mut report, key) = (RoundReport::default(), ScheduleKey { name: "s".into() });
            assert!(skip_record(&mut report, &key, Rejection::new(class, "why").into()).is_ok());
            assert_eq!(report.has_failure(), is_failure);
        }
    }
}
