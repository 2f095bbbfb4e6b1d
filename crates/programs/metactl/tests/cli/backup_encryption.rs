//! Tests encrypted backups in a local directory, also against the `age` program.
#![expect(deprecated, reason = "backups are encrypted to X25519 keys")]

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::Value;

use crate::{
    exit,
    test_cluster::{start_with_package, stop_all},
    user::User,
};

/// The public key of `testdata/backup-v2.key`.
pub(crate) const RECIPIENT: &str = "age1nlp2cqu3lku3hnuqg8ntxaef482lz07qum033wyezr5j9dfxc90qxz5nt0";

/// Returns the path of a file in the `testdata` of `backup`. `backup-v1` is a plain backup, and `backup-v2` is its encrypted copy.
pub(crate) fn testdata(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../backup/testdata").join(name)
}

/// Returns a user with the stored encrypted backup in `backup`, and its private key (an age *identity*) in `key`.
fn with_backup() -> User {
    let user = User::new();
    assert!(
        Command::new("cp")
            .arg("-r")
            .args([testdata("backup-v2"), user.path("backup")])
            .status()
            .unwrap()
            .success()
    );
    user.write("key", fs::read(testdata("backup-v2.key")).unwrap());
    user
}

/// Returns the age files of a backup, by their paths within it.
fn age_files(backup: &Path) -> Vec<String> {
    let names_in = |part: &'static str| {
        let names = fs::read_dir(backup.join(part)).unwrap().map(|entry| entry.unwrap().file_name());
        names.map(move |name| format!("{part}{}", name.display()))
    };
    ["", "manifests/", "files/"]
        .into_iter()
        .flat_map(names_in)
        .filter(|name| name.ends_with(".age"))
        .collect()
}

/// Runs a command that writes a backup, and returns the backup's path.
fn write_backup(user: &User, line: &str) -> PathBuf {
    let saved: Value = serde_json::from_str(&user.succeeds(&format!("{line} -o json"))).unwrap();
    user.path(saved["backup"].as_str().unwrap())
}

#[test]
fn a_stored_encrypted_backup_decrypts_to_its_original() {
    let user = with_backup();
    let plain = write_backup(&user, "backup copy backup plain --identity key");
    // The comparison excludes the index `backup.json` and its checksum file.
    let diff =
        Command::new("diff").args(["-r", "-x", "backup.json*"]).args([plain, testdata("backup-v1")]).status();
    assert!(diff.unwrap().success());
    user.expect("backup copy backup plain --identity key", exit::CONFLICT, "already exists");

    // The names of the files depend only on the content and the recipients.
    let again = write_backup(&user, &format!("backup copy plain again --recipient {RECIPIENT}"));
    assert!(age_files(&again).iter().all(|name| user.path("backup").join(name).exists()));
    // The column ENCRYPTED says "yes".
    user.expect("backup list again", exit::OK, "yes");
}

#[test]
fn a_restore_names_a_changed_truncated_or_swapped_file() {
    let user = with_backup();
    let names = age_files(&user.path("backup"));
    // The snapshot, the package list, one manifest and two package files.
    assert_eq!(names.len(), 5, "{names:?}");
    for (index, name) in names.iter().enumerate() {
        let other = &names[(index + 1) % names.len()];
        let [intact, swapped] = [name, other].map(|file| fs::read(user.path("backup").join(file)).unwrap());
        let mut changed = intact.clone();
        *changed.last_mut().unwrap() ^= 1;
        let without_last_byte = &intact[..intact.len() - 1];
        let cut_in_header = &intact[..30];
        for bytes in [&changed[..], without_last_byte, cut_in_header, &swapped] {
            user.write(&format!("backup/{name}"), bytes);
            user.expect(
                "backup restore backup --identity key --set data-dir=new --work-dir new",
                exit::FAILED,
                name,
            );
            assert!(!user.path("new").exists());
        }
        user.write(&format!("backup/{name}"), intact);
    }
}

