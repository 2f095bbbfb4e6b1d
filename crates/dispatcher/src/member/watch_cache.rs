//! Caches all records and keeps them current with a single watch.
//!
//! Changes wake the reconcilers. Requests that list all jobs are served from the cache once it reaches the revision
//! that the store had when the request arrived.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use meta_client::{Kv, Mirrored, Progress, follow};
use meta_types::{KeyRange, Revision};
use process_kit::{Readiness, Shutdown};
use records::View;
use retry_policy::Policy;
use tokio::sync::watch;
use tokio::time::timeout;

/// What `/readyz` calls the store, here as in a JobMaster process.
const STORE: &str = "store";
/// Changes within so long make one view.
const COALESCE: Duration = Duration::from_millis(10);
/// A question of how far the store is may be passed over; it is asked again after so long.
const ASK_AGAIN: Duration = Duration::from_millis(100);
/// And so often, before whoever waits reads the store.
const ASKS: u32 = 5;

/// The copy. Clones share it.
#[derive(Clone)]
pub struct WatchCache {
    views: watch::Receiver<View>,
    reached: watch::Receiver<Revision>,
    progress: Progress,
}

/// From `/icp/` to the end of `/run/`: every kind of record.
fn records(progress: Progress) -> Mirrored {
    let all = KeyRange::between("/icp/", "/run0");
    Mirrored { kept: vec![all.clone()], watched: all, coalesce: COALESCE, progress }
}

impl WatchCache {
    /// Starts it. The first view is at revision 0 and covers nothing. The process is not ready while the store cannot be
    /// followed.
    pub fn start(kv: Arc<dyn Kv>, readiness: Readiness, shutdown: &Shutdown) -> Self {
        readiness.waiting(STORE, "not read yet");
        let (views, seen) = watch::channel(View::default());
        let (reach, reached) = watch::channel(0);
        let mirror = Self { views: seen, reached, progress: Progress::default() };
        let mirrored = records(mirror.progress.clone());
        let end = shutdown.token();
        shutdown.spawn("mirror", async move {
            let show = |snapshot: &meta_client::Snapshot| {
                readiness.ready(STORE);
                let now = View::from(snapshot.clone());
                // Nobody is woken because the store wrote something else.
                views.send_if_modified(|last| {
                    let is_news = last.revision() == 0 || !now.snapshot().is_same_as(last.snapshot());
                    *last = now;
                    is_news
                });
                reach.send_replace(snapshot.revision());
                ControlFlow::Continue(())
            };
            let mut backoff = Policy::SESSION.start();
            while !end.is_cancelled() {
                let outcome = tokio::select! {
                    () = end.cancelled() => return,
                    outcome = follow(&*kv, &mirrored, show) => outcome,
                };
                if let Err(error) = outcome {
                    readiness.waiting(STORE, error.to_string());
                    tracing::warn!(%error, "the store cannot be followed; trying again");
                    tokio::time::sleep(backoff.next_delay()).await;
                }
            }
        });
        mirror
    }

    /// The views, each time that something changed.
    pub fn views(&self) -> watch::Receiver<View> {
        self.views.clone()
    }

    /// The view once it is of `revision` or later; `None` if it does not come that far soon.
    pub async fn view_at(&self, revision: Revision) -> Option<View> {
        let mut reached = self.reached.clone();
        for _ in 0..ASKS {
            if *reached.borrow() < revision {
                self.progress.ask();
            }
            match timeout(ASK_AGAIN, reached.wait_for(|reached| *reached >= revision)).await {
                Ok(Ok(_)) => return Some(self.views.borrow().clone()),
                Ok(Err(_)) => return None,
                Err(_) => {}
            }
        }
        None
    }
}
