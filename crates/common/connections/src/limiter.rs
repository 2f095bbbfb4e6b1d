//! Accepts the connections of one listener within the descriptor limit.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use retry_policy::Policy;

use crate::descriptors::Budget;
use crate::listener::ListenerKind;
use crate::permit::Permit;
use crate::pool::{Admission, Pool};

/// Shared by the listeners of the process, because they share its descriptors.
static CLIENTS: OnceLock<Arc<Pool>> = OnceLock::new();

/// Admits the connections of one listener.
pub struct Limiter {
    kind: ListenerKind,
    pool: Arc<Pool>,
}

impl Limiter {
    /// A peer port has a limit of its own, so that clients cannot lock out replicas. All other listeners share one.
    pub fn new(kind: ListenerKind) -> Self {
        let pool = match (kind, Budget::enforced()) {
            (ListenerKind::Peer, budget) => Arc::new(Pool::new(budget.unwrap_or(Budget::UNLIMITED).peers)),
            (_, Some(budget)) => CLIENTS.get_or_init(|| Arc::new(Pool::new(budget.clients))).clone(),
            (_, None) => Arc::new(Pool::new(Budget::UNLIMITED.clients)),
        };
        kind.counters().limit.store(pool.limit(kind) as u64, Ordering::Relaxed);
        Self { kind, pool }
    }

    /// A limiter with its own budget of `descriptors`, independent of the process's limit.
    pub fn with_capacity(kind: ListenerKind, descriptors: usize) -> Self {
        Self { kind, pool: Arc::new(Pool::new(descriptors)) }
    }

    /// Returns the next connection from `next` that fits the limit. Closes those that do not, and retries errors.
    ///
    /// Cancelling it at the limit closes the connection that is waiting for an eviction.
    pub async fn accept<C, F>(&self, next: impl Fn() -> F) -> (C, Permit)
    where
        F: Future<Output = io::Result<C>>,
    {
        loop {
            let connection = self.retry(&next).await;
            if let Some(permit) = self.admit().await {
                return (connection, permit);
            }
            self.kind.counters().rejected.fetch_add(1, Ordering::Relaxed);
        }
    }

    async fn retry<C, F: Future<Output = io::Result<C>>>(&self, next: &impl Fn() -> F) -> C {
        let listener = self.kind.name();
        // The seed is fixed because simulated replicas run this loop, and no other process retries on this socket.
        let mut backoff = Policy::CONNECTION.start_seeded(0);
        let mut has_failed = false;
        loop {
            match next().await {
                Ok(connection) => {
                    if has_failed {
                        tracing::info!(listener, "accepting connections again");
                    }
                    return connection;
                }
                // The client closed the connection while it was in the backlog.
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {
                    tokio::task::yield_now().await
                }
                Err(error) => {
                    if !std::mem::replace(&mut has_failed, true) {
                        tracing::warn!(listener, %error, "failed to accept a connection; retrying");
                    }
                    tokio::time::sleep(backoff.next_delay()).await;
                }
            }
        }
    }

    async fn admit(&self) -> Option<Permit> {
        loop {
            // Created first, so that it sees a release that happens right after the eviction.
            let released = self.pool.released.notified();
            match self.pool.admit(self.kind) {
                Admission::Admitted(id, evicted) => {
                    return Some(Permit::new(self.pool.clone(), self.kind, id, evicted));
                }
                Admission::Evicting => released.await,
                Admission::RetryAt(time) => drop(tokio::time::timeout_at(time, released).await),
                Admission::Rejected => return None,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::time::Duration;

    use tokio::task::JoinHandle;
    use tokio::time::{Instant, sleep};

    use super::*;
    use crate::permit::{Activity, HANDSHAKE_TIMEOUT};

    struct Open {
        activity: Activity,
        task: JoinHandle<Option<()>>,
    }

    async fn open(limiter: &Limiter) -> Option<Open> {
        let permit = limiter.admit().await?;
        Some(Open {
            activity: permit.activity(),
            task: tokio::spawn(permit.run(HANDSHAKE_TIMEOUT, pending())),
        })
    }

    async fn open_many(limiter: &Limiter, count: usize) -> Vec<Open> {
        let mut all = Vec::new();
        for _ in 0..count {
            all.push(open(limiter).await.unwrap());
        }
        all
    }

    fn closed(connections: &[Open]) -> Vec<usize> {
        (0..connections.len()).filter(|index| connections[*index].task.is_finished()).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn the_oldest_silent_connection_is_evicted_after_its_grace_period() {
        let limiter = Limiter::with_capacity(ListenerKind::Peer, 8);
        let (start, first) = (Instant::now(), open_many(&limiter, 8).await);
        first[0].activity.establish();
        let _request = first[1].activity.begin_request();
        first[2].activity.handshake_done();
        let later = open_many(&limiter, 2).await;
        assert_eq!(closed(&first), [3, 4]);
        assert!(start.elapsed() >= Duration::from_millis(5));
        sleep(HANDSHAKE_TIMEOUT * 2).await;
        assert_eq!((closed(&first), closed(&later)), (vec![3, 4, 5, 6, 7], vec![0, 1]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_pool_rejects_until_a_connection_is_idle() {
        let limiter = Limiter::with_capacity(ListenerKind::Rest, 15);
        let all = open_many(&limiter, 5).await;
        let mut requests: Vec<_> = all.iter().map(|open| open.activity.begin_request()).collect();
        drop(all[0].activity.begin_request());
        assert!(open(&limiter).await.is_none());
        requests.pop();
        assert!(open(&limiter).await.is_some());
        assert_eq!(closed(&all), [4]);
    }

    #[tokio::test(start_paused = true)]
    async fn each_listener_keeps_a_few_connections_when_another_fills_the_pool() {
        let client = Limiter::with_capacity(ListenerKind::Client, 8);
        let metrics = Limiter { kind: ListenerKind::Metrics, pool: client.pool.clone() };
        for (limiter, count) in [(&client, 8), (&metrics, 4)] {
            open_many(limiter, count).await.iter().for_each(|open| open.activity.establish());
            assert!(open(limiter).await.is_none());
        }
    }
}
