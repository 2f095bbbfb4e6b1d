//! Announces a process's work under a prefix, so that a sweep and a writer never overlap.
//!
//! Each writes its own marker, and then lists those of the others. S3's listings are strongly consistent, so at least
//! one of two sees the other. A marker is renewed while its process runs. Another process deletes it only after it has
//! watched it stay unchanged for longer than it is held, so a step of the server's clock ends no work.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use cluster_clock::monotonic_ms;
use ctl_client::{exit::Failure, show};
use object_store::path::Path as Key;
use tokio_util::task::AbortOnDropHandle;

use crate::storage::{Bucket, Location, Object, failure};

const MARKERS: &str = ".metastore-writers";
const RENEWAL_INTERVAL: Duration = Duration::from_secs(30);
/// How long a process relies on its marker after it has sent a renewal.
const HELD_FOR: Duration = Duration::from_secs(90);
/// The distance from the server's present, in either direction, at which a marker's process is suspected to be dead.
const STALE_AFTER: Duration = Duration::from_secs(180);

/// The work that a marker announces.
#[derive(Clone, Copy)]
pub(crate) enum Work {
    Write,
    Sweep,
}

impl Work {
    fn prefix(self) -> &'static str {
        match self {
            Self::Write => "write-",
            Self::Sweep => "sweep-",
        }
    }
}

/// An object that exists until this value is dropped.
pub(crate) struct Marker {
    bucket: Arc<Bucket>,
    directory: Key,
    name: String,
    location: Location,
    /// When the last successful renewal was sent. Unlike an `Instant`, this also counts the time of a suspended machine.
    renewed_ms: Arc<AtomicU64>,
    renewal: AbortOnDropHandle<()>,
}

impl Marker {
    /// Creates a marker under `location`, which is the prefix `prefix` of `bucket`.
    pub(crate) fn create(
        location: &Location,
        bucket: &Arc<Bucket>,
        prefix: &Key,
        work: Work,
    ) -> Result<Self, Failure> {
        let name = format!("{}{:032x}", work.prefix(), rand::random::<u128>());
        let (directory, location) = (prefix.clone().join(MARKERS), location.join(MARKERS).join(&name));
        let renewed_ms = Arc::new(AtomicU64::new(monotonic_ms()));
        location.write(b"")?;
        let (client, key, renewed) = (bucket.clone(), directory.clone().join(&*name), renewed_ms.clone());
        let renewal = AbortOnDropHandle::new(tokio::spawn(async move {
            loop {
                tokio::time::sleep(RENEWAL_INTERVAL).await;
                let sent_ms = monotonic_ms();
                // After a lapse, another process may have deleted the marker.
                if client.touch(&key).await && is_recent(&renewed) {
                    renewed.store(sent_ms, Ordering::Relaxed);
                }
            }
        }));
        Ok(Self { bucket: bucket.clone(), directory, name, location, renewed_ms, renewal })
    }

    /// Returns this marker, and the other markers of a kind.
    fn list(&self, work: Work) -> Result<(Object, BTreeMap<String, Object>), Failure> {
        let mut markers = self.bucket.list(&self.directory)?;
        let own = markers.remove(&self.name).ok_or_else(|| {
            failure(&self.location, "missing from the listing: the server must list new objects at once")
        })?;
        markers.retain(|name, _| name.starts_with(work.prefix()));
        Ok((own, markers))
    }

    /// True if another process has a marker of this kind.
    pub(crate) fn sees(&self, work: Work) -> Result<bool, Failure> {
        Ok(!self.list(work)?.1.is_empty())
    }

    /// Deletes the markers of this kind whose processes are dead. If there is a stale one, that takes [`HELD_FOR`].
    pub(crate) fn delete_dead(&self, work: Work) -> Result<(), Failure> {
        let (own, mut stale) = self.list(work)?;
        stale.retain(|_, marker| is_stale(marker, &own));
        if stale.is_empty() {
            return Ok(());
        }
        let text = format!("waiting {HELD_FOR:?} to confirm that the process of an earlier backup has ended");
        show::Progress::new().line(text);
        self.location.wait(tokio::time::sleep(HELD_FOR))?;
        let (_, current) = self.list(work)?;
        stale.retain(|name, marker| current.get(name).is_some_and(|now| now.modified == marker.modified));
        self.bucket.delete(&self.directory, &Vec::from_iter(stale.into_keys()))
    }

    /// True if no other process can have taken this marker for stale.
    pub(crate) fn is_held(&self) -> bool {
        is_recent(&self.renewed_ms)
    }
}

fn is_recent(renewed_ms: &AtomicU64) -> bool {
    Duration::from_millis(monotonic_ms().saturating_sub(renewed_ms.load(Ordering::Relaxed))) < HELD_FOR
}

/// A marker from the future is stale too. Otherwise it would keep writers out until its date.
fn is_stale(marker: &Object, own: &Object) -> bool {
    own.modified.duration_since(marker.modified).unwrap_or_else(|ahead| ahead.duration()) >= STALE_AFTER
}

impl Drop for Marker {
    fn drop(&mut self) {
        self.renewal.abort();
        self.bucket.clean_up(&self.directory.clone().join(&*self.name));
    }
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    #[test]
    fn a_marker_from_the_future_is_stale() {
        let at = |seconds| Object { size: 0, modified: UNIX_EPOCH + Duration::from_secs(seconds) };
        assert_eq!([0, 970, 1030, 9000].map(|it| is_stale(&at(it), &at(1000))), [true, false, false, true]);
    }
}
