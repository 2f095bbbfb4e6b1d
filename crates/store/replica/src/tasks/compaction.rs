//! Checks the quota, frees compacted versions in small steps and, on the leader, proposes automatic compactions.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use kv_types::{Command, Revision};

use crate::context::Context;

/// Interval between checks of the quota and the compaction rules.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Pause between sweep steps while compacted versions remain. An idle store frees a million versions in about 10 s.
const SWEEP_INTERVAL: Duration = Duration::from_millis(2);
/// Events freed in one sweep step. A step blocks reads and writes for about 0.5 ms.
const SWEEP_EVENTS: usize = 250;
/// Number of times that the revision is sampled within one retention period, as in etcd.
const SAMPLES: u32 = 10;
/// Interval between compactions by revision count, as in etcd.
const BY_COUNT_INTERVAL: Duration = Duration::from_secs(300);
/// Timeout of a compaction proposal.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The limits above which the leader compacts the history.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CompactionRules {
    /// Maximum size of the history. 0 = no limit.
    pub(crate) history_max_bytes: u64,
    /// Maximum age of the history. Zero = no limit.
    pub(crate) periodic: Duration,
    /// Maximum number of revisions in the history. 0 = no limit.
    pub(crate) revisions: u64,
}

/// Sweeps on every replica and applies `rules` on the leader, until shutdown.
pub(crate) async fn run(context: Arc<Context>, rules: CompactionRules) {
    let mut pause = POLL_INTERVAL;
    let mut by_age = ByAge::new(rules.periodic);
    let mut last_by_count = context.clock.now();
    loop {
        tokio::select! {
            () = context.shutdown.cancelled() => return,
            () = tokio::time::sleep(pause) => {}
        }
        pause = if sweep_step(&context) { POLL_INTERVAL } else { SWEEP_INTERVAL };
        let now = context.clock.now();
        let head = context.revision();
        let aged = by_age.due(now, head);
        if !context.status.borrow().is_leader() {
            continue;
        }
        if let Some(revision) = aged {
            compact(&context, revision, "auto-compaction.periodic").await;
        }
        if rules.revisions > 0 && now.saturating_sub(last_by_count) >= BY_COUNT_INTERVAL {
            last_by_count = now;
            let keep = Revision::try_from(rules.revisions).unwrap_or(Revision::MAX);
            compact(&context, head.saturating_sub(keep), "auto-compaction.revisions").await;
        }
        if rules.history_max_bytes > 0 {
            let due = context.core.read().compaction_for(rules.history_max_bytes);
            if let Some(revision) = due {
                compact(&context, revision, "history.max-bytes").await;
            }
        }
    }
}

/// Checks the quota and runs one sweep step. Returns true if nothing is left to sweep.
fn sweep_step(context: &Context) -> bool {
    // Logs a change of the quota's state even if no client writes.
    context.quota.remaining();
    context.core.write().sweep(SWEEP_EVENTS)
}

async fn compact(context: &Context, revision: Revision, rule: &'static str) {
    if revision <= context.core.read().compact_revision() || revision <= 1 {
        return;
    }
    match context.consensus.propose(None, &Command::Compact(revision), PROPOSE_TIMEOUT).await {
        Ok(outcome) if outcome.result.is_ok() => {
            context.metrics.compactions.inc();
            tracing::info!(revision, rule, "compacted the history");
        }
        // Another compaction has already passed this revision.
        Ok(_) => {}
        Err(error) => {
            tracing::warn!(revision, rule, %error, "failed to compact the history; retrying at the next interval")
        }
    }
}

/// Samples the revision over time for periodic compaction. Every replica does so, because any may become the leader.
struct ByAge {
    retention: Duration,
    samples: VecDeque<(Duration, Revision)>,
}

impl ByAge {
    fn new(retention: Duration) -> Self {
        Self { retention, samples: VecDeque::new() }
    }

    /// Returns the oldest sampled revision once it is older than the retention time. Each sample is returned once.
    fn due(&mut self, now: Duration, head: Revision) -> Option<Revision> {
        if self.retention.is_zero() {
            return None;
        }
        let step = self.retention / SAMPLES;
        if self.samples.back().is_none_or(|(at, _)| now.saturating_sub(*at) >= step) {
            self.samples.push_back((now, head));
        }
        let (at, revision) = *self.samples.front()?;
        if now.saturating_sub(at) < self.retention {
            return None;
        }
        self.samples.pop_front();
        Some(revision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_older_than_the_retention_is_due() {
        let mut by_age = ByAge::new(Duration::from_secs(100));
        let mut due = Vec::new();
        for second in 0..=125 {
            let head = 1000 + second as Revision;
            due.extend(by_age.due(Duration::from_secs(second), head).map(|revision| (second, revision)));
        }
        assert_eq!(due, [(100, 1000), (110, 1010), (120, 1020)]);
    }

    #[test]
    fn off_is_off() {
        let mut by_age = ByAge::new(Duration::ZERO);
        assert_eq!(by_age.due(Duration::from_secs(1_000_000), 9), None);
    }
}
