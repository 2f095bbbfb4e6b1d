//! Stores backups under a prefix of a bucket.
//!
//! A backup is uploaded under its final name, and its index comes last. A deletion starts with the index. A crash
//! therefore leaves only objects without an index, which readers skip. Package files are stored once for all backups.
//!
//! Writers do not exclude each other. A *sweep* deletes incomplete backups and the package files that no backup
//! lists, and runs only while there is no writer.
//!
//! A sweep follows each new backup. A save checks the size of each package file that is already stored, and reads the
//! start of the oldest files and of a few random ones. If one is unreadable, it tries all, and uploads those that fail.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use ctl_client::exit::{CONFLICT, Failure};
use object_store::path::Path as Key;
use package_files::Digest;
use rand::seq::IteratorRandom as _;

use super::{
    Blob, Repository, Staged, Written,
    marker::{Marker, Work},
    reject_backup,
};
use crate::{
    catalog::{self, Entry, MAX_SHARED_LIST_BYTES},
    format::{INDEX, Index, SHARED, SHARED_LIST, is_blob_path, is_part},
    storage::{Bucket, Location, Object, failure},
};

/// How long a writer waits for a sweep to end, and how often it checks.
const SWEEP_WAIT: (Duration, Duration) = (Duration::from_secs(30), Duration::from_millis(500));
/// The number of objects in one request that deletes.
const DELETE_BATCH: usize = 1000;
/// The number of shared files, besides the oldest, that each save tries to read.
const RANDOM_PROBES: usize = 16;

pub(crate) struct Prefix {
    location: Location,
    bucket: Arc<Bucket>,
    key: Key,
    /// This writer's marker, until the sweep.
    marker: Option<Marker>,
    /// The shared files in the bucket, as they were listed at the start.
    listed: BTreeMap<String, Object>,
    /// Whether a shared file could not be read, so that each must be tried before it is reused.
    has_unreadable: bool,
    /// The shared files that this writer has uploaded.
    uploaded: BTreeSet<String>,
    /// The shared files of the staged backup.
    needed: BTreeSet<String>,
}

impl Prefix {
    pub(crate) fn open(location: &Location, bucket: &Arc<Bucket>, key: &Key) -> Result<Self, Failure> {
        let marker = Marker::create(location, bucket, key, Work::Write)?;
        reject_backup(location)?;
        marker.delete_dead(Work::Sweep)?;
        let deadline = Instant::now() + SWEEP_WAIT.0;
        while marker.sees(Work::Sweep)? {
            if Instant::now() > deadline {
                let text = format!("another process is deleting unused files in {location}: try again later");
                return Err(Failure::new(CONFLICT, text));
            }
            location.wait(tokio::time::sleep(SWEEP_WAIT.1))?;
        }
        let shared = key.clone().join(SHARED);
        let listed = bucket.list(&shared)?;
        Ok(Self {
            has_unreadable: sample(&listed).iter().any(|name| bucket.probe(&shared, name).is_err()),
            listed,
            location: location.clone(),
            bucket: bucket.clone(),
            key: key.clone(),
            marker: Some(marker),
            uploaded: BTreeSet::new(),
            needed: BTreeSet::new(),
        })
    }

    /// Returns the objects that no backup needs, by their names below the prefix.
    fn garbage(&self) -> Result<Vec<String>, Failure> {
        let (mut shared, mut garbage) = (self.bucket.list(&self.key.clone().join(SHARED))?, Vec::new());
        // A backup that was renamed keeps its files. One that cannot be read ends the sweep, because it may need any.
        for name in self.location.directories()? {
            let backup = self.location.join(&name);
            if backup.join(INDEX).exists()? {
                for path in catalog::shared_files(&backup, &Index::read(&backup)?)?.lines() {
                    shared.remove(path);
                }
            } else if catalog::is_name(&name) {
                let parts = self.contents(&backup)?;
                if parts.iter().all(|part| is_part(part)) {
                    garbage.extend(parts.iter().map(|part| format!("{name}/{part}")));
                }
            }
        }
        garbage
            .extend(shared.keys().filter(|path| is_blob_path(path)).map(|path| format!("{SHARED}/{path}")));
        Ok(garbage)
    }
}

