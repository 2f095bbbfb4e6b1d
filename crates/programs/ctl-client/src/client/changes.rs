//! Waits for records to change. The watch starts after the revision that was read, so no change is missed.

use std::{
    ops::ControlFlow,
    time::{Duration, Instant},
};

use futures_util::{FutureExt as _, StreamExt as _, future::select_all};
use kv_client::{EtcdKv, Kv as _, WatchRequest};
use kv_types::{KeyRange, Revision};
use records::{Scope, View};
use retry_policy::Policy;
use tokio::time::{sleep, timeout};

use super::{Client, Dispatchers};
use crate::exit::{Failure, UNAVAILABLE};

/// The records are read again after this long without an event, in case the watch has stalled.
const MAX_SILENCE: Duration = Duration::from_secs(30);
/// How long one request waits for a change. It also bounds how long a frozen dispatcher delays a waiting command.
const LONG_POLL: Duration = Duration::from_secs(10);
/// How often the records are read while no dispatcher can report changes.
const POLL_WITHOUT_WATCH: Duration = Duration::from_millis(500);
/// How long a waiting command retries while the store is unavailable.
const STORE_RETRY_TIMEOUT: Duration = Duration::from_secs(60);

/// A source of change notifications.
pub enum Changes {
    /// Watched in the store.
    Store(EtcdKv),
    /// Polled through dispatchers, with the timeout of a call.
    Dispatchers(Dispatchers, Duration),
}

impl Changes {
    /// Returns when a record in `scope` has changed after `revision`, or may have.
    pub async fn after(&self, scope: &Scope, revision: Revision) {
        let changed = async {
            match self {
                Self::Store(kv) => {
                    select_all(scope.ranges().iter().map(|range| changed(kv, range, revision + 1).boxed()))
                        .await;
                }
                Self::Dispatchers(dispatchers, limit) => loop {
                    match dispatchers.poll(scope, revision, LONG_POLL, *limit).await {
                        Ok(false) => {}
                        Ok(true) => break,
                        // The caller's next read reports the error if it lasts.
                        Err(_) => break sleep(POLL_WITHOUT_WATCH).await,
                    }
                },
            }
        };
        // A timeout is not an error: the caller reads again either way.
        let _ = timeout(MAX_SILENCE, changed).await;
    }

    /// Like [`Self::after`], and also returns after `time`. Cancelling a request instead would close its connection.
    pub(super) async fn within(&self, time: Duration, scope: &Scope, revision: Revision) {
        match self {
            Self::Store(_) => drop(timeout(time, self.after(scope, revision)).await),
            Self::Dispatchers(dispatchers, limit) => {
                if dispatchers.poll(scope, revision, time, *limit).await.is_err() {
                    sleep(POLL_WITHOUT_WATCH).await;
                }
            }
        }
    }
}

async fn changed(kv: &EtcdKv, range: &KeyRange, start_revision: Revision) {
    let request = WatchRequest { range: range.clone(), start_revision, prev_kv: false };
    if let Ok(mut watcher) = kv.watch(request).await {
        while let Some(Ok(batch)) = watcher.batches.next().await {
            if !batch.events.is_empty() {
                return;
            }
        }
    }
    // Compacted or rejected: the caller reads the current state.
    sleep(Policy::SESSION.start().next_delay()).await;
}

