//! Runs a reconciler whenever the watch cache changes or a timer fires, and records each round for `GET /reconcilers`.

use std::fmt::Display;
use std::future::poll_fn;
use std::pin::pin;
use std::time::Duration;

use kv_client::TypedKey;
use records::{Parsed, View};
use retry_policy::Policy;
use server_runtime::rounds::RoundRecorder;
use server_runtime::{RoundReport, Rounds, Shutdown};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::session::Session;

/// The longest interval between two rounds.
pub const RECONCILE_EVERY: Duration = Duration::from_secs(2);

/// The running time of a round that needs no pause after it. Waiting for the store does not count.
const SHORT_ROUND: Duration = Duration::from_millis(3);

/// Moves the records towards their desired state. A round is idempotent, bounded in time, and reads only the records.
pub trait Reconciler: Send + 'static {
    /// The name in logs and metrics.
    const NAME: &'static str;

    /// Why a round failed.
    type Error: Display;

    /// Does the work that is due, and counts each committed transaction in `did`. The view may be stale, so every
    /// write must check its preconditions. An error ends the round for all records; skip a single bad one instead.
    fn round(
        &mut self,
        view: &View,
        did: &mut RoundReport,
    ) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Returns how long after a round the next one is due if no record changes.
    fn next_due(&self) -> Duration {
        RECONCILE_EVERY
    }
}

/// Times one round and collects what it did. Loops with their own triggers use it without [`run`].
#[derive(Debug)]
pub struct Round {
    started: Instant,
    /// The work done and the records skipped so far.
    pub did: RoundReport,
}

impl Round {
    /// Starts the timer.
    pub fn begin() -> Self {
        Self { started: Instant::now(), did: RoundReport::default() }
    }

    /// Records the round in `history`.
    pub fn finish(&self, history: &RoundRecorder, error: Option<&str>) {
        history.ended(self.started.elapsed(), &self.did, error);
    }
}

/// Reports the records that cannot be parsed as skipped.
pub fn skip_unreadable<K: TypedKey + Clone>(did: &mut RoundReport, records: &Parsed<K>) {
    for (key, error) in records.unreadable() {
        did.leave_aside(key, error);
    }
}

/// Runs `reconciler` until `shutdown`. After each round, `observe` receives what it did and whether it failed.
pub async fn run<R: Reconciler>(
    mut reconciler: R,
    mut views: watch::Receiver<View>,
    session: watch::Receiver<Option<Session>>,
    rounds: Rounds,
    shutdown: Shutdown,
    observe: impl Fn(&RoundReport, bool),
) {
    let end = shutdown.token();
    let history = rounds.of(R::NAME);
    let mut backoff = Policy::UNAVAILABLE.start();
    loop {
        tokio::select! {
            () = end.cancelled() => return,
            changed = timeout(reconciler.next_due().min(RECONCILE_EVERY), views.changed()) => {
                if matches!(changed, Ok(Err(_))) {
                    return;
                }
            }
        }
        let view = views.borrow_and_update().clone();
        // Without a session this process is partitioned or the cluster is frozen, so it must not write.
        if view.revision() == 0 || session.borrow().is_none() {
            continue;
        }
        let mut round = Round::begin();
        let (done, busy) = with_busy_time(reconciler.round(&view, &mut round.did)).await;
        let error = done.err().map(|error| error.to_string());
        observe(&round.did, error.is_some());
        round.finish(&history, error.as_deref());
        match error {
            Some(error) => {
                log_failure(R::NAME, &error);
                sleep(backoff.next_delay()).await;
            }
            None => backoff.reset(),
        }
        // Rounds over many records are slow. The pause leaves most of the time to requests.
        if let Some(excess) = busy.checked_sub(SHORT_ROUND) {
            sleep((excess * 3).min(RECONCILE_EVERY)).await;
        }
    }
}

/// Runs one round of a loop with its own triggers, and records and logs it as [`run`] does. Returns `None` if it failed.
pub async fn recorded<T>(
    rounds: &Rounds,
    name: &'static str,
    work: impl Future<Output = Result<T, impl Display>>,
) -> Option<T> {
    let round = Round::begin();
    let outcome = work.await.map_err(|error| error.to_string());
    round.finish(&rounds.of(name), outcome.as_ref().err().map(String::as_str));
    outcome.inspect_err(|error| log_failure(name, error)).ok()
}

fn log_failure(reconciler: &str, error: &str) {
    tracing::warn!(reconciler, error, "reconciler round failed; retrying");
}

/// Awaits `work`, and also returns the time that it spent running instead of waiting.
async fn with_busy_time<T>(work: impl Future<Output = T>) -> (T, Duration) {
    let (mut work, mut busy) = (pin!(work), Duration::ZERO);
    let output = poll_fn(|context| {
        let started = Instant::now();
        let poll = work.as_mut().poll(context);
        busy += started.elapsed();
        poll
    })
    .await;
    (output, busy)
}
