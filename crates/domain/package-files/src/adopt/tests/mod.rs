//! Tests `icp register`, which *adopts* a user's directory as a package in place: it writes a descriptor (the package's
//! metadata file) and makes the files read-only. The package is *tentative* until it is confirmed. Until then a
//! rollback *releases* the files, with their original modes, and must never delete them.
//!
//! The crash tests cover each row of the table in the `adopt` module. They stop after a step, reopen the store, and run
//! its startup recovery (`sweep`).

mod inspect;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use crate::adopt::inspect::{InspectError, Inspection};
use crate::adopt::{Adopt, Disposal, Release};
use crate::disk::descriptor::Descriptor;
use crate::store::{DiskState, PackageStore, StoreOptions};
use crate::{Digest, StoreError};

type Step<'a> = &'a dyn Fn() -> Result<(), StoreError>;

pub(crate) fn open(dir: &Path) -> PackageStore {
    PackageStore::open(dir, StoreOptions { min_free_bytes: 0 }).unwrap()
}

/// Creates a user's directory tree with various permission modes at the package's path, and returns its root.
pub(crate) fn put_files(store: &PackageStore) -> PathBuf {
    let root = store.layout().package("app", "1.0.0").unwrap();
    fs::create_dir_all(root.join("a/b")).unwrap();
    for (path, bytes, mode) in [
        ("a/b/c.jar", "nested", 0o664),
        ("d.jar", "top", 0o600),
        ("run.sh", "#!", 0o755),
        ("fixed", "", 0o444),
    ] {
        fs::write(root.join(path), bytes).unwrap();
        set_mode(&root.join(path), mode);
    }
    set_mode(&root.join("a"), 0o775);
    set_mode(&root, 0o700);
    root
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

/// The inode, mode, modification time and content of each path in a tree.
pub(crate) type TreeState = BTreeMap<PathBuf, (u64, u32, (i64, i64), Vec<u8>)>;

pub(crate) fn tree_state(at: &Path) -> TreeState {
    let metadata = at.symlink_metadata().unwrap();
    let mut found = TreeState::new();
    let mut bytes = Vec::new();
    if metadata.is_dir() {
        for entry in fs::read_dir(at).unwrap() {
            found.extend(tree_state(&entry.unwrap().path()));
        }
    } else if metadata.is_file() {
        bytes = fs::read(at).unwrap();
    }
    let times = (metadata.mtime(), metadata.mtime_nsec());
    found.insert(at.into(), (metadata.ino(), metadata.mode(), times, bytes));
    found
}

fn is_read_only(root: &Path) -> bool {
    tree_state(root).values().all(|(_, mode, _, _)| mode & 0o222 == 0)
}

fn is_tentative(store: &PackageStore) -> bool {
    matches!(&store.list().unwrap()[0].state, DiskState::Published { op, tentative: true, .. } if op == "op1")
}

fn no_descriptor(store: &PackageStore) -> bool {
    fs::read_dir(store.layout().descriptors()).unwrap().next().is_none()
}

pub(crate) fn inspect(store: &PackageStore) -> Result<Inspection, InspectError> {
    store.inspect("app", "1.0.0", "op1")
}

fn adopted(dir: &Path) -> (PackageStore, PathBuf) {
    let store = open(dir);
    let root = put_files(&store);
    store.adopt("app", "1.0.0", "op1", &inspect(&store).unwrap()).unwrap();
    (store, root)
}

#[test]
fn an_adoption_that_crashes_at_any_step_can_be_rolled_back_or_completed() {
    for steps in 0..=4 {
        for rolls_back in [true, false] {
            let dir = tempfile::tempdir().unwrap();
            let store = open(dir.path());
            let root = put_files(&store);
            let before = tree_state(&root);
            let found = inspect(&store).unwrap();
            let adopt = Adopt::new(&store, "app", "1.0.0", "op1", &found).unwrap().unwrap();
            let all: [Step<'_>; 4] = [
                &|| adopt.write_descriptor(),
                &|| adopt.protect_files(),
                &|| adopt.protect_directories(),
                &|| adopt.sync(),
            ];
            all.iter().take(steps).for_each(|step| step().unwrap());

            let store = open(dir.path());
            let interrupted = tree_state(&root);
            store.sweep(|_| false).unwrap();
            assert_eq!(tree_state(&root), interrupted, "the sweep changed the tree after {steps} steps");
            assert!(steps == 0 || is_tentative(&store));
            if rolls_back {
                let given_up = store.give_up("app", "1.0.0", "op1").unwrap();
                assert_eq!(given_up, if steps == 0 { Disposal::Absent } else { Disposal::Released });
                assert!(no_descriptor(&store), "after {steps}");
                assert_eq!(tree_state(&root), before, "after {steps}");
                continue;
            }
            // The registration continues: it inspects and adopts again. A later release must still restore the modes
            // that the first inspection recorded.
            store.adopt("app", "1.0.0", "op1", &inspect(&store).unwrap()).unwrap();
            assert!(is_read_only(&root) && is_tentative(&store));
            assert!(store.release("app", "1.0.0", "op1").unwrap());
            assert_eq!(tree_state(&root), before, "after {steps}");
        }
    }
}

#[test]
fn a_release_that_crashes_at_any_step_can_be_completed() {
    for steps in 0..=2 {
        let dir = tempfile::tempdir().unwrap();
        let store = open(dir.path());
        let root = put_files(&store);
        let before = tree_state(&root);
        store.adopt("app", "1.0.0", "op1", &inspect(&store).unwrap()).unwrap();
        let descriptor = Descriptor::read(store.layout(), "app", "1.0.0").unwrap().unwrap();
        let release = Release::new(&store, descriptor);
        let all: [Step<'_>; 2] = [&|| release.restore_modes(), &|| release.delete_descriptor()];
        all.iter().take(steps).for_each(|step| step().unwrap());

        let store = open(dir.path());
        store.sweep(|_| false).unwrap();
        assert_eq!(store.release("app", "1.0.0", "op1").unwrap(), steps < 2);
        assert!(no_descriptor(&store));
        assert_eq!(tree_state(&root), before, "after {steps}");
    }
}

#[test]
fn only_a_confirmed_package_can_be_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let (store, root) = adopted(dir.path());
    let before = tree_state(&root);
    let rejected = store.retire("app", "1.0.0", "op1");
    assert!(matches!(rejected, Err(StoreError::Tentative { .. })), "{rejected:?}");
    assert_eq!(tree_state(&root), before);
    assert!(!store.confirm("app", "1.0.0", "op2").unwrap(), "another operation cannot confirm the package");
    assert!(store.retire("app", "1.0.0", "op1").is_err());

    assert!(store.confirm("app", "1.0.0", "op1").unwrap());
    assert!(!store.confirm("app", "1.0.0", "op1").unwrap());
    let store = open(dir.path());
    store.sweep(|_| false).unwrap();
    assert!(!is_tentative(&store) && store.verify("app", "1.0.0").unwrap().is_clean());
    assert!(!store.release("app", "1.0.0", "op1").unwrap(), "a confirmed package is not released");
    assert_eq!(store.give_up("app", "1.0.0", "op1").unwrap(), Disposal::Retired);
    store.empty_trash("op1").unwrap();
    assert!(!root.exists() && no_descriptor(&store));
}

/// A binary that predates `icp register` would treat the user's directory as its own and delete it. So a tentative
/// descriptor has format version 2, which that binary rejects.
#[test]
fn an_older_binary_cannot_read_a_tentative_descriptor() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = adopted(dir.path());
    let version = || {
        let json = fs::read(store.layout().descriptor("app", "1.0.0").unwrap()).unwrap();
        serde_json::from_slice::<serde_json::Value>(&json).unwrap()["v"].clone()
    };
    assert_eq!(version(), 2);
    store.confirm("app", "1.0.0", "op1").unwrap();
    assert_eq!(version(), 1);
}

