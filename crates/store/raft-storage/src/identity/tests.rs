//! Tests the identity file, which names the cluster and the member of a data directory, and the directory's lock.

use std::sync::Arc;

use super::*;
use crate::disk::{MemDisk, MemDiskFaults, RealDisk};

const IDENTITY_V1: &[u8] = include_bytes!("../../testdata/identity-v1");

fn identity() -> Identity {
    Identity {
        cluster_id: 0xC1,
        member_id: 0x17,
        cluster_name: "orders".to_owned(),
        node_name: "r1".to_owned(),
    }
}

#[test]
fn a_stored_identity_loads_and_rejects_other_names() {
    let disk = MemDisk::new();
    let dir = Path::new("/data");
    let _lock = DirectoryLock::acquire(&disk, dir).unwrap();
    assert_eq!(Identity::load(&disk, dir).unwrap(), None);
    identity().store(&disk, dir).unwrap();
    let loaded = Identity::load(&disk.crash(1), dir).unwrap().unwrap();
    assert_eq!(loaded, identity());
    loaded.check(dir, "orders", "r1").unwrap();
    let other = loaded.check(dir, "payments", "r1").unwrap_err().to_string();
    assert!(other.contains("/data belongs to cluster \"orders\", not \"payments\""), "{other}");
    let other = loaded.check(dir, "orders", "r2").unwrap_err().to_string();
    assert!(other.contains("/data belongs to replica \"r1\", not \"r2\""), "{other}");
}

#[test]
fn the_identity_matches_its_version_1_golden_file() {
    let disk = MemDisk::new();
    disk.put(Path::new("/data/identity"), IDENTITY_V1.to_vec());
    assert_eq!(Identity::load(&disk, Path::new("/data")).unwrap(), Some(identity()));
    identity().store(&disk, Path::new("/data")).unwrap();
    assert_eq!(disk.contents(Path::new("/data/identity")).unwrap(), IDENTITY_V1);
}

/// `mark_level` stores the cluster's feature level as the file's format version, which prevents a downgrade below it.
#[test]
fn a_directory_marked_with_a_feature_level_is_rejected_only_by_older_binaries() {
    let disk = MemDisk::new();
    let dir = Path::new("/data");
    let file = || disk.contents(Path::new("/data/identity")).unwrap();
    disk.create_dir_all(dir).unwrap();
    identity().store(&disk, dir).unwrap();
    identity().mark_level(&disk, dir, 1).unwrap();
    assert_eq!(file(), IDENTITY_V1, "feature level 1 needs no mark");

    identity().mark_level(&disk, dir, 2).unwrap();
    assert_eq!(Identity::load(&disk, dir).unwrap(), Some(identity()));
    // Decode the file as a binary of feature level 1 would.
    let error = codec::decode::<Identity>(1, &file()).unwrap_err().to_string();
    assert_eq!(error, "unsupported format version 2 (this binary reads version 1): use a newer binary");
    identity().mark_level(&disk, dir, 1).unwrap();
    identity().store(&disk, dir).unwrap();
    assert!(codec::decode::<Identity>(2, &file()).is_ok(), "the marked level never decreases");

    identity().mark_level(&disk, dir, FEATURE_LEVEL + 1).unwrap();
    let error = Identity::load(&disk, dir).unwrap_err();
    assert!(matches!(error, IdentityError::Newer { .. }), "{error}");
    let numbers = format!("version {} (this binary reads version {FEATURE_LEVEL})", FEATURE_LEVEL + 1);
    assert!(error.to_string().contains(&numbers), "{error}");
}

#[test]
fn damage_is_an_error_and_not_a_fresh_directory() {
    let disk = MemDisk::new();
    for bit in 0..IDENTITY_V1.len() * 8 {
        let mut bad = IDENTITY_V1.to_vec();
        bad[bit / 8] ^= 1 << (bit % 8);
        disk.put(Path::new("/data/identity"), bad);
        match Identity::load(&disk, Path::new("/data")) {
            Err(IdentityError::Damaged { .. } | IdentityError::Newer { .. }) => {}
            // Byte 1 is the version. It only says which binaries may read the file, so a flip there may go unnoticed.
            Ok(loaded) => assert!(bit / 8 == 1 && loaded == Some(identity()), "bit {bit}: {loaded:?}"),
            Err(other) => panic!("bit {bit}: {other}"),
        }
    }
    disk.put(Path::new("/data/identity"), Vec::new());
    assert!(matches!(Identity::load(&disk, Path::new("/data")), Err(IdentityError::Damaged { .. })));
}

#[test]
fn a_power_cut_leaves_the_identity_complete_or_absent() {
    for power_off_at in 0.. {
        let disk =
            MemDisk::with_faults(MemDiskFaults { power_off_at: Some(power_off_at), ..Default::default() });
        disk.create_dir_all(Path::new("/data")).unwrap();
        let stored = identity().store(&disk, Path::new("/data"));
        for seed in 0..16 {
            let crashed = disk.crash(seed);
            let loaded = Identity::load(&crashed, Path::new("/data")).unwrap();
            assert!(
                loaded == Some(identity()) || loaded.is_none() && stored.is_err(),
                "{power_off_at}, {seed}"
            );
            identity().store(&crashed, Path::new("/data")).unwrap();
        }
        if stored.is_ok() {
            return;
        }
    }
}

#[test]
fn the_directory_lock_is_exclusive_until_it_is_dropped() {
    let home = tempfile::tempdir().unwrap();
    let disks: [(Arc<dyn Disk>, PathBuf); 2] =
        [(Arc::new(MemDisk::new()), PathBuf::from("/data")), (Arc::new(RealDisk), home.path().join("a/b"))];
    for (disk, dir) in disks {
        let lock = DirectoryLock::acquire(&*disk, &dir).unwrap();
        let error = DirectoryLock::acquire(&*disk, &dir).err().unwrap();
        assert!(matches!(error, IdentityError::Locked(_)));
        assert!(error.to_string().contains("is in use by another process"));
        drop(lock);
        DirectoryLock::acquire(&*disk, &dir).unwrap();
    }
}
