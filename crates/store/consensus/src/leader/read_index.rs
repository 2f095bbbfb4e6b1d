//! Serves linearizable reads on any replica with Raft's ReadIndex protocol.
//!
//! A read needs the commit index from a leader that confirmed its leadership with a quorum *after* the read
//! arrived, and then waits until the local state has applied that index. One round serves every read that was
//! waiting when it started; later reads wait for the next round. A follower asks the leader over its peer
//! connection. A failed round is retried until its readers time out.

use std::sync::Arc;
use std::time::Duration;

use kv_types::controls::{Control, active};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};

use super::handler::LeaderHandler;
use crate::error::ReadError;
use crate::retry;
use crate::transport::message::{Reply, Request};
use crate::transport::peers::{Peers, Route};
use crate::types::status::RaftStatus;

/// The reads that wait for the next round.
#[derive(Default)]
pub(crate) struct ReadQueue {
    waiting: Mutex<Option<Vec<oneshot::Sender<u64>>>>,
    wake: Notify,
}

impl ReadQueue {
    pub(crate) fn new() -> Self {
        Self { waiting: Mutex::new(Some(Vec::new())), wake: Notify::new() }
    }

    /// Waits until the local state includes everything that was committed when this was called.
    pub(crate) async fn read(
        &self,
        mut applied: watch::Receiver<Option<u64>>,
        timeout: Duration,
    ) -> Result<(), ReadError> {
        // Injected bug: serve the local state without a read index.
        if active(Control::ReadWithoutReadIndex) {
            return Ok(());
        }
        let (reader, read_index) = oneshot::channel();
        self.waiting.lock().as_mut().ok_or(ReadError::Stopped)?.push(reader);
        self.wake.notify_one();
        let caught_up = async {
            let index = read_index.await.map_err(|_| ReadError::Stopped)?;
            applied.wait_for(|applied| *applied >= Some(index)).await.map_err(|_| ReadError::Stopped)?;
            Ok(())
        };
        tokio::time::timeout(timeout, caught_up).await.unwrap_or(Err(ReadError::Timeout))
    }

    /// Fails all waiting and future reads because the replica has stopped.
    pub(crate) fn close(&self) {
        *self.waiting.lock() = None;
    }

    /// Takes the waiting reads, which all arrived before the round that is about to start. Drops cancelled ones.
    fn take(&self) -> Vec<oneshot::Sender<u64>> {
        let mut waiting = self.waiting.lock();
        let mut taken = waiting.as_mut().map(std::mem::take).unwrap_or_default();
        taken.retain(|reader| !reader.is_closed());
        taken
    }

    fn requeue(&self, readers: Vec<oneshot::Sender<u64>>) {
        if let Some(waiting) = self.waiting.lock().as_mut() {
            waiting.extend(readers);
        }
        self.wake.notify_one();
    }
}

/// The task that runs read index rounds.
pub(crate) struct ReadRounds {
    pub(crate) queue: Arc<ReadQueue>,
    pub(crate) handler: LeaderHandler,
    pub(crate) peers: Arc<Peers>,
    pub(crate) status: watch::Receiver<RaftStatus>,
    pub(crate) round_timeout: Duration,
}

impl ReadRounds {
    /// Runs until the replica stops.
    pub(crate) async fn run(mut self) {
        let mut backoff = retry::READ_INDEX.start_seeded(self.peers.me.member_id);
        loop {
            self.queue.wake.notified().await;
            let readers = self.queue.take();
            if readers.is_empty() {
                continue;
            }
            match self.round_until_leader_changes().await {
                Some(index) => {
                    for reader in readers {
                        // The reader may have just timed out.
                        let _ = reader.send(index);
                    }
                }
                None => {
                    self.queue.requeue(readers);
                    // Retry after the backoff, or as soon as the status changes: there may be a new leader.
                    if let Ok(Err(_)) =
                        tokio::time::timeout(backoff.next_delay(), self.status.changed()).await
                    {
                        return;
                    }
                }
            }
        }
    }

    /// Runs one round. Returns `None` if it fails, or as soon as the leader changes.
    async fn round_until_leader_changes(&mut self) -> Option<u64> {
        let leadership = self.status.borrow_and_update().leadership();
        let mut status = self.status.clone();
        tokio::select! {
            index = self.round() => index,
            _ = status.wait_for(|status| status.leadership() != leadership) => None,
        }
    }

    /// Gets a read index from the current leader. Returns `None` on failure.
    async fn round(&self) -> Option<u64> {
        let (leader, _) = self.status.borrow().leadership();
        let route = self.peers.route(leader, &self.status.borrow());
        let links = match route? {
            Route::Local => return self.handler.read_index().await.ok()?.ok(),
            Route::Remote(links) => links,
        };
        match links.control.call(Request::ReadIndex, vec![], self.round_timeout).await {
            Ok(Reply::ReadIndex(Ok(index))) => Some(index),
            _ => None,
        }
    }
}