#[test]
fn an_adopted_package_is_used_in_place_and_shares_no_inode() {
    let dir = tempfile::tempdir().unwrap();
    let (store, root) = adopted(dir.path());
    assert!(is_read_only(&root));
    let path = store.class_path("app", "1.0.0", "op1").unwrap();
    assert_eq!(path[0], root.join("a/b/c.jar"));
    let digest = Digest::of(b"nested");
    assert_eq!(store.blob(&digest), Some(root.join("a/b/c.jar")), "the file is served to other nodes");
    assert_eq!(open(dir.path()).blob(&digest), Some(root.join("a/b/c.jar")), "also after a restart");

    // Another package with the same file gets a copy, not a hard link, because the user may modify the file after a
    // release.
    let entry = crate::FileEntry { path: "x.jar".into(), size: 6, blake3: digest };
    let mut staging = store.stage("op9").unwrap();
    assert!(staging.reuse(&entry).unwrap());
    staging.seal().unwrap().publish("other", "1").unwrap();
    let theirs = store.layout().package("other", "1").unwrap().join("x.jar");
    assert_ne!(fs::metadata(theirs).unwrap().ino(), fs::metadata(root.join("a/b/c.jar")).unwrap().ino());
    assert_eq!(fs::metadata(root.join("a/b/c.jar")).unwrap().nlink(), 1);
    assert!(store.release("app", "1.0.0", "op1").unwrap());
    assert_ne!(store.blob(&digest), Some(root.join("a/b/c.jar")));
}

