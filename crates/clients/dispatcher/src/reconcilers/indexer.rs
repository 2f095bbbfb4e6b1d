//! Schedules the checks of [`records::index::Indexer`].

use std::time::Duration;

use client_runtime::reconciler::recorded;
use records::index::{Checked, Indexer};
use retry_policy::Policy;
use tokio::time::{Instant, sleep};

use super::peers::Peers;
use crate::state::AppState;
use crate::state::history_metrics::HistoryMetrics;

/// Its name among the reconcilers.
const NAME: &str = "indexes";
/// The interval at which the registrations are polled. Waking for every view would add to the cost of each run.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The bounds of the interval between checks.
const MIN_INTERVAL: Duration = Duration::from_secs(5);
const MAX_INTERVAL: Duration = Duration::from_secs(60);
/// A check makes the store walk every record's key, so the interval grows by a second for this many records.
const RECORDS_PER_SECOND: u64 = 10_000;
/// A check of complete indexes reads every new record. The next one waits this many times as long as it took.
const REST_FACTOR: u32 = 4;

/// Runs until it is dropped.
pub(crate) async fn run(app: AppState, metrics: HistoryMetrics) {
    let (mut peers, mut indexer) = (Peers::new(&app), Indexer::default());
    let (mut due, mut backoff) = (Instant::now(), Policy::SESSION.start());
    let mut was_trusted = false;
    let history = app.rounds.of(NAME);
    loop {
        sleep(POLL_INTERVAL).await;
        peers.refresh();
        if was_trusted && peers.lacks_index_status() {
            due = Instant::now();
        }
        if !peers.is_selected(&app) {
            (indexer, was_trusted) = (Indexer::default(), false);
            metrics.index_trusted.set(0);
            history.stand_by();
            continue;
        }
        if Instant::now() < due {
            continue;
        }
        let started = Instant::now();
        let pause = match recorded(&app.rounds, NAME, indexer.check(&*app.kv)).await {
            Some(checked) => {
                report(&checked, was_trusted);
                let rest = if was_trusted && checked.is_trusted {
                    started.elapsed() * REST_FACTOR
                } else {
                    Duration::ZERO
                };
                was_trusted = checked.is_trusted;
                metrics.index_trusted.set(checked.is_trusted.into());
                metrics.index_repairs.inc_by(checked.repaired);
                backoff.reset();
                interval(&checked).max(rest.min(MAX_INTERVAL))
            }
            None => backoff.next_delay(),
        };
        due = Instant::now() + pause;
    }
}

fn interval(checked: &Checked) -> Duration {
    if !checked.is_trusted {
        return Duration::ZERO;
    }
    (MIN_INTERVAL + Duration::from_secs(checked.records / RECORDS_PER_SECOND)).min(MAX_INTERVAL)
}

fn report(checked: &Checked, was_trusted: bool) {
    if checked.repaired > 0 {
        tracing::info!(records = checked.repaired, "repaired index entries");
    }
    match (was_trusted, checked.is_trusted) {
        (false, true) => tracing::info!(records = checked.records, "the indexes are complete"),
        (true, false) => {
            tracing::warn!("the indexes are incomplete; reading all records until they are rebuilt");
        }
        (true, true) | (false, false) => {}
    }
}
