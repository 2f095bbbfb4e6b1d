//! Schedules the checks of [`records::index::Indexer`], and withdraws the indexes when an earlier release registers.

use std::time::Duration;

use cluster_member::reconciler::recorded;
use records::Scope;
use records::index::{self, Checked, Indexer};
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
pub async fn run(app: AppState, metrics: HistoryMetrics) {
    let (mut peers, mut indexer) = (Peers::new(&app), Indexer::default());
    let (mut due, mut backoff) = (Instant::now(), Policy::SESSION.start());
    let (mut was_trusted, mut must_withdraw) = (false, false);
    let history = app.rounds.of(NAME);
    loop {
        sleep(POLL_INTERVAL).await;
        let had_older = peers.has_older;
        let has_changed = peers.refresh();
        if had_older != peers.has_older || (was_trusted && peers.lacks_index_status()) {
            due = Instant::now();
        }
        if !peers.is_selected(&app) {
            (indexer, was_trusted) = (Indexer::default(), false);
            metrics.index_trusted.set(0);
            history.stand_by();
            // The selected dispatcher may have crashed, and the status must be gone before the older process leaves.
            must_withdraw = peers.has_older && (must_withdraw || has_changed) && !withdraw(&app).await;
            continue;
        }
        if Instant::now() < due {
            continue;
        }
        let started = Instant::now();
        let pause = match recorded(&app.rounds, NAME, indexer.check(&*app.kv)).await {
            Some(checked) => {
                report(&checked, was_trusted, peers.has_older);
                let rest = if was_trusted && checked.is_trusted {
                    started.elapsed() * REST_FACTOR
                } else {
                    Duration::ZERO
                };
                was_trusted = checked.is_trusted;
                metrics.index_trusted.set(checked.is_trusted.into());
                metrics.index_repairs.inc_by(checked.repaired);
                backoff.reset();
                interval(&checked, peers.has_older).max(rest.min(MAX_INTERVAL))
            }
            None => backoff.next_delay(),
        };
        due = Instant::now() + pause;
    }
}

/// Withdraws the status if an earlier release is registered. Returns false if the store did not respond.
async fn withdraw(app: &AppState) -> bool {
    let planner = |view: &records::View| match index::all_maintain_indexes(view)? {
        true => Ok(records::Plan::already(false)),
        false => index::withdraw(view),
    };
    app.commit_plan(&Scope::index_status(), planner).await.is_ok()
}

fn interval(checked: &Checked, has_older: bool) -> Duration {
    if !checked.is_trusted && !has_older {
        return Duration::ZERO;
    }
    (MIN_INTERVAL + Duration::from_secs(checked.records / RECORDS_PER_SECOND)).min(MAX_INTERVAL)
}

fn report(checked: &Checked, was_trusted: bool, has_older: bool) {
    if checked.repaired > 0 && !has_older {
        tracing::info!(records = checked.repaired, "repaired index entries");
    }
    match (was_trusted, checked.is_trusted) {
        (false, true) => tracing::info!(records = checked.records, "the indexes are complete"),
        (true, false) => {
            tracing::warn!(
                older_release = has_older,
                "the indexes are incomplete; reading all records until they are rebuilt"
            );
        }
        (true, true) | (false, false) => {}
    }
}
