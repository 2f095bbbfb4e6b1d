//! Sends the proposer's batches to the leader, local or remote, and retries those that fail.

use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use parking_lot::Mutex;
use retry_policy::{Backoff, Policy};
use tokio::sync::watch;
use tokio::time::Instant;

use super::handler::LeaderHandler;
use crate::propose::in_flight::Due;
use crate::propose::proposer::Proposer;
use crate::transport::link::LinkError;
use crate::transport::message::{Forwarded, Reply, Request};
use crate::transport::peers::{Peers, Route};
use crate::types::status::RaftStatus;

/// How long a forwarded batch waits for a response before it is sent again. This exceeds any healthy commit: normally a
/// response, a broken connection or a leader change ends the wait first.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of yields before a batch is cut, so that concurrent proposals can join it.
const GATHER_YIELDS: usize = 4;
/// Maximum linger of a small batch for callers that just got a response.
const MAX_LINGER: Duration = Duration::from_millis(3);
/// The resolution of tokio's timers.
const TICK: Duration = Duration::from_millis(1);
/// Maximum linger of a small batch behind one in flight. An unbounded wait would double write latency on a slow disk.
const MAX_LINGER_BEHIND: Duration = Duration::from_millis(10);
/// A batch does not linger for callers whose last commit is older than this.
const RECENT_COMMIT: Duration = Duration::from_millis(10);

/// The task that sends the proposer's batches to the current leader.
pub(crate) struct BatchForwarder {
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) handler: LeaderHandler,
    pub(crate) peers: Arc<Peers>,
    pub(crate) status: watch::Receiver<RaftStatus>,
}

impl BatchForwarder {
    /// Runs until the replica stops.
    pub(crate) async fn run(self) {
        let Self { proposer, handler, peers, status } = self;
        let route_status = status.clone();
        // The backoff is never reset, which spares successful batches the lock. Its cap is short enough for any retry.
        let backoff = &Mutex::new(Policy::LEADER_CHANGE.start_seeded(peers.me.member_id));
        let forward = |leader, batch| {
            let route = peers.route(leader, &route_status.borrow());
            forward(handler.clone(), route, batch, backoff)
        };
        deliver(&proposer, status, forward).await;
    }
}

/// A moving average of the commit latency, and the time of the last commit.
struct CommitLatency {
    average: Duration,
    last_commit: Instant,
}

impl CommitLatency {
    fn record_commit(&mut self, sent_at: Instant) {
        self.last_commit = Instant::now();
        self.average = (self.average * 3 + (self.last_commit - sent_at)) / 4;
    }

    /// Returns how long a batch may wait for more commands. `AfterLinger` gains nothing if commits take under a tick.
    fn linger(&self, due: Due) -> Option<Duration> {
        match due {
            Due::AfterBatchInFlight => Some(MAX_LINGER_BEHIND),
            Due::AfterLinger if self.average >= TICK && self.last_commit.elapsed() < RECENT_COMMIT => {
                Some(self.average.min(MAX_LINGER))
            }
            Due::AfterLinger | Due::Now | Due::Nothing => None,
        }
    }
}

