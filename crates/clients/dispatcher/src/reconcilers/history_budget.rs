//! Schedules the rounds of [`records::budget::Budget`].
//!
//! A full store grants no lease, so no dispatcher can register in it. While none is registered, every dispatcher
//! therefore enforces the budget.

use std::time::Duration;

use client_runtime::reconciler::recorded;
use kv_client::Usage;
use records::budget::{Budget, Enforced, Expired};
use tokio::time::{Instant, sleep};

use super::peers::Peers;
use crate::state::AppState;
use crate::state::history_metrics::HistoryMetrics;
use crate::state::quota::FILL_RATE;

/// Its name among the reconcilers.
const NAME: &str = "history";
/// The bounds of the interval between rounds.
const MIN_INTERVAL: Duration = Duration::from_millis(100);
const MAX_INTERVAL: Duration = Duration::from_secs(2);

/// Runs until it is dropped.
pub(crate) async fn run(app: AppState, metrics: HistoryMetrics) {
    let (mut peers, mut budget) = (Peers::new(&app), Budget::default());
    let mut pause = MIN_INTERVAL;
    let history = app.rounds.of(NAME);
    loop {
        sleep(pause).await;
        peers.refresh();
        if !peers.is_selected(&app) && !peers.is_vacant() {
            (budget, pause) = (Budget::default(), MIN_INTERVAL * 5);
            metrics.record(&Enforced::default());
            history.stand_by();
            continue;
        }
        let started = Instant::now();
        let enforced = async {
            let max_bytes =
                app.settings.get(&*app.kv, "run.history.max-bytes", app.options.history_max_bytes).await?;
            budget.enforce(&*app.kv, max_bytes.0).await
        };
        pause = match recorded(&app.rounds, NAME, enforced).await {
            Some(round) => {
                metrics.record(&round);
                report(&round);
                // A slow round that freed nothing is not repeated at once.
                let rest = if round.expired.bytes == 0 { started.elapsed() * 3 } else { Duration::ZERO };
                round.usage.map_or(MAX_INTERVAL, time_to_fill).max(rest).clamp(MIN_INTERVAL, MAX_INTERVAL)
            }
            None => MAX_INTERVAL,
        };
    }
}

/// The next round is due before runs could use up the free quota.
fn time_to_fill(usage: Usage) -> Duration {
    Duration::from_millis(usage.quota.saturating_sub(usage.used) / FILL_RATE)
}

fn report(round: &Enforced) {
    if round.is_quota_in_doubt {
        tracing::warn!(
            "a replica is running out of quota, but no majority of the replicas has reported its own, so no run history \
             expires for it; list every replica in store.endpoints"
        );
    }
    let Expired { jobs, runs, texts, bytes, .. } = round.expired;
    if bytes > 0 {
        let (used, quota) = round.usage.map(|usage| (usage.used, usage.quota)).unzip();
        tracing::info!(
            jobs,
            runs,
            texts,
            bytes,
            limit = round.limit,
            used,
            quota,
            "expired the oldest run history to stay within run.history.max-bytes and the store's quota"
        );
    }
}