/// Chooses the files that show whether the others can still be read. Lifecycle rules archive the oldest objects first, by
/// default only from 128 KiB on. The random ones find any other cause in time.
fn sample(listed: &BTreeMap<String, Object>) -> BTreeSet<&String> {
    let from = |bytes: u64| listed.iter().filter(move |(_, object)| object.size >= bytes);
    let oldest = |bytes| from(bytes).min_by_key(|(_, object)| object.modified);
    let random = from(1).sample(&mut rand::rng(), RANDOM_PROBES).into_iter();
    random.chain(oldest(1)).chain(oldest(128 << 10)).map(|(name, _)| name).collect()
}

impl Repository for Prefix {
    fn stage(&mut self, name: &str) -> Result<Staged, Failure> {
        self.needed.clear();
        Ok(Staged { backup: self.location.join(name), blobs: self.location.join(SHARED) })
    }

    fn reuse(&mut self, _: &Staged, blob: &Blob) -> Result<bool, Failure> {
        // An object is either complete or absent. Only `verify` downloads it to check its content.
        let has_size = |object: &Object| match blob.hash {
            Some(_) => object.size == blob.size,
            None => object.size > blob.size,
        };
        let is_readable = |object: &&Object| {
            !self.has_unreadable
                || object.size == 0
                || self.bucket.probe(&self.key.clone().join(SHARED), &blob.path).is_ok()
        };
        let is_stored = self.uploaded.contains(&blob.path)
            || self.listed.get(&blob.path).filter(is_readable).is_some_and(has_size);
        self.needed.extend(is_stored.then(|| blob.path.clone()));
        Ok(is_stored)
    }

    fn add(&mut self, _: &Staged, blob: &Blob, _: Written) -> Result<(), Failure> {
        self.uploaded.insert(blob.path.clone());
        self.needed.insert(blob.path.clone());
        Ok(())
    }

    fn publish(&mut self, staged: &Staged, index: &mut Index, _: &Location) -> Result<(), Failure> {
        let list: String = self.needed.iter().flat_map(|path| [path, "\n"]).collect();
        if list.len() > MAX_SHARED_LIST_BYTES {
            let text = format!("too many package files: their list exceeds {MAX_SHARED_LIST_BYTES} bytes");
            return Err(failure(&staged.backup, text));
        }
        staged.backup.join(SHARED_LIST).write(list.as_bytes())?;
        // A lifecycle rule, an operator or a stalled sweep may have deleted a file since the start.
        let stored = self.bucket.list(&self.key.clone().join(SHARED))?;
        if let Some(path) = self.needed.iter().find(|path| !stored.contains_key(*path)) {
            return Err(failure(&staged.blobs.join(path), "deleted during the backup; no backup was saved"));
        }
        if !self.marker.as_ref().is_some_and(Marker::is_held) {
            let text = "failed to renew the marker that protects this upload in time; no backup was saved";
            return Err(failure(&staged.backup, text));
        }
        index.shared = Some(Digest::of(list.as_bytes()));
        index.write(&staged.backup)
    }

    fn contents(&self, backup: &Location) -> Result<Vec<String>, Failure> {
        let listed = backup.in_bucket().map(|(bucket, key)| bucket.list(key)).transpose()?;
        Ok(listed.unwrap_or_default().into_keys().collect())
    }

    fn delete(&mut self, backup: &Entry) -> Result<(), Failure> {
        let key = self.key.clone().join(&*backup.name);
        self.bucket.delete(&key, &[INDEX])?;
        self.bucket.delete(&key, &self.contents(&backup.location)?)
    }

    fn sweep(&mut self) -> Result<(), Failure> {
        // A sweep's marker would keep the writers out during this wait.
        self.marker.take().map_or(Ok(()), |marker| marker.delete_dead(Work::Write))?;
        let marker = Marker::create(&self.location, &self.bucket, &self.key, Work::Sweep)?;
        if marker.sees(Work::Write)? {
            // The sweep after the next backup deletes the same files.
            return Ok(());
        }
        for batch in self.garbage()?.chunks(DELETE_BATCH) {
            if !marker.is_held() {
                return Err(failure(
                    &self.location,
                    "failed to renew the marker that keeps writers out in time",
                ));
            }
            self.bucket.delete(&self.key, batch)?;
        }
        Ok(())
    }
}