#[test]
fn bad_keys_are_rejected_and_never_printed() {
    let user = with_backup();
    let key = fs::read_to_string(user.path("key")).unwrap().lines().last().unwrap().to_owned();
    user.write("empty", "# no key yet\n");
    user.write("public", RECIPIENT);
    let other = age::x25519::Identity::generate();
    user.write("other", age::secrecy::ExposeSecret::expose_secret(&other.to_string()));
    for (line, code, text) in [
        ("verify backup", exit::USAGE, "pass --identity"),
        ("verify backup --identity other", exit::FAILED, "no given identity can decrypt it"),
        ("verify backup --identity other --identity key", exit::OK, "is intact"),
        ("verify backup --identity public", exit::USAGE, "public:1: expected an X25519 private key"),
        (&format!("verify backup --identity {key}"), exit::USAGE, "not the private key itself"),
        ("copy backup out --identity key --recipients-file empty", exit::USAGE, "has no key"),
        (
            "copy backup out --identity key --recipients-file key",
            exit::USAGE,
            "expected an X25519 public key",
        ),
        (
            &format!("copy backup out --identity key --recipient {key}"),
            exit::USAGE,
            "expected an X25519 public key",
        ),
    ] {
        let printed = user.expect(&format!("backup {line}"), code, text);
        assert!(!printed.contains(&key), "{line}");
    }
    assert!(!user.path("out").exists());
}

#[test]
fn the_age_program_decrypts_every_file_for_each_recipient() {
    if testkit::lacks_program("age") {
        return;
    }
    let user = with_backup();
    let run = |program: &str, args: &[&str]| {
        let output = Command::new(program).args(args).current_dir(user.path("")).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        output.stdout
    };
    run("age-keygen", &["-o", "second"]);
    user.write("recipients", run("age-keygen", &["-y", "second"]));
    let line = format!(
        "backup copy backup both --identity key --recipients-file recipients --recipient {RECIPIENT}"
    );
    let backup = write_backup(&user, &line);
    user.expect("backup verify both --identity second", exit::OK, "is intact");
    for key in ["key", "second"] {
        let decrypt = |name: &String| run("age", &["-d", "-i", key, backup.join(name).to_str().unwrap()]);
        let contents: Vec<_> = age_files(&backup).iter().map(decrypt).collect();
        assert!(contents.contains(&fs::read(testdata("backup-v1/store.snap")).unwrap()));
        // This is the content of the package's `a.jar`.
        assert!(contents.contains(&b"one".to_vec()));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn encrypted_backups_share_the_intact_files_of_the_same_recipients() {
    let (cluster, nodes) = start_with_package().await;
    let directory = cluster.dir.path().join("backups");
    // Saves a backup, and returns the inode and the path of one package file. Backups share a file by a hard link.
    let save = async |recipient: &str| {
        let saved =
            cluster.json(&format!("backup save {} --recipient {recipient}", directory.display())).await;
        let backup = PathBuf::from(saved["backup"].as_str().unwrap());
        let file = age_files(&backup).into_iter().filter(|name| name.starts_with("files/")).min().unwrap();
        (backup.join(&file).metadata().unwrap().ino(), backup.join(file))
    };
    let (first_inode, file) = save(RECIPIENT).await;
    let (second_inode, _) = save(RECIPIENT).await;
    assert_eq!(second_inode, first_inode);
    let other_recipient = age::x25519::Identity::generate().to_public().to_string();
    let (_, other_recipients_file) = save(&other_recipient).await;
    assert_ne!(other_recipients_file.file_name(), file.file_name());
    // A damaged file is not shared with the next backup.
    crate::test_cluster::corrupt_file(&file);
    let (inode_after_damage, _) = save(RECIPIENT).await;
    assert_ne!(inode_after_damage, first_inode);
    cluster
        .ok(&format!(
            "backup verify {} --identity {}",
            directory.display(),
            testdata("backup-v2.key").display()
        ))
        .await;
    stop_all(cluster, nodes).await;
}