/// Cuts batches and passes them to `forward` until the status channel closes.
pub(crate) async fn deliver<F: Future<Output = BatchOutcome>>(
    proposer: &Proposer,
    mut status: watch::Receiver<RaftStatus>,
    forward: impl Fn(Option<u64>, BytesMut) -> F,
) {
    // The batches are polled in this task, because spawning one task per batch would wake another thread.
    let mut outstanding = FuturesUnordered::new();
    let mut leadership = status.borrow_and_update().leadership();
    let mut latency = CommitLatency { average: Duration::ZERO, last_commit: Instant::now() };
    // The reason why the next batch lingers, and the timer that ends the linger.
    let (mut linger_reason, mut linger) = (None, pin!(tokio::time::sleep(Duration::ZERO)));
    loop {
        let due = proposer.in_flight.lock().due();
        if let Some(max_linger) = latency.linger(due) {
            if linger_reason.replace(due) != Some(due) {
                linger.as_mut().reset(Instant::now() + max_linger);
            }
        } else {
            linger_reason = None;
        }
        if due != Due::Nothing && linger_reason.is_none() {
            gather(proposer).await;
            while leadership.0.is_some()
                && let Some((number, batch)) = proposer.take()
            {
                let sent_at = Instant::now();
                let forwarded = AssertUnwindSafe(forward(leadership.0, batch)).catch_unwind();
                outstanding.push(
                    forwarded.map(move |outcome| (number, sent_at, outcome.unwrap_or(BatchOutcome::Unknown))),
                );
            }
        }
        // Poll before waiting, so that new batches are sent now. A batch that has already failed must be retried by the
        // next iteration, because nothing else would wake this task for it.
        if let Some(Some(finished)) = outstanding.next().now_or_never() {
            record_outcome(proposer, &mut latency, finished);
            continue;
        }
        tokio::select! {
            () = proposer.wake.notified() => {}
            () = &mut linger, if linger_reason.is_some() => proposer.in_flight.lock().end_linger(),
            Some(finished) = outstanding.next() => record_outcome(proposer, &mut latency, finished),
            changed = status.changed() => {
                if changed.is_err() {
                    return;
                }
                let current = status.borrow_and_update().leadership();
                if current != leadership {
                    leadership = current;
                    // Calls to the old leader continue, but their commands are requeued and their outcomes ignored.
                    proposer.in_flight.lock().requeue_all();
                }
            }
        }
    }
}

/// Yields to concurrent callers, so that their commands share the next entry.
async fn gather(proposer: &Proposer) {
    if proposer.in_flight.lock().has_concurrent_callers() {
        for _ in 0..GATHER_YIELDS {
            tokio::task::yield_now().await;
        }
    }
}

fn record_outcome(
    proposer: &Proposer,
    latency: &mut CommitLatency,
    (number, sent_at, outcome): (u64, Instant, BatchOutcome),
) {
    match outcome {
        // The callers get their outcomes when this replica applies the entry, which may happen later.
        BatchOutcome::Applied => {
            latency.record_commit(sent_at);
            proposer.in_flight.lock().record_commit(number);
        }
        BatchOutcome::NotAppended => proposer.in_flight.lock().requeue(number, false),
        BatchOutcome::Unknown => proposer.in_flight.lock().requeue(number, true),
    }
}

/// Sends a batch to the leader and waits for its outcome. After a failure, also waits until the retry is due.
async fn forward(
    handler: LeaderHandler,
    route: Option<Route>,
    batch: BytesMut,
    backoff: &Mutex<Backoff>,
) -> BatchOutcome {
    let outcome = match route {
        None => BatchOutcome::NotAppended,
        Some(Route::Local) => BatchOutcome::from_forwarded(handler.propose(batch).await),
        Some(Route::Remote(links)) => {
            let reply = links.control.call(Request::Forward, vec![batch.freeze()], FORWARD_TIMEOUT).await;
            BatchOutcome::from_reply(reply)
        }
    };
    if outcome != BatchOutcome::Applied {
        let delay = backoff.lock().next_delay();
        tokio::time::sleep(delay).await;
    }
    outcome
}

/// The outcome of sending a batch to a leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BatchOutcome {
    Applied,
    NotAppended,
    Unknown,
}

impl BatchOutcome {
    fn from_forwarded(forwarded: Option<Forwarded>) -> Self {
        match forwarded {
            Some(Forwarded::Applied) => Self::Applied,
            Some(Forwarded::NotAppended(_)) => Self::NotAppended,
            Some(Forwarded::Discarded) | None => Self::Unknown,
        }
    }

