//! Tests crashes at each step of publishing, retiring (deleting) and replacing a package. A test stops after a step,
//! reopens the store, and runs its startup recovery (`sweep`).

use std::fs;
use std::path::Path;

use crate::store::publish::{Publish, Retire};
use crate::store::sweep::SweepReport;
use crate::store::{DiskState, PackageStore, StoreOptions};
use crate::{Sealed, StoreError};

const FILES: [(&str, &[u8]); 3] = [("a/b/c.jar", b"nested"), ("d.jar", b"top"), ("empty", b"")];

fn open(dir: &Path) -> PackageStore {
    PackageStore::open(dir, StoreOptions { min_free_bytes: 0 }).unwrap()
}

/// Stages `FILES` under the operation `op`, ready to be published.
fn sealed(store: &PackageStore, op: &str) -> Sealed {
    let mut staging = store.stage(op).unwrap();
    for (path, bytes) in FILES {
        let mut writer = staging.create_file(path).unwrap();
        writer.write(bytes).unwrap();
        staging.add(writer).unwrap();
    }
    staging.seal().unwrap()
}

/// Returns true if the package is complete, and false if no trace of it is left. Panics in any other state.
fn is_installed(store: &PackageStore) -> bool {
    match store.list().unwrap().as_slice() {
        [] => {
            assert!(fs::read_dir(store.layout().descriptors()).unwrap().next().is_none());
            assert!(fs::read_dir(store.layout().blobs()).unwrap().next().is_none(), "a blob leaked");
            false
        }
        [one] => {
            assert!(matches!(&one.state, DiskState::Published { op, .. } if op == "op1"), "{one:?}");
            assert!(store.verify("app", "1.0.0").unwrap().is_clean());
            true
        }
        more => panic!("{more:?}"),
    }
}

#[test]
fn a_crash_between_any_two_steps_of_publish_leaves_all_or_nothing() {
    for steps in 0..=6 {
        let dir = tempfile::tempdir().unwrap();
        let store = open(dir.path());
        let publish = Publish::new(sealed(&store, "op1"), "app", "1.0.0").unwrap().unwrap();
        let all: [&dyn Fn() -> Result<(), StoreError>; 5] = [
            &|| publish.set_modes(),
            &|| publish.write_descriptor(),
            &|| publish.rename(),
            &|| publish.sync(),
            &|| publish.protect(),
        ];
        all.iter().take(steps).for_each(|step| step().unwrap());
        if steps == 6 {
            publish.clean_up().unwrap();
        }
        let store = open(dir.path());
        store.sweep(|_| false).unwrap();
        // The third step, the rename, is the commit point.
        assert_eq!(is_installed(&store), steps >= 3, "after {steps} steps");
        assert_eq!(
            store.sweep(|_| false).unwrap(),
            SweepReport::default(),
            "a second sweep has nothing to do"
        );
        // After any crash, the same operation can be retried.
        sealed(&store, "op1").publish("app", "1.0.0").unwrap();
        assert!(is_installed(&store));
        assert!(fs::read_dir(store.layout().staging()).unwrap().next().is_none());
    }
}

#[test]
fn a_crash_between_any_two_steps_of_retire_leaves_all_or_nothing() {
    for steps in 0..=4 {
        let dir = tempfile::tempdir().unwrap();
        let store = open(dir.path());
        sealed(&store, "op1").publish("app", "1.0.0").unwrap();
        let retire = Retire::new(&store, "app", "1.0.0", "op1").unwrap().unwrap();
        let all: [&dyn Fn() -> Result<(), StoreError>; 4] =
            [&|| retire.make_trash(), &|| retire.rename(), &|| retire.sync(), &|| retire.forget()];
        all.iter().take(steps).for_each(|step| step().unwrap());
        let store = open(dir.path());
        store.sweep(|_| false).unwrap();
        assert_eq!(is_installed(&store), steps < 2, "after {steps} steps");
        assert_eq!(store.retire("app", "1.0.0", "op1").unwrap(), steps < 2);
        store.empty_trash("op1").unwrap();
        assert!(!is_installed(&store));
        assert!(fs::read_dir(store.layout().packages()).unwrap().next().is_none());
    }
}

/// Corrupts a published file. This also corrupts its blob, which is a hard link to the same inode.
fn damage(store: &PackageStore) {
    let file = store.layout().package("app", "1.0.0").unwrap().join("d.jar");
    crate::disk::fsx::set_mode(&file, 0o644).unwrap();
    fs::write(&file, b"tOp").unwrap();
}

/// Stages an intact copy of the damaged package. It reuses the intact blobs, and writes `d.jar` as a download would.
fn stage_repaired_copy(store: &PackageStore) -> Sealed {
    let files = installed_files(store);
    let mut staging = store.stage("op1").unwrap();
    for entry in files {
        let is_good = staging.reuse(&entry).unwrap();
        assert_eq!(is_good, entry.path != "d.jar", "{}", entry.path);
        if !is_good {
            fs::write(staging.part(&entry), b"top").unwrap();
            staging.add_part(&entry).unwrap();
        }
    }
    staging.seal().unwrap()
}

fn installed_files(store: &PackageStore) -> Vec<crate::FileEntry> {
    store.installed("app", "1.0.0").unwrap().unwrap().manifest.files().to_vec()
}

