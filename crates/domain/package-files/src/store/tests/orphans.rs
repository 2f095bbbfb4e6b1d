//! Tests that a package without a record is kept, returns only to its own operation, and yields its space last.

use std::fs;
use std::path::Path;
use std::time::Duration;

use crate::disk::fsx;
use crate::store::{PackageStore, StoreOptions};
use crate::{Disposal, StoreError};

fn open(dir: &Path) -> PackageStore {
    let store = PackageStore::open(dir, StoreOptions { min_free_bytes: 0 }).unwrap();
    store.sweep(|_| false).unwrap();
    store
}

/// Publishes `app:1` with one file, whose content is `op`.
fn publish(store: &PackageStore, op: &str) {
    let mut staging = store.stage(op).unwrap();
    let mut writer = staging.create_file("lib/a.jar").unwrap();
    writer.write(op.as_bytes()).unwrap();
    staging.add(writer).unwrap();
    staging.seal().unwrap().publish("app", "1").unwrap();
}

fn orphan(store: &PackageStore, op: &str) {
    publish(store, op);
    assert_eq!(store.set_aside("app", "1", op).unwrap(), Disposal::SetAside);
}

fn ops(store: &PackageStore) -> Vec<String> {
    store.orphans().unwrap().into_iter().map(|(_, _, op)| op).collect()
}

#[test]
fn an_orphan_outlasts_a_restart_and_another_package_of_its_name() {
    let dir = tempfile::tempdir().unwrap();
    orphan(&open(dir.path()), "old");
    let store = open(dir.path());
    let content = || fs::read_to_string(dir.path().join("icp/app/1/lib/a.jar")).unwrap();
    assert!(store.list().unwrap().is_empty() && !store.reinstate("new").unwrap());
    publish(&store, "new");
    assert!(!store.reinstate("old").unwrap());
    assert_eq!(content(), "new");

    store.set_aside("app", "1", "new").unwrap();
    assert!(store.reinstate("old").unwrap());
    assert_eq!(content(), "old");
    assert_eq!(open(dir.path()).installed("app", "1").unwrap().unwrap().op, "old");
    assert_eq!(ops(&store), ["new"]);
}

#[test]
fn a_damaged_orphan_is_not_reinstated_and_an_incomplete_one_is_swept() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let orphans = store.layout().orphans();
    for op in ["damaged", "no-descriptor", "no-tree"] {
        orphan(&store, op);
    }
    let file = orphans.join("damaged/tree/lib/a.jar");
    fsx::set_mode(&file, 0o644).unwrap();
    fs::write(file, "DAMAGED").unwrap();
    fs::remove_file(orphans.join("no-descriptor/descriptor.json")).unwrap();
    fsx::delete_tree(&orphans.join("no-tree/tree")).unwrap();
    for op in ["damaged", "no-descriptor", "no-tree"] {
        assert!(!store.reinstate(op).unwrap(), "{op}");
    }
    assert!(open(dir.path()).list().unwrap().is_empty());
    assert_eq!(fs::read_dir(orphans).unwrap().count(), 1);
}

#[test]
fn the_oldest_orphans_are_evicted_and_none_for_a_package_that_cannot_fit() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    for op in ["first", "second", "third"] {
        orphan(&store, op);
    }
    assert!(matches!(store.check_space(u64::MAX), Err(StoreError::Full { .. })));
    assert_eq!(store.evict_orphans(u64::MAX, Duration::from_secs(3600)).unwrap(), 0);
    assert_eq!(store.evict_orphans(6, Duration::ZERO).unwrap(), "firstsecond".len() as u64);
    assert_eq!(ops(&store), ["third"]);
    assert!(store.blob(&crate::Digest::of(b"first")).is_none());
}