    fn from_reply(reply: Result<Reply, LinkError>) -> Self {
        match reply {
            Ok(Reply::Forward(forwarded)) => Self::from_forwarded(Some(forwarded)),
            Err(LinkError::Unreachable { .. }) => Self::NotAppended,
            Ok(_) | Err(LinkError::NoResponse(_)) => Self::Unknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use kv_types::{Command, Origin, Outcome, PutRequest, Response};

    use super::*;
    use crate::config::ProposerOptions;
    use crate::types::payload;

    const TIMEOUT: Duration = Duration::from_secs(10);

    /// A proposer, and the status of a replica that knows a leader.
    fn replica() -> (Proposer, watch::Sender<RaftStatus>) {
        let proposer = Proposer::new(Origin { member: 1, boot: 1 }, ProposerOptions::default());
        (proposer, watch::Sender::new(RaftStatus { leader: Some(1), term: 1, ..RaftStatus::default() }))
    }

    fn put() -> Command {
        Command::Put(PutRequest { key: "k".into(), ..PutRequest::default() })
    }

    /// Applies a batch as the replica would.
    fn apply(proposer: &Proposer, batch: &[u8]) -> usize {
        let batch = payload::decode_batch(batch).unwrap();
        let done = Outcome { revision: 2, result: Ok(Response::Done) };
        proposer.settle(
            batch.origin,
            batch.commands.iter().map(|command| (command.seq, done.clone())),
            std::iter::empty(),
        );
        batch.commands.len()
    }

    /// The leader rejects every batch once, in the first poll of the call.
    #[tokio::test(start_paused = true)]
    async fn a_batch_that_fails_immediately_is_retried() {
        let (proposer, status) = replica();
        let was_rejected = Cell::new(false);
        let forward = |_, batch: BytesMut| {
            let is_retry = was_rejected.replace(!was_rejected.get());
            if is_retry {
                apply(&proposer, &batch);
            }
            std::future::ready(if is_retry { BatchOutcome::Applied } else { BatchOutcome::NotAppended })
        };
        let writes = async {
            for _ in 0..3 {
                proposer
                    .propose(None, &put(), TIMEOUT)
                    .await
                    .expect("only the failed batch wakes the forwarder");
            }
        };
        tokio::select! {
            () = deliver(&proposer, status.subscribe(), forward) => panic!("the forwarder stopped"),
            () = writes => {}
        }
    }

    /// The callers propose again after different delays, each shorter than a commit.
    #[tokio::test(start_paused = true)]
    async fn concurrent_callers_keep_sharing_one_entry() {
        const CALLERS: u64 = 20;
        const ROUNDS: usize = 10;
        let (proposer, status) = replica();
        let sizes = std::cell::RefCell::new(Vec::new());
        let forward = |_, batch: BytesMut| async {
            let batch = batch;
            tokio::time::sleep(Duration::from_millis(5)).await;
            sizes.borrow_mut().push(apply(&proposer, &batch));
            BatchOutcome::Applied
        };
        let caller = async |number: u64| {
            for _ in 0..ROUNDS {
                proposer.propose(None, &put(), TIMEOUT).await.unwrap();
                tokio::time::sleep(Duration::from_millis(number % 3)).await;
            }
        };
        let callers = futures_util::future::join_all((0..CALLERS).map(caller));
        tokio::select! {
            () = deliver(&proposer, status.subscribe(), forward) => panic!("the forwarder stopped"),
            _ = callers => {}
        }
        // Two extra batches: the registration, and the first one, which has no callers to linger for.
        let sizes = sizes.into_inner();
        assert!(sizes.len() <= ROUNDS + 2, "{sizes:?}");
    }

    /// A small batch does not wait for the whole commit of the batch in flight.
    #[tokio::test(start_paused = true)]
    async fn on_a_slow_disk_a_write_waits_for_its_own_commit_only() {
        let (proposer, status) = replica();
        let forward = |_, batch: BytesMut| async {
            let batch = batch;
            tokio::time::sleep(Duration::from_millis(400)).await;
            apply(&proposer, &batch);
            BatchOutcome::Applied
        };
        let writes = async {
            proposer.propose(None, &put(), TIMEOUT).await.unwrap();
            let began = Instant::now();
            let write = async |after| {
                tokio::time::sleep(Duration::from_millis(after)).await;
                proposer.propose(None, &put(), TIMEOUT).await.unwrap();
            };
            tokio::join!(write(0), write(20));
            began.elapsed()
        };
        tokio::select! {
            () = deliver(&proposer, status.subscribe(), forward) => panic!("the forwarder stopped"),
            took = writes => assert!(took < Duration::from_millis(450), "{took:?}"),
        }
    }
}
