//! Tests `metactl backup verify` and `restore` on a stored backup of format version 1, intact and damaged.

use std::{
    fs,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::{Value, json};

use crate::{exit, user::User};

/// Copies the stored backup to `backup` in a user's directory. Its package `lib:1.0` has `a.jar`, an executable
/// `bin/run` and an empty directory `logs`. The content of `a.jar` is "one".
fn with_backup() -> (User, PathBuf) {
    let user = User::new();
    let (stored, backup) =
        (Path::new(env!("CARGO_MANIFEST_DIR")).join("../backup/testdata/backup-v1"), user.path("backup"));
    assert!(Command::new("cp").arg("-r").args([&stored, &backup]).status().unwrap().success());
    (user, backup)
}

/// Returns the path within a backup of the package file that has this content.
fn file_of(content: &str) -> String {
    format!("files/{}", blake3::hash(content.as_bytes()))
}

/// Changes the index `backup.json`, and gives it a valid checksum.
fn edit_index(backup: &Path, edit: impl FnOnce(&mut Value)) {
    let mut index = serde_json::from_slice(&fs::read(backup.join("backup.json")).unwrap()).unwrap();
    edit(&mut index);
    let text = index.to_string();
    fs::write(backup.join("backup.json.b3"), format!("{}  backup.json\n", blake3::hash(text.as_bytes())))
        .unwrap();
    fs::write(backup.join("backup.json"), text).unwrap();
}

/// Asserts that `verify` and `restore` each fail with one line that contains all `texts`, and write nothing.
fn assert_rejected(user: &User, texts: &[&str]) {
    let home = user.path("").display().to_string();
    let restore = format!("restore {home}backup --set data-dir={home}new/replica --work-dir {home}new/work");
    for command in [format!("verify {home}backup"), restore] {
        let result = user.run(&format!("backup {command}"));
        let has_texts = texts.iter().all(|text| result.stderr.contains(text));
        assert!(
            result.code == exit::FAILED && result.stderr.lines().count() == 1 && has_texts,
            "{texts:?}: {result:?}"
        );
        assert!(!user.path("new").exists());
    }
}

#[test]
fn a_stored_backup_is_restored_with_its_file_modes() {
    let (user, backup) = with_backup();
    let (work, data) = (user.path("new/work"), user.path("new/replica"));
    let restore_packages = format!("backup restore {} --work-dir {}", backup.display(), work.display());
    let restore_all = format!(
        "{restore_packages} --set data-dir={} --set cluster.initial=r1=127.0.0.1:2380",
        data.display()
    );
    let result = user.run(&restore_all);
    // A restore adds a billion to the revision, so the new revision starts with these digits.
    assert!(result.code == 0 && result.stdout.contains("begins at revision 10000000"), "{result:?}");
    assert!(result.stderr.trim_end().ends_with("metactl cluster unfreeze"), "{result:?}");
    assert_eq!([&work, &data].map(|dir| dir.metadata().unwrap().permissions().mode() & 0o777), [0o700; 2]);
    let package = work.join("icp/lib/1.0");
    let mode = |path| package.join(path).metadata().unwrap().permissions().mode() & 0o777;
    assert_eq!(["a.jar", "bin/run", "logs"].map(mode), [0o444, 0o555, 0o555]);
    user.expect(&restore_all, exit::FAILED, "not empty");

    // Restoring only the packages again replaces a damaged copy, and also a copy that has another operation id.
    // That id names the operation that published the package, and a node accepts a copy only under the id in the store.
    crate::test_cluster::corrupt_file(&package.join("a.jar"));
    assert_eq!(user.run(&restore_packages).code, 0);
    assert_eq!(fs::read(package.join("a.jar")).unwrap(), b"one");
    edit_index(&backup, |index| index["packages"][0]["op"] = json!("another"));
    assert_eq!(user.run(&restore_packages).code, 0);
    assert!(fs::read_to_string(work.join("icp-store/descriptors/lib@1.0.json")).unwrap().contains("another"));
    // Package files are read-only, so make them writable before the cleanup.
    assert!(Command::new("chmod").args(["-R", "u+w"]).arg(work).status().unwrap().success());
}

#[test]
fn a_work_dir_that_belongs_to_no_node_causes_an_error_or_a_warning() {
    let (user, _) = with_backup();
    let node_dir = user.path("data/jobmaster-1/work");
    let dispatcher_dir = user.path("data/dispatcher-1/work");
    user.write("etc/replica.toml", "data-dir = 'data/replica'\ncluster.initial = ['r1=127.0.0.1:2380']\n");
    // The restore also reads the configs beside the replica's. With `single.enable = true`, the dispatcher runs no jobs.
    user.write(
        "etc/dispatcher.toml",
        format!("work-dir = {dispatcher_dir:?}\njobmanager.jobmaster.single.enable = true\n"),
    );
    let restore = "backup restore backup --config etc/replica.toml --work-dir";
    user.expect(
        &format!("{restore} data/dispatcher-1/work"),
        exit::USAGE,
        "etc/dispatcher.toml runs no jobs",
    );
    user.write("etc/jobmaster.toml", format!("work-dir = {node_dir:?}\n"));
    for dir in ["data/dispatcher-1/work", "data/jobmaster-1"] {
        user.expect(
            &format!("{restore} {dir}"),
            exit::USAGE,
            &format!("etc/jobmaster.toml sets {}", node_dir.display()),
        );
    }
    assert!(!user.path("data").exists());

    // The node's directory is accepted through a symbolic link, and any other directory with `--force`.
    fs::create_dir(user.path("data")).unwrap();
    symlink("data", user.path("link")).unwrap();
    let result = user.run(&format!("{restore} link/jobmaster-1/work/"));
    assert!(
        result.code == 0 && !result.stderr.contains("warning") && node_dir.join("icp/lib/1.0").exists(),
        "{result:?}"
    );
    user.expect(
        &format!("{restore} data/forced --force --set data-dir=data/second"),
        exit::OK,
        "restored 1 packages",
    );
    // Without a config file, the directory cannot be checked, so the command only warns.
    let unconfirmed =
        "backup restore backup --set data-dir=data/third --set cluster.initial=r1=127.0.0.1:2380";
    user.expect(
        &format!("{unconfirmed} --work-dir data/new"),
        exit::OK,
        "warning: no node has used data/new",
    );
    assert!(Command::new("chmod").args(["-R", "u+w"]).arg(user.path("data")).status().unwrap().success());
}

#[test]
fn the_error_names_a_changed_truncated_missing_or_symlinked_file() {
    let (user, backup) = with_backup();
    let manifest = fs::read_dir(backup.join("manifests")).unwrap().next().unwrap().unwrap().file_name();
    let manifest = format!("manifests/{}", manifest.display());
    for name in ["backup.json", "backup.json.b3", "store.snap", &manifest, &file_of("one")] {
        let (path, outside) = (backup.join(name), user.path("outside"));
        let intact = fs::read(&path).unwrap();
        let mut changed = intact.clone();
        changed[intact.len() / 2] ^= 1;
        for bytes in [&changed[..], &intact[..intact.len() / 2]] {
            fs::write(&path, bytes).unwrap();
            assert_rejected(&user, &[name]);
        }
        fs::remove_file(&path).unwrap();
        assert_rejected(&user, &[name]);
        fs::write(&outside, intact).unwrap();
        symlink(&outside, &path).unwrap();
        assert_rejected(&user, &[name, "not a regular file"]);
        fs::rename(&outside, &path).unwrap();
    }
    fs::write(backup.join(file_of("one")), "o").unwrap();
    assert_rejected(&user, &["truncated: it has 1 of 3 bytes", "a.jar of package lib:1.0"]);
}

#[test]
fn an_invalid_index_and_path_traversal_are_rejected() {
    for (field, value, cause) in [
        ("/format", json!("other"), "not a Metastore backup"),
        ("/version", json!(3), "format version 3 is not supported"),
        // The index then disagrees with the revision in the snapshot.
        ("/store/revision", json!(1), "belongs to another backup"),
        ("/packages/0/name", json!(".."), "invalid package"),
        ("/packages/0/version", json!("/tmp"), "invalid package"),
        ("/packages/0/op", json!("../x"), "invalid package"),
        ("/packages/0/manifest", json!("../store.snap"), "not a BLAKE3 digest"),
    ] {
        let (user, backup) = with_backup();
        edit_index(&backup, |index| *index.pointer_mut(field).unwrap() = value);
        assert_rejected(&user, &[cause]);
    }
    let (user, backup) = with_backup();
    let manifest = fs::read_dir(backup.join("manifests")).unwrap().next().unwrap().unwrap().path();
    fs::write(&manifest, fs::read_to_string(&manifest).unwrap().replace("a.jar", "../a.jar")).unwrap();
    assert_rejected(&user, &["damaged manifest of lib:1.0", "../a.jar"]);
    user.expect(
        &format!("backup verify {}/store.snap", backup.display()),
        exit::FAILED,
        "use metactl snapshot",
    );
    user.expect(&format!("backup restore {}", backup.display()), exit::USAGE, "--work-dir");
}
