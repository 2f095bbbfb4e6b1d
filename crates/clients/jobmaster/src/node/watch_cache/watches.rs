//! Runs several watches, and tells up to which revision all of them have delivered.

use std::time::Duration;

use futures_util::future::try_join_all;
use futures_util::stream::{self, BoxStream, SelectAll};
use futures_util::{FutureExt, StreamExt};
use kv_client::{Kv, KvError, Progress, WatchBatch, WatchRequest};
use kv_types::{Event, KeyRange, Revision};
use tokio::time::{Instant, timeout};

use crate::config::limits::MAX_WATCH_LAG;

/// The store may drop a progress request, so it is repeated at this interval.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);

/// A watch's number, and its next batch or the error that ended it.
type Delivery = (usize, Result<WatchBatch, KvError>);

/// The watches for hints, which name the jobs and packages to read, and those for the shared records. It keeps the events
/// that were not yet taken.
pub(super) struct Watches {
    deliveries: SelectAll<BoxStream<'static, Delivery>>,
    /// For each watch, the revision that it has reached.
    reached: Vec<(Revision, Progress)>,
    /// The number of watches for hints, which come first.
    hinting: usize,
    hints: Vec<Event>,
    shared: Vec<Event>,
}

impl Watches {
    /// Watches the changes after `revision`.
    pub(crate) async fn open(
        kv: &dyn Kv,
        hints: Vec<KeyRange>,
        shared: Vec<KeyRange>,
        revision: Revision,
    ) -> Result<Self, KvError> {
        let (mut opening, hinting) = (Vec::new(), hints.len());
        for range in hints.into_iter().chain(shared) {
            opening.push(kv.watch(WatchRequest { range, start_revision: revision + 1, prev_kv: false }));
        }
        let (mut deliveries, mut reached) = (SelectAll::new(), Vec::new());
        for (number, watcher) in try_join_all(opening).await?.into_iter().enumerate() {
            let batches = watcher.batches.chain(stream::iter([Err(ended())]));
            deliveries.push(batches.map(move |batch| (number, batch)).boxed());
            reached.push((revision, watcher.progress));
        }
        Ok(Self { deliveries, reached, hinting, hints: Vec::new(), shared: Vec::new() })
    }

    /// Waits for a batch, and also accepts those that have already arrived. Cancellation loses nothing.
    pub(crate) async fn receive(&mut self) -> Result<(), KvError> {
        let delivery = self.deliveries.next().await.ok_or_else(ended)?;
        self.accept(delivery)?;
        self.receive_ready()
    }

    /// Accepts the batches that have already arrived.
    pub(crate) fn receive_ready(&mut self) -> Result<(), KvError> {
        while let Some(Some(delivery)) = self.deliveries.next().now_or_never() {
            self.accept(delivery)?;
        }
        Ok(())
    }

    fn accept(&mut self, (number, batch): Delivery) -> Result<(), KvError> {
        let WatchBatch { revision, events } = batch?;
        let reached = &mut self.reached[number].0;
        *reached = revision.max(*reached);
        let pending = if number < self.hinting { &mut self.hints } else { &mut self.shared };
        pending.extend(events);
        Ok(())
    }

    /// Waits until every watch has delivered everything up to `revision`.
    pub(crate) async fn reach(&mut self, revision: Revision) -> Result<(), KvError> {
        let give_up = Instant::now() + MAX_WATCH_LAG;
        while Instant::now() < give_up {
            for (_, progress) in self.reached.iter().filter(|(reached, _)| *reached < revision) {
                progress.ask();
            }
            if let Ok(outcome) = timeout(PROGRESS_INTERVAL, self.receive_up_to(revision)).await {
                return outcome;
            }
        }
        Err(KvError::NotSent(format!("a watch did not reach revision {revision} within {MAX_WATCH_LAG:?}")))
    }

    async fn receive_up_to(&mut self, revision: Revision) -> Result<(), KvError> {
        while self.reached.iter().any(|(reached, _)| *reached < revision) {
            self.receive().await?;
        }
        Ok(())
    }

    /// Returns the revision of the newest pending change to a shared record.
    pub(crate) fn newest_shared(&self) -> Option<Revision> {
        self.shared.iter().map(|event| event.kv.mod_revision).max()
    }

    /// Takes the changes to shared records up to `revision`. Those of one key are in order.
    pub(crate) fn take_shared(&mut self, revision: Revision) -> Vec<Event> {
        self.shared.extract_if(.., |event| event.kv.mod_revision <= revision).collect()
    }

    pub(crate) fn take_hints(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.hints)
    }
}

fn ended() -> KvError {
    KvError::NotSent("a watch ended".into())
}
