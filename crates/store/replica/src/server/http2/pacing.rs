//! Limits how many calls a port reads before the runtime's other tasks run.
//!
//! Each call becomes a task, and tasks run in order. If calls arrive faster than the CPU can even reject them, Raft's
//! heartbeats would wait behind ever more of them. So connections that have a backlog take turns, and the excess stays in
//! their sockets. A connection without a backlog never waits.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::sync::{mpsc, oneshot};

/// Calls that a connection may read in one turn, or after its socket has been empty. With more, commits become slow for all
/// callers. With fewer, the excess becomes stale in the sockets, instead of reaching the queue of writes that rejects it.
const CALLS_PER_TURN: usize = 64;

/// Gives one connection a turn in each round of the runtime. Its task ends when all clones are dropped.
#[derive(Clone)]
pub(super) struct Pacer(mpsc::UnboundedSender<oneshot::Sender<()>>);

impl Pacer {
    pub(super) fn start() -> Self {
        let (sender, mut waiting) = mpsc::unbounded_channel::<oneshot::Sender<()>>();
        tokio::spawn(async move {
            while let Some(turn) = waiting.recv().await {
                // The connection may have closed.
                let _ = turn.send(());
                tokio::task::yield_now().await;
            }
        });
        Self(sender)
    }
}

/// How many more calls one connection may read.
pub(super) struct Allowance {
    pacer: Pacer,
    calls: usize,
    turn: Option<oneshot::Receiver<()>>,
}

impl Allowance {
    pub(super) fn new(pacer: Pacer) -> Self {
        Self { pacer, calls: CALLS_PER_TURN, turn: None }
    }

    /// Completes when the connection may read.
    pub(super) fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.calls == 0 {
            let turn = self.turn.get_or_insert_with(|| {
                let (sender, turn) = oneshot::channel();
                let _ = self.pacer.0.send(sender);
                turn
            });
            // The pacer's task is gone only while the runtime shuts down.
            let _ = ready!(Pin::new(turn).poll(cx));
            self.calls = CALLS_PER_TURN;
            self.turn = None;
        }
        Poll::Ready(())
    }

    pub(super) fn record_call(&mut self) {
        self.calls = self.calls.saturating_sub(1);
    }

    pub(super) fn record_empty_socket(&mut self) {
        self.calls = CALLS_PER_TURN;
    }
}
