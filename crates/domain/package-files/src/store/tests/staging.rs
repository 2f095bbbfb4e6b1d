//! Tests concurrent operations that stage the same content.

use crate::package::digest::Digest;
use crate::package::manifest::FileEntry;
use crate::store::staging::Staging;
use crate::store::{PackageStore, StoreOptions};

const ROUNDS: usize = 100;
const CONTENT: &[u8] = b"the same";

fn entry(path: &str) -> FileEntry {
    FileEntry { path: path.into(), size: CONTENT.len() as u64, blake3: Digest::of(CONTENT) }
}

fn receive(store: &PackageStore, op: &str) -> Staging {
    let mut staging = store.stage(op).unwrap();
    let mut writer = staging.create_file("a").unwrap();
    writer.write(CONTENT).unwrap();
    staging.add(writer).unwrap();
    staging.flush().unwrap();
    staging
}

/// Discarding an operation deletes the unreferenced blobs, even one that another operation is about to link to. That
/// other operation must not fail.
#[test]
fn discarding_an_operation_does_not_fail_a_concurrent_one() {
    let directory = tempfile::tempdir().unwrap();
    let store = PackageStore::open(directory.path(), StoreOptions { min_free_bytes: 0 }).unwrap();
    std::thread::scope(|scope| {
        for thread in 0..3 {
            let store = &store;
            scope.spawn(move || {
                for round in 0..ROUNDS {
                    let op = format!("op{thread}-{round}");
                    // Two threads keep creating and deleting the blob, while thread 0 tries to reuse it.
                    if thread > 0 {
                        receive(store, &op).discard().unwrap();
                        continue;
                    }
                    let mut staging = store.stage(&op).unwrap();
                    let was_there = staging.reuse(&entry("a")).unwrap();
                    drop(staging);
                    let mut staging = if was_there { store.stage(&op).unwrap() } else { receive(store, &op) };
                    let _ = staging.reuse(&entry("b")).unwrap();
                    staging.discard().unwrap();
                }
            });
        }
    });
    let left = std::fs::read_dir(store.layout().blobs()).unwrap().count();
    assert_eq!(left, 0, "a blob leaked");
}

#[test]
fn a_file_becomes_a_blob_only_after_its_sync() {
    let directory = tempfile::tempdir().unwrap();
    let store = PackageStore::open(directory.path(), StoreOptions { min_free_bytes: 0 }).unwrap();
    let mut staging = store.stage("op1").unwrap();
    staging.add_verified(&entry("a"), CONTENT).unwrap();
    assert_eq!(store.blob(&Digest::of(CONTENT)), None);
    assert!(
        !store.stage("op2").unwrap().reuse(&entry("a")).unwrap(),
        "another operation must not rely on it"
    );
    assert!(staging.reuse(&entry("b")).unwrap(), "its own operation syncs it first");
    assert!(store.blob(&Digest::of(CONTENT)).is_some());
}
