//! Tests that linking to a blob (a file stored by its hash) and garbage collection of blobs exclude each other. Each
//! test holds the blob lock in the role of one side, and checks that the other side blocks.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use crate::store::{PackageStore, StoreOptions};
use crate::{Digest, FileEntry};

/// A call that has not returned after this time is blocked. Without the lock it would take microseconds.
const BLOCKED_AFTER: Duration = Duration::from_millis(200);
/// The timeout of a call that is expected to return.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns a store with one blob that no package references, with the blob's manifest entry and path.
fn store() -> (tempfile::TempDir, PackageStore, FileEntry, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let store = PackageStore::open(dir.path(), StoreOptions { min_free_bytes: 0 }).unwrap();
    let entry = FileEntry { path: "a.jar".into(), size: 6, blake3: Digest::of(b"shared") };
    let blob = store.layout().blob(&entry.blake3);
    fs::create_dir_all(blob.parent().unwrap()).unwrap();
    fs::write(&blob, b"shared").unwrap();
    (dir, store, entry, blob)
}

/// Runs `work` on a new thread, and returns a receiver for its result.
fn start<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Receiver<T> {
    let (sender, done) = mpsc::channel();
    std::thread::spawn(move || sender.send(work()));
    done
}

fn assert_blocked<T: std::fmt::Debug>(done: &Receiver<T>) {
    assert_eq!(
        done.recv_timeout(BLOCKED_AFTER).unwrap_err(),
        RecvTimeoutError::Timeout,
        "the call did not block"
    );
}

#[test]
fn garbage_collection_waits_for_a_reuse_and_keeps_the_blob() {
    let (dir, store, _, blob) = store();
    let reuse_lock = store.blobs();
    let collecting = store.clone();
    let done = start(move || collecting.collect_blobs().unwrap());
    assert_blocked(&done);
    fs::hard_link(&blob, dir.path().join("taken")).unwrap();
    drop(reuse_lock);
    assert_eq!(done.recv_timeout(TIMEOUT).unwrap(), 0);
    assert!(blob.exists());
}

#[test]
fn a_reuse_waits_for_garbage_collection_and_finds_the_blob_deleted() {
    let (_dir, store, entry, blob) = store();
    let mut staging = store.stage("op1").unwrap();
    let collecting = store.blobs();
    let wanted = entry.clone();
    let done = start(move || (staging.reuse(&wanted).unwrap(), staging));
    assert_blocked(&done);
    assert_eq!(fs::metadata(&blob).unwrap().nlink(), 1);
    fs::remove_file(&blob).unwrap();
    drop(collecting);
    let (reused, mut staging) = done.recv_timeout(TIMEOUT).unwrap();
    assert!(!reused, "a deleted blob is not an error: the caller fetches the file");

    // Adding a downloaded file to the blobs takes the same lock.
    let collecting = store.blobs();
    fs::write(staging.part(&entry), b"shared").unwrap();
    let done = start(move || (staging.add_part(&entry).and_then(|()| staging.flush()).unwrap(), staging));
    assert_blocked(&done);
    fs::remove_dir(blob.parent().unwrap()).unwrap();
    drop(collecting);
    let (_, staging) = done.recv_timeout(TIMEOUT).unwrap();
    assert_eq!(fs::metadata(&blob).unwrap().nlink(), 2);
    staging.discard().unwrap();
    assert!(!blob.exists());
}
