//! Tests `--wal-dir`: wherever the Raft log is stored, a member starts only with its own, up-to-date log.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use etcd_api::pb::etcdserverpb::SnapshotRequest;
use etcd_api::pb::etcdserverpb::maintenance_client::MaintenanceClient;
use tempfile::TempDir;

use crate::etcd::cluster::{block_on, put};
use crate::etcd::member::{FREE_PORT_FLAGS, Member};
use crate::etcd::rejected_flags::start_error;
use crate::support::{EXIT_FAILURE, get, run};

/// The WAL directory name that leaves `--wal-dir` unset.
const NO_WAL_DIR: &str = "";

/// A temporary directory that holds data directories and WAL directories. The methods take the name of the data
/// directory first, and the name of the WAL directory second.
struct Host(TempDir);

impl Host {
    fn new() -> Self {
        Self(TempDir::new().unwrap())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn flags(&self, data: &str, wal: &str) -> [String; 2] {
        let wal = if wal == NO_WAL_DIR { PathBuf::new() } else { self.path(wal) };
        [format!("--data-dir={}", self.path(data).display()), format!("--wal-dir={}", wal.display())]
    }

    fn start(&self, data: &str, wal: &str, more: &[&str]) -> (Member, String) {
        let [data, wal] = self.flags(data, wal);
        let mut member = Member::start(&[FREE_PORT_FLAGS, &[&data, &wal], more].concat());
        let client = member.ready();
        (member, client)
    }

    /// Starts a new member and writes the key `kept`.
    fn create(&self, data: &str, wal: &str) -> (Member, String) {
        let (member, client) = self.start(data, wal, &[]);
        put("kept", client.parse().unwrap());
        (member, client)
    }

    /// Asserts that a member starts on these directories and has the key `kept`.
    fn assert_has_key(&self, data: &str, wal: &str) {
        self.assert_has_key_with_flags(data, wal, &[]);
    }

    fn assert_has_key_with_flags(&self, data: &str, wal: &str, more: &[&str]) {
        let (_member, client) = self.start(data, wal, more);
        assert!(get(&client, "/kv/kept").body.contains("value of kept"));
    }

    /// Asserts that a start fails with `cause`. Tries twice, because a failed start must not leave files behind that
    /// let the next one succeed.
    fn assert_fails(&self, data: &str, wal: &str, cause: &str) {
        let [data, wal] = self.flags(data, wal);
        for _ in 0..2 {
            let error = start_error(&[FREE_PORT_FLAGS, &[&data, &wal]].concat(), EXIT_FAILURE);
            assert!(error.contains(cause), "{data} {wal}: {error}");
        }
    }

    fn rename(&self, from: &str, to: &str) {
        fs::rename(self.path(from), self.path(to)).unwrap();
    }
}

#[test]
fn a_member_does_not_start_without_its_own_log() {
    let host = Host::new();
    let running = host.create("data", "wal");
    // A second member cannot share a running member's WAL directory.
    host.assert_fails("second", "wal", "it is in use");
    let other = host.create("other", "other-wal");
    // Kill both members.
    drop(running);
    drop(other);
    assert!(
        host.path("data/log").is_file(),
        "a placeholder file must keep older releases from creating an empty log"
    );

    host.assert_fails("data", NO_WAL_DIR, "wal-dir is not set");
    host.assert_fails("data", "absent", "does not contain the Raft log");
    fs::create_dir(host.path("empty")).unwrap();
    host.assert_fails("data", "empty", "does not contain the Raft log");
    assert!(!host.path("absent").exists() && host.path("empty").read_dir().unwrap().next().is_none());
    host.assert_fails("data", "other-wal", "belongs to another data directory");
    host.assert_fails("data", "other", "is a replica's data directory");
    host.assert_fails("data", "data", "the data directory uses this path");
    // `wiped` does not exist: the log is there, but its data directory is lost.
    host.assert_fails("wiped", "wal", "is empty. Mount or correct data-dir");
    // etcd names its first WAL file like this.
    fs::write(host.path("empty/0000000000000000-0000000000000000.wal"), "").unwrap();
    host.assert_fails("new", "empty", "contains etcd's WAL");
    // Move the log away. `--wal-dir` must name the parent of a directory `log`, and not the directory with the log
    // files.
    host.rename("wal/log", "aside");
    host.assert_fails("data", "wal", "does not contain the Raft log");
    host.assert_fails("data", "aside", "belong in its subdirectory log");
    host.rename("aside", "wal/log");
    // With its log back in place, the member starts with its data, also with `--force-new-cluster`.
    host.assert_has_key_with_flags("data", "wal", &["--force-new-cluster"]);
}

#[test]
fn a_log_can_be_moved_to_a_wal_dir_then_to_another_and_back() {
    let host = Host::new();
    drop(host.create("data", NO_WAL_DIR));
    // Move the log from the data directory to a WAL directory.
    host.assert_fails("data", "wal", "the Raft log is in the data directory");
    fs::create_dir(host.path("wal")).unwrap();
    host.rename("data/log", "wal/log");
    host.assert_fails("data", NO_WAL_DIR, "its Raft log is missing");
    host.assert_has_key("data", "wal");

    // Copy it to a second WAL directory. Once the copy has been used, the original is outdated.
    let copy =
        Command::new("cp").args(["-a", "--sparse=always", "wal", "copy"]).current_dir(&host.0).status();
    assert!(copy.unwrap().success());
    host.assert_has_key("data", "copy");
    host.assert_fails("data", "wal", "an outdated copy");

    // Move it back to the data directory, where a placeholder file has taken its name.
    fs::remove_file(host.path("data/log")).unwrap();
    host.rename("copy/log", "data/log");
    host.assert_has_key("data", NO_WAL_DIR);
}

fn save_snapshot(client: &str, file: &Path) {
    let bytes = block_on(async {
        let mut maintenance = MaintenanceClient::connect(format!("http://{client}")).await.unwrap();
        let mut stream = maintenance.snapshot(SnapshotRequest {}).await.unwrap().into_inner();
        let mut bytes = Vec::new();
        while let Some(chunk) = stream.message().await.unwrap() {
            bytes.extend_from_slice(&chunk.blob);
        }
        bytes
    });
    fs::write(file, bytes).unwrap();
}

#[test]
fn a_restore_puts_the_log_into_an_unused_wal_dir() {
    let host = Host::new();
    // etcd stores its own WAL at this path. Our log there must not be mistaken for etcd's data.
    let (member, client) = host.create("data", "data/member/wal");
    let file = host.path("snapshot");
    save_snapshot(&client, &file);
    drop(member);
    let restore = |wal| {
        let [data, wal] = host.flags("restored", wal);
        // Without its dashes, each flag is a config setting.
        let [data, wal] = [&data, &wal].map(|flag| flag.trim_start_matches("--"));
        run(&["restore", file.to_str().unwrap(), "--set", data, "--set", wal])
    };
    let error = String::from_utf8(restore("data/member/wal").stderr).unwrap();
    assert!(error.contains("it contains a Raft log") && !host.path("restored").exists(), "{error}");
    let restored = restore("wal");
    assert!(restored.status.success(), "{restored:?}");
    host.assert_fails("restored", NO_WAL_DIR, "wal-dir is not set");
    host.assert_has_key("restored", "wal");
    host.assert_has_key("data", "data/member/wal");
}
