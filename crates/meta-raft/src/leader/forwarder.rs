//! Takes the proposer's batches to the leader, wherever that is, and again if they come back.

use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::watch;
use tokio::time::Instant;

use super::handler::LeaderDesk;
use crate::propose::in_flight::Due;
use crate::propose::proposer::Proposer;
use crate::transport::link::LinkError;
use crate::transport::message::{Forwarded, Reply, Request};
use crate::transport::peers::{Peers, Place};
use crate::types::status::RaftStatus;

/// Pause before a batch goes again to a leader that just refused it.
const RETRY_AFTER: Duration = Duration::from_millis(20);
/// How long a forwarded batch may stay unanswered before it is sent again. Longer than any healthy commit: the
/// usual ways out are the answer, a broken connection and a new leader.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(5);
/// How often all that is ready to run goes before a batch is taken.
const GATHERING: usize = 4;
/// The longest that a small batch waits for those who were just answered, and the shortest that a timer can tell.
const PATIENCE: Duration = Duration::from_millis(3);
const TICK: Duration = Duration::from_millis(1);
/// The longest that it waits for another to come back. On a slow disk that would double what every write takes.
const BEHIND: Duration = Duration::from_millis(10);
/// Who was answered longer ago is not waited for.
const FORGOTTEN: Duration = Duration::from_millis(10);

/// See the module.
pub(crate) struct Courier {
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) desk: LeaderDesk,
    pub(crate) peers: Arc<Peers>,
    pub(crate) status: watch::Receiver<RaftStatus>,
}

impl Courier {
    /// Runs until the replica stops.
    pub(crate) async fn run(self) {
        let Self { proposer, desk, peers, status } = self;
        let seen = status.clone();
        let carry = |leader, batch| {
            let place = peers.place(leader, &seen.borrow());
            carry(desk.clone(), place, batch)
        };
        deliver(&proposer, status, carry).await;
    }
}

/// How long commits take here, and when the last one was.
struct Pace {
    commit: Duration,
    last: Instant,
}

impl Pace {
    fn committed(&mut self, began: Instant) {
        self.last = Instant::now();
        self.commit = (self.commit * 3 + (self.last - began)) / 4;
    }

    /// How long a batch may wait for more. Where a commit takes no longer than a timer, nobody gains by it.
    fn patience(&self, due: Due) -> Option<Duration> {
        match due {
            Due::Behind => Some(BEHIND),
            Due::Soon if self.commit >= TICK && self.last.elapsed() < FORGOTTEN => {
                Some(self.commit.min(PATIENCE))
            }
            Due::Soon | Due::Now | Due::Nothing => None,
        }
    }
}

/// Has batches carried to the leader until the status ends.
async fn deliver<F: Future<Output = Fate>>(
    proposer: &Proposer,
    mut status: watch::Receiver<RaftStatus>,
    carry: impl Fn(Option<u64>, BytesMut) -> F,
) {
    // They run in this task: another one for each batch would cost a thread that is woken.
    let mut under_way = FuturesUnordered::new();
    let mut leadership = status.borrow_and_update().leadership();
    let mut pace = Pace { commit: Duration::ZERO, last: Instant::now() };
    // What a batch waits for, and until when.
    let (mut waits, mut patience) = (None, pin!(tokio::time::sleep(Duration::ZERO)));
    loop {
        let due = proposer.book.lock().due();
        if let Some(longest) = pace.patience(due) {
            if waits.replace(due) != Some(due) {
                patience.as_mut().reset(Instant::now() + longest);
            }
        } else {
            waits = None;
        }
        if due != Due::Nothing && waits.is_none() {
            gather(proposer).await;
            while leadership.0.is_some()
                && let Some((number, batch)) = proposer.take()
            {
                let began = Instant::now();
                let carried = AssertUnwindSafe(carry(leadership.0, batch)).catch_unwind();
                under_way.push(carried.map(move |fate| (number, began, fate.unwrap_or(Fate::Doubtful))));
            }
        }
        // Before any wait: what was just taken is to go now. What came back meanwhile may have to go again, and nobody would
        // wake this task for it.
        if let Some(Some(back)) = under_way.next().now_or_never() {
            came_back(proposer, &mut pace, back);
            continue;
        }
        tokio::select! {
            () = proposer.wake.notified() => {}
            () = &mut patience, if waits.is_some() => proposer.book.lock().hurry(),
            Some(back) = under_way.next() => came_back(proposer, &mut pace, back),
            changed = status.changed() => {
                if changed.is_err() {
                    return;
                }
                let now = status.borrow_and_update().leadership();
                if now != leadership {
                    leadership = now;
                    // What is on its way to the old leader goes on; those batches are not theirs any more.
                    proposer.book.lock().all_returned();
                }
            }
        }
    }
}

/// Whoever is about to propose comes first, and goes with the same entry.
async fn gather(proposer: &Proposer) {
    if proposer.book.lock().is_shared() {
        for _ in 0..GATHERING {
            tokio::task::yield_now().await;
        }
    }
}