#[test]
fn a_file_that_changes_during_or_after_the_inspection_is_rejected_with_its_path() {
    type Change = fn(&Path);
    let changes: [(&str, Change); 6] = [
        ("d.jar", |root| fs::write(root.join("d.jar"), "tOp").unwrap()),
        ("a/b/c.jar", |root| fs::write(root.join("a/b/c.jar"), "longer than before").unwrap()),
        ("a/new", |root| fs::write(root.join("a/new"), "new").unwrap()),
        ("run.sh", |root| fs::remove_file(root.join("run.sh")).unwrap()),
        ("d.jar", |root| {
            // Reset the mtime. The inode's ctime still reveals the change.
            let file = fs::File::options().write(true).open(root.join("d.jar")).unwrap();
            let was = file.metadata().unwrap().modified().unwrap();
            std::io::Write::write_all(&mut &file, b"tOp").unwrap();
            file.set_modified(was).unwrap();
        }),
        ("fixed", |root| {
            fs::rename(root.join("fixed"), root.join("aside")).unwrap();
            fs::write(root.join("fixed"), "").unwrap();
            fs::remove_file(root.join("aside")).unwrap();
        }),
    ];
    for (changed_path, change) in changes {
        // Make the change during the inspection, after the first file is hashed.
        let dir = tempfile::tempdir().unwrap();
        let store = open(dir.path());
        let root = put_files(&store);
        let mut once = Some(change);
        let hook = |_: &str| {
            if let Some(change) = once.take() {
                change(&root);
            }
        };
        let found = store.inspect_with("app", "1.0.0", "op1", hook);
        let Err(InspectError::Changed { path }) = found else { panic!("{changed_path}: {found:?}") };
        assert_eq!(path, changed_path);
        assert!(no_descriptor(&store));

        // Make the change between the inspection and the adoption.
        let dir = tempfile::tempdir().unwrap();
        let store = open(dir.path());
        let root = put_files(&store);
        let found = inspect(&store).unwrap();
        change(&root);
        let changed = tree_state(&root);
        let rejected = store.adopt("app", "1.0.0", "op1", &found);
        let Err(InspectError::Changed { path }) = rejected else { panic!("{changed_path}: {rejected:?}") };
        assert_eq!(path, changed_path);
        assert_eq!(tree_state(&root), changed, "the failed adoption changed the tree");
        assert!(no_descriptor(&store));
    }
}

/// A writer may change the tree while the adoption removes the write permissions. The final comparison detects that,
/// and the original modes are restored.
#[test]
fn a_change_during_the_adoption_rolls_it_back() {
    type LateWrite = fn(&Path, &mut fs::File);
    let late_writes: [(&str, LateWrite); 2] = [
        ("d.jar", |_, open| std::io::Write::write_all(open, b"!").unwrap()),
        ("a/new", |root, _| fs::write(root.join("a/new"), "new").unwrap()),
    ];
    for (changed_path, late_write) in late_writes {
        let dir = tempfile::tempdir().unwrap();
        let store = open(dir.path());
        let root = put_files(&store);
        let modes = || {
            let all = tree_state(&root).into_iter().map(|(path, (inode, mode, ..))| (path, (inode, mode)));
            all.filter(|(path, _)| !path.ends_with("new")).collect::<BTreeMap<_, _>>()
        };
        let before = modes();
        let found = inspect(&store).unwrap();
        let mut writer = fs::File::options().append(true).open(root.join("d.jar")).unwrap();
        let halfway = || {
            assert_ne!(modes(), before, "the files are read-only by now");
            late_write(&root, &mut writer);
        };
        let rejected = store.adopt_in_place("app", "1.0.0", "op1", &found, halfway);
        assert!(
            matches!(&rejected, Err(InspectError::Changed { path }) if path == changed_path),
            "{rejected:?}"
        );
        assert_eq!(modes(), before);
        assert!(no_descriptor(&store));
    }
}

#[test]
fn the_sweep_disowns_a_tentative_directory_that_the_user_has_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let (store, root) = adopted(dir.path());
    let aside = dir.path().join("aside");
    set_mode(&root, 0o755);
    fs::rename(&root, &aside).unwrap();
    fs::create_dir_all(&root).unwrap();
    fs::write(root.join("precious"), "mine").unwrap();
    let before = tree_state(&root);
    let report = open(dir.path()).sweep(|_| false).unwrap();
    assert_eq!(report.dropped, ["app:1.0.0"]);
    assert_eq!(tree_state(&root), before);
    assert!(no_descriptor(&store));
    assert_eq!(store.give_up("app", "1.0.0", "op1").unwrap(), Disposal::Absent);
    assert!(aside.join("d.jar").exists());
}

#[test]
fn a_release_keeps_a_mode_set_by_the_user_and_an_existing_package_cannot_be_registered() {
    let dir = tempfile::tempdir().unwrap();
    let (store, root) = adopted(dir.path());
    set_mode(&root.join("d.jar"), 0o640);
    store.release("app", "1.0.0", "op1").unwrap();
    assert_eq!(fs::metadata(root.join("d.jar")).unwrap().mode() & 0o777, 0o640);

    store.adopt("app", "1.0.0", "op1", &inspect(&store).unwrap()).unwrap();
    assert_eq!(store.inspect("app", "1.0.0", "op2").unwrap_err().state(), "OTHER_OP");
    store.confirm("app", "1.0.0", "op1").unwrap();
    assert_eq!(
        inspect(&store).unwrap_err().state(),
        "OTHER_OP",
        "a confirmed package cannot be inspected again"
    );
}