#[test]
fn a_crash_while_replacing_a_damaged_package_leaves_the_old_copy_the_new_one_or_none() {
    for steps in 0..=5 {
        let dir = tempfile::tempdir().unwrap();
        let store = open(dir.path());
        sealed(&store, "op1").publish("app", "1.0.0").unwrap();
        let manifest = store.installed("app", "1.0.0").unwrap().unwrap().manifest;
        damage(&store);
        let good = stage_repaired_copy(&store);
        let report = store.verify_against("app", "1.0.0", "op1", &manifest).unwrap().unwrap();
        assert_eq!(report.damage().collect::<Vec<_>>(), [("d.jar", crate::FileState::Corrupt)]);
        // The last round completes the replacement. The others crash while the damaged copy is retired.
        if steps == 5 {
            good.replace("app", "1.0.0").unwrap();
        } else {
            let retire = Retire::new(&store, "app", "1.0.0", "op1").unwrap().unwrap();
            let all: [&dyn Fn() -> Result<(), StoreError>; 4] =
                [&|| retire.make_trash(), &|| retire.rename(), &|| retire.sync(), &|| retire.forget()];
            all.iter().take(steps).for_each(|step| step().unwrap());
        }
        let store = open(dir.path());
        store.sweep(|op| op == "op1").unwrap();
        let found = store.verify_against("app", "1.0.0", "op1", &manifest).unwrap();
        match steps {
            // The damaged copy is still installed, and still fails verification.
            0 | 1 => assert!(!found.unwrap().is_clean()),
            5 => {
                assert!(found.unwrap().is_clean() && is_installed(&store));
                assert!(fs::read_dir(store.layout().trash()).unwrap().next().is_none());
            }
            // No copy is installed, but every file still exists as a blob, so a retry downloads nothing.
            _ => {
                assert_eq!(found, None, "after {steps} steps");
                let mut again = store.stage("op1").unwrap();
                assert!(manifest.files().iter().all(|entry| again.reuse(entry).unwrap()));
                again.seal().unwrap().publish("app", "1.0.0").unwrap();
                assert!(is_installed(&store));
            }
        }
    }
}

#[test]
fn verify_against_uses_the_given_manifest_instead_of_the_local_one() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    sealed(&store, "op1").publish("app", "1.0.0").unwrap();
    // The files match the local descriptor, but not the cluster's manifest.
    let mut files = installed_files(&store);
    files[0].blake3 = crate::Digest::of(b"other");
    let theirs = crate::Manifest::new(files).unwrap();
    assert!(store.verify("app", "1.0.0").unwrap().is_clean());
    assert!(!store.verify_against("app", "1.0.0", "op1", &theirs).unwrap().unwrap().is_clean());
    assert_eq!(store.verify_against("app", "1.0.0", "op2", &theirs).unwrap(), None, "another op's copy");
    assert_eq!(store.verify_against("app", "2.0.0", "op1", &theirs).unwrap(), None);
}

#[test]
fn a_directory_that_a_user_creates_after_a_crash_is_not_treated_as_the_package() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let publish = Publish::new(sealed(&store, "op1"), "app", "1.0.0").unwrap().unwrap();
    publish.write_descriptor().unwrap();
    let theirs = store.layout().package("app", "1.0.0").unwrap();
    fs::create_dir_all(&theirs).unwrap();
    fs::write(theirs.join("precious"), "mine").unwrap();

    let report = store.sweep(|_| false).unwrap();
    assert_eq!(report.dropped, ["app:1.0.0"]);
    assert!(matches!(store.list().unwrap()[0].state, DiskState::Unregistered));
    assert!(!store.retire("app", "1.0.0", "op1").unwrap());
    assert!(matches!(sealed(&store, "op1").publish("app", "1.0.0"), Err(StoreError::Occupied(_))));
    assert_eq!(fs::read(theirs.join("precious")).unwrap(), b"mine");
}

#[test]
fn a_package_restored_from_a_backup_is_kept_only_if_its_content_matches() {
    for damage in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let store = open(dir.path());
        sealed(&store, "op1").publish("app", "1.0.0").unwrap();
        let package = store.layout().package("app", "1.0.0").unwrap();
        let aside = dir.path().join("aside");
        crate::disk::fsx::set_mode(&package, 0o755).unwrap();
        fs::rename(&package, &aside).unwrap();
        for (path, bytes) in FILES {
            fs::create_dir_all(package.join(path).parent().unwrap()).unwrap();
            fs::write(package.join(path), bytes).unwrap();
        }
        if damage {
            fs::write(package.join("d.jar"), b"tOp").unwrap();
        }
        store.sweep(|_| false).unwrap();
        assert_eq!(store.installed("app", "1.0.0").unwrap().is_some(), !damage);
    }
}

#[test]
fn the_sweep_keeps_running_operations_and_unknown_directories() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    drop(sealed(&store, "going"));
    drop(sealed(&store, "gone"));
    let stranger = store.layout().staging().join("stranger");
    fs::create_dir_all(&stranger).unwrap();
    fs::write(stranger.join("file"), "x").unwrap();
    let report = store.sweep(|op| op == "going").unwrap();
    assert_eq!(report.deleted, ["gone"]);
    assert_eq!(report.unknown, [stranger]);
    assert!(store.layout().staging().join("going/tree/d.jar").exists());
}