fn came_back(proposer: &Proposer, pace: &mut Pace, (number, began, fate): (u64, Instant, Fate)) {
    match fate {
        // Answered by our own apply, which may still be on its way.
        Fate::Applied => pace.committed(began),
        Fate::NotAppended => proposer.book.lock().returned(number, false),
        Fate::Doubtful => proposer.book.lock().returned(number, true),
    }
}

/// Takes a batch to the leader's place, and waits for what became of it.
async fn carry(desk: LeaderDesk, place: Option<Place>, batch: BytesMut) -> Fate {
    match place {
        None => Fate::refused().await,
        Some(Place::Here) => Fate::of(desk.propose(batch).await).await,
        Some(Place::There(links)) => {
            let reply = links.control.call(Request::Forward, vec![batch.freeze()], FORWARD_TIMEOUT).await;
            Fate::of_reply(reply).await
        }
    }
}

/// What became of a batch at a leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    Applied,
    NotAppended,
    Doubtful,
}

impl Fate {
    async fn of(forwarded: Option<Forwarded>) -> Self {
        match forwarded {
            Some(Forwarded::Applied) => Self::Applied,
            Some(Forwarded::NotAppended(_)) => Self::refused().await,
            Some(Forwarded::Discarded) | None => Self::doubtful().await,
        }
    }

    async fn of_reply(reply: Result<Reply, LinkError>) -> Self {
        match reply {
            Ok(Reply::Forward(forwarded)) => Self::of(Some(forwarded)).await,
            Err(LinkError::Unreachable { .. }) => Self::refused().await,
            Ok(_) | Err(LinkError::NoAnswer(_)) => Self::doubtful().await,
        }
    }

    async fn refused() -> Self {
        tokio::time::sleep(RETRY_AFTER).await;
        Self::NotAppended
    }

    async fn doubtful() -> Self {
        tokio::time::sleep(RETRY_AFTER).await;
        Self::Doubtful
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use meta_types::{Command, Origin, Outcome, PutRequest, Response};

    use super::*;
    use crate::config::ProposerOptions;
    use crate::types::payload;

    const SOON: Duration = Duration::from_secs(10);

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
        proposer.settle(batch.origin, batch.commands.iter().map(|command| (command.seq, done.clone())));
        batch.commands.len()
    }

    /// The leader refuses every batch once, in the moment in which it is asked.
    #[tokio::test(start_paused = true)]
    async fn what_comes_back_at_once_goes_again_at_once() {
        let (proposer, status) = replica();
        let refused = Cell::new(false);
        let carry = |_, batch: BytesMut| {
            let again = refused.replace(!refused.get());
            if again {
                apply(&proposer, &batch);
            }
            std::future::ready(if again { Fate::Applied } else { Fate::NotAppended })
        };
        let writes = async {
            for _ in 0..3 {
                proposer.propose(&put(), SOON).await.expect("nobody wakes the courier but the batch itself");
            }
        };
        tokio::select! {
            () = deliver(&proposer, status.subscribe(), carry) => panic!("it ended"),
            () = writes => {}
        }
    }

    /// Callers who need different times to ask again, each less than a commit takes.
    #[tokio::test(start_paused = true)]
    async fn callers_who_were_answered_together_share_an_entry() {
        const CALLERS: u64 = 20;
        const ROUNDS: usize = 10;
        let (proposer, status) = replica();
        let sizes = std::cell::RefCell::new(Vec::new());
        let carry = |_, batch: BytesMut| async {
            let batch = batch;
            tokio::time::sleep(Duration::from_millis(5)).await;
            sizes.borrow_mut().push(apply(&proposer, &batch));
            Fate::Applied
        };
        let caller = async |number: u64| {
            for _ in 0..ROUNDS {
                proposer.propose(&put(), SOON).await.unwrap();
                tokio::time::sleep(Duration::from_millis(number % 3)).await;
            }
        };
        let callers = futures_util::future::join_all((0..CALLERS).map(caller));
        tokio::select! {
            () = deliver(&proposer, status.subscribe(), carry) => panic!("it ended"),
            _ = callers => {}
        }
        // The registration, and the first before anybody was answered.
        let sizes = sizes.into_inner();
        assert!(sizes.len() <= ROUNDS + 2, "{sizes:?}");
    }

    /// A small batch is not kept back for the whole time that another takes.
    #[tokio::test(start_paused = true)]
    async fn on_a_slow_disk_a_write_waits_for_its_own_commit_only() {
        let (proposer, status) = replica();
        let carry = |_, batch: BytesMut| async {
            let batch = batch;
            tokio::time::sleep(Duration::from_millis(400)).await;
            apply(&proposer, &batch);
            Fate::Applied
        };
        let writes = async {
            proposer.propose(&put(), SOON).await.unwrap();
            let began = Instant::now();
            let write = async |after| {
                tokio::time::sleep(Duration::from_millis(after)).await;
                proposer.propose(&put(), SOON).await.unwrap();
            };
            tokio::join!(write(0), write(20));
            began.elapsed()
        };
        tokio::select! {
            () = deliver(&proposer, status.subscribe(), carry) => panic!("it ended"),
            took = writes => assert!(took < Duration::from_millis(450), "{took:?}"),
        }
    }
}
