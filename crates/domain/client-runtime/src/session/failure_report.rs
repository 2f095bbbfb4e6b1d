//! Keeps the list of a process's failing reconcilers in its node record current: see [`records::nodes::failing`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster_clock::now_ms;
use kv_client::Kv;
use records::health::{FLINK_PROBE, WITNESS_PROBE};
use records::keys::NodeKey;
use records::nodes::failing;
use records::{Scope, commit};
use server_runtime::Rounds;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::Session;

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// A reconciler is reported once it has failed for this long and in this many further rounds, while the store responds.
const REPORT_AFTER: Duration = Duration::from_secs(10);
const REPORT_AFTER_ROUNDS: u64 = 2;

/// When a reconciler was first seen to fail.
struct Onset {
    at: Instant,
    at_ms: u64,
    failures: u64,
}

/// Runs until `session`'s sender is dropped. It reads the store only while a reconciler fails or is reported.
pub async fn report_failures(kv: Arc<dyn Kv>, rounds: Rounds, session: watch::Receiver<Option<Session>>) {
    let mut onsets = BTreeMap::new();
    let mut may_be_listed = false;
    while session.has_changed().is_ok() {
        sleep(CHECK_EVERY).await;
        let me = session.borrow().as_ref().map(|session| session.me.clone());
        let Some(me) = me else {
            onsets.clear();
            continue;
        };
        let reconcilers = judge(&mut onsets, rounds.failures());
        if onsets.is_empty() && !may_be_listed {
            continue;
        }
        let scope = Scope::default().and_key(&NodeKey::new(&me.node));
        let has_failing = reconcilers.iter().any(|(_, since_ms)| since_ms.is_some());
        match commit(&*kv, &scope, |view| failing::report(view, &me, &reconcilers)).await {
            Ok(_) => may_be_listed = has_failing,
            // Every reconciler fails during an outage of the store, which the verdict shows by itself.
            Err(error) => {
                tracing::debug!(%error, "failed to record the failing reconcilers; retrying");
                may_be_listed |= has_failing;
                onsets.clear();
            }
        }
    }
}

/// Updates `onsets`, and returns each reconciler with the time since which it is to be reported as failing.
fn judge(
    onsets: &mut BTreeMap<String, Onset>,
    failures: BTreeMap<String, u64>,
) -> Vec<(String, Option<u64>)> {
    let mut reconcilers = Vec::new();
    // A probe that fails is reported with the thing that it probes.
    let is_probe = |name: &str| [FLINK_PROBE, WITNESS_PROBE].contains(&name);
    for (name, failures) in failures.into_iter().filter(|(name, _)| !is_probe(name)) {
        // A lower count means that it has recovered since the last check.
        let earlier = onsets.remove(&name).filter(|onset| onset.failures <= failures);
        let onset = earlier.unwrap_or_else(|| Onset { at: Instant::now(), at_ms: now_ms(), failures });
        let is_lasting =
            onset.at.elapsed() >= REPORT_AFTER && failures >= onset.failures + REPORT_AFTER_ROUNDS;
        reconcilers.push((name.clone(), is_lasting.then_some(onset.at_ms)));
        if failures > 0 {
            onsets.insert(name, onset);
        }
    }
    reconcilers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_reconciler_is_reported_only_if_its_failures_last_and_repeat() {
        let mut onsets = BTreeMap::new();
        for (seconds, failures, is_reported) in [
            (0, 1, false),
            (60, 1, false),
            (1, 0, false),
            (1, 1, false),
            (9, 40, false),
            (1, 44, true),
            (1, 0, false),
        ] {
            tokio::time::advance(Duration::from_secs(seconds)).await;
            let counts = BTreeMap::from([("runs".to_owned(), failures), (FLINK_PROBE.to_owned(), failures)]);
            let [(_, since_ms)] = judge(&mut onsets, counts).try_into().unwrap();
            assert_eq!(since_ms.is_some(), is_reported, "{failures} failures");
        }
    }
}
