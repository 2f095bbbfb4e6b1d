//! Announces a process's work under a prefix, so that a sweep and a writer never overlap.
//!
//! Each writes its own marker, and then lists those of the others. S3's listings are strongly consistent, so at least
//! one of two sees the other. A marker is renewed while its process runs, and ignored once it is stale.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use object_store::path::Path as Key;
use tokio_util::task::AbortOnDropHandle;

use crate::{
    commands::backup::storage::{Bucket, Location, failure},
    exit::Failure,
    show,
};

const MARKERS: &str = ".metastore-writers";
const RENEWAL_INTERVAL: Duration = Duration::from_secs(30);
/// The age, by the server's clock, at which a marker's process is presumed dead.
const STALE_AFTER: Duration = Duration::from_secs(180);

/// The work that a marker announces.
#[derive(Clone, Copy)]
pub enum Work {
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
pub struct Marker {
    bucket: Arc<Bucket>,
    directory: Key,
    name: String,
    location: Location,
    /// When the last successful renewal was sent. The wall clock also counts the time of a suspended machine.
    renewed_ms: Arc<AtomicU64>,
    renewal: AbortOnDropHandle<()>,
}

impl Marker {
    /// Creates a marker under `location`, which is the prefix `prefix` of `bucket`.
    pub fn create(
        location: &Location,
        bucket: &Arc<Bucket>,
        prefix: &Key,
        work: Work,
    ) -> Result<Self, Failure> {
        let name = format!("{}{:032x}", work.prefix(), rand::random::<u128>());
        let (directory, location) = (prefix.clone().join(MARKERS), location.join(MARKERS).join(&name));
        let renewed_ms = Arc::new(AtomicU64::new(show::now_ms()));
        location.write(b"")?;
        let (client, key, renewed) = (bucket.clone(), directory.clone().join(&*name), renewed_ms.clone());
        let renewal = AbortOnDropHandle::new(tokio::spawn(async move {
            loop {
                tokio::time::sleep(RENEWAL_INTERVAL).await;
                let sent_ms = show::now_ms();
                // After a lapse, another process may have ignored the marker.
                if client.touch(&key).await && is_recent(&renewed) {
                    renewed.store(sent_ms, Ordering::Relaxed);
                }
            }
        }));
        Ok(Self { bucket: bucket.clone(), directory, name, location, renewed_ms, renewal })
    }

    /// Returns the names of the other markers of this kind: the live ones, and the stale ones.
    pub fn others(&self, work: Work) -> Result<(Vec<String>, Vec<String>), Failure> {
        let mut markers = self.bucket.list(&self.directory)?;
        let own = markers.remove(&self.name).ok_or_else(|| {
            failure(&self.location, "missing from the listing: the server must list new objects at once")
        })?;
        let is_live = |name: &String| markers[name].modified + STALE_AFTER > own.modified;
        Ok(markers.keys().filter(|name| name.starts_with(work.prefix())).cloned().partition(is_live))
    }

    /// Deletes the markers of other processes.
    pub fn delete(&self, names: &[String]) -> Result<(), Failure> {
        self.bucket.delete(&self.directory, names)
    }

    /// True if no other process can have taken this marker for stale.
    pub fn is_held(&self) -> bool {
        is_recent(&self.renewed_ms)
    }
}

fn is_recent(renewed_ms: &AtomicU64) -> bool {
    Duration::from_millis(show::now_ms().saturating_sub(renewed_ms.load(Ordering::Relaxed))) < STALE_AFTER / 2
}

impl Drop for Marker {
    fn drop(&mut self) {
        self.renewal.abort();
        self.bucket.clean_up(&self.directory.clone().join(&*self.name));
    }
}