impl Client<'_> {
    /// Watches the source that [`Self::load`] reads.
    pub fn changes(self) -> Result<Changes, Failure> {
        Ok(match self.globals.reads_through_dispatchers {
            true => Changes::Dispatchers(Dispatchers::configured(self.globals)?, self.timeout()),
            false => Changes::Store(self.kv()?),
        })
    }

    /// Reads a scope, and retries for up to a minute while the store is unavailable.
    pub async fn load_with_retry(self, scope: &Scope) -> Result<View, Failure> {
        let start = Instant::now();
        let mut backoff = Policy::UNAVAILABLE.start();
        loop {
            match self.load(scope.clone()).await {
                Err(failure) if failure.code == UNAVAILABLE && start.elapsed() < STORE_RETRY_TIMEOUT => {
                    sleep(backoff.next_delay()).await;
                }
                other => return other,
            }
        }
    }

    /// Calls `check` on the current records of `scope`, and again after each change, until it breaks with a result. Returns
    /// `None` when `time` has elapsed. The first read is not retried, so a wrong address fails immediately.
    pub async fn until<T>(
        self,
        scope: &Scope,
        time: Option<Duration>,
        mut check: impl FnMut(&View) -> Result<ControlFlow<T>, Failure>,
    ) -> Result<Option<T>, Failure> {
        let changes = self.changes()?;
        let mut current = self.load(scope.clone()).await?;
        let waiting = async {
            loop {
                if let ControlFlow::Break(result) = check(&current)? {
                    return Ok(result);
                }
                changes.after(scope, current.revision()).await;
                current = self.load_with_retry(scope).await?;
            }
        };
        match time {
            None => waiting.await.map(Some),
            Some(time) => timeout(time, waiting).await.ok().transpose(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use kv_types::PutRequest;
    use records::keys::JobKey;
    use replica::{Replica, ReplicaOptions};
    use server_runtime::Shutdown;

    use super::*;
    use crate::cli::Globals;

    /// The records are not read again while nothing changes, or while only keys outside the scope do.
    #[tokio::test(start_paused = true)]
    async fn a_look_is_taken_at_first_and_after_each_change() {
        testkit::pace_clock();
        let dir = tempfile::tempdir().unwrap();
        let any_port = testkit::own_port();
        let options = ReplicaOptions {
            data_dir: dir.path().join("r1"),
            listen_client: any_port,
            listen_peer: any_port,
            ..ReplicaOptions::default()
        };
        let replica = Replica::start(options, None, &Shutdown::new()).await.unwrap();
        replica.ready().await;
        let globals = Globals {
            endpoints: vec![replica.client_addr().to_string()],
            ..Globals::offline(None, Duration::from_secs(60))
        };
        let key = JobKey::new(&records::JobId::from_random(1));
        let scope = Scope::default().and_key(&key).and_all::<records::keys::RunKey>();
        let looks = AtomicUsize::new(0);
        let check = |view: &View| {
            looks.fetch_add(1, Ordering::Relaxed);
            let text = kv_client::TypedKey::encode(&key);
            Ok(if view.snapshot().get(text.as_bytes()).is_some() {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            })
        };
        let time = Some(Duration::from_millis(700));
        assert_eq!(globals.client().until(&scope, time, check).await.unwrap(), None);
        assert_eq!(looks.load(Ordering::Relaxed), 1, "nothing changed");

        let put = |key: String| async {
            let put = PutRequest { key: key.into(), value: "{}".into(), ..PutRequest::default() };
            globals.client().kv().unwrap().put(put).await.unwrap()
        };
        let checked = async |count: usize| {
            testkit::eventually_async(Duration::from_secs(60), "the records are checked", || {
                let seen = looks.load(Ordering::Relaxed);
                std::future::ready(if seen < count {
                    Err(format!("{seen} of {count} checks"))
                } else {
                    Ok(())
                })
            })
            .await;
        };
        let writer = async {
            // A write before the first read would cause no check of its own.
            checked(2).await;
            put("/elsewhere".into()).await;
            put("/run/x".into()).await;
            checked(3).await;
            put(kv_client::TypedKey::encode(&key)).await;
        };
        let waiting = globals.client().until(&scope, Some(Duration::from_secs(240)), check);
        let (found, ()) = tokio::join!(waiting, writer);
        assert_eq!(found.unwrap(), Some(()));
        assert_eq!(looks.load(Ordering::Relaxed), 4, "at first, after /run/x, after the job");
        replica.shutdown().await;
    }
}
