//! Tests `metactl snapshot save`, `status` and `restore`, with snapshots in the native format and in etcd's.

use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use replica::{Replica, ReplicaOptions, SnapshotFormat};
use server_runtime::Shutdown;

use crate::{exit, lone, test_cluster::CommandResult};

fn metactl(args: &[&str]) -> CommandResult {
    Command::new(env!("CARGO_BIN_EXE_metactl")).args(args).output().unwrap().into()
}

/// A frozen cluster runs no job until `metactl cluster unfreeze`, because jobs may have ended since the snapshot.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_snapshot_starts_a_frozen_cluster_with_the_same_keys() {
    let (dir, replica) = lone::replica().await;
    let endpoint = replica.client_addr().to_string();
    let file = dir.path().join("backup.snap");
    let file = file.to_str().unwrap().to_owned();
    let restored = dir.path().join("restored");
    let data_dir = format!("data-dir={}", restored.display());
    let initial = "cluster.initial=r1=127.0.0.1:2380";

    let commands = tokio::task::spawn_blocking(move || {
        assert_eq!(metactl(&["--endpoints", &endpoint, "put", "k", "v"]).code, 0);
        // A run's record makes the restore freeze the cluster.
        assert_eq!(metactl(&["--endpoints", &endpoint, "put", "/run/t1", "{}"]).code, 0);
        let CommandResult { code, stdout: saved, stderr } =
            metactl(&["--endpoints", &endpoint, "snapshot", "save", &file]);
        assert!(code == 0 && saved.starts_with("FILE") && saved.contains("metastore"), "{saved}{stderr}");
        assert_eq!(metactl(&["snapshot", "status", &file]).stdout, saved);
        let CommandResult { code, stdout: status, .. } =
            metactl(&["snapshot", "status", &file, "-o", "json"]);
        assert!(code == 0 && status.contains("\"keys\":2") && status.contains("\"revision\":3"), "{status}");

        // A damaged snapshot is rejected.
        let mut damaged = std::fs::read(&file).unwrap();
        let middle = damaged.len() / 2;
        damaged[middle] ^= 1;
        let bad = format!("{file}.bad");
        std::fs::write(&bad, damaged).unwrap();
        for args in [vec!["snapshot", "status", &bad], vec!["snapshot", "restore", &bad, "--set", &data_dir]]
        {
            let CommandResult { code, stderr, .. } = metactl(&args);
            assert!(
                code == exit::FAILED && stderr.contains("damaged") && stderr.lines().count() == 1,
                "{stderr}"
            );
        }
        // The restore adds a billion to the snapshot's revision 3, and one more for the record that freezes the cluster.
        // A second restore does not overwrite the data directory.
        let restore = ["snapshot", "restore", &file, "--set", &data_dir, "--set", initial];
        let CommandResult { code, stdout, stderr } = metactl(&restore);
        assert!(code == 0 && stdout.contains("begins at revision 1000000004"), "{stdout}{stderr}");
        assert!(
            stderr.contains("metactl cluster unfreeze"),
            "a snapshot with a run is restored frozen: {stderr}"
        );
        let CommandResult { code, stderr, .. } = metactl(&restore);
        assert!(code == exit::FAILED && stderr.contains("not empty"), "{stderr}");
    });
    commands.await.unwrap();
    replica.shutdown().await;

    // A replica starts on the restored directory.
    let any_port = testkit::own_port();
    let options = ReplicaOptions {
        listen_client: any_port,
        listen_peer: any_port,
        data_dir: restored,
        ..ReplicaOptions::default()
    };
    let replica = Replica::start(options, None, &Shutdown::new()).await.unwrap();
    replica.ready().await;
    let endpoint = replica.client_addr().to_string();
    let read = tokio::task::spawn_blocking(move || {
        assert_eq!(metactl(&["--endpoints", &endpoint, "get", "k", "--print-value-only"]).stdout, "v\n");
        let frozen =
            metactl(&["--endpoints", &endpoint, "get", "/cluster-frozen/", "--prefix", "--count-only"]);
        assert_eq!(frozen.stdout, "1\n", "the store has the record that freezes the cluster");
    });
    read.await.unwrap();
    replica.shutdown().await;
}

#[test]
fn etcd_snapshots_and_database_files_are_verified_and_restored() {
    let testdata = concat!(env!("CARGO_MANIFEST_DIR"), "/../../store/etcd-snapshot/testdata");
    let CommandResult { code, stdout: status, .. } =
        metactl(&["snapshot", "status", &format!("{testdata}/v3.7.db"), "-o", "json"]);
    let fields = ["\"keys\":53", "\"revision\":12", "\"compact_revision\":7", "\"version\":\"etcd 3.7.0\""];
    assert!(code == 0 && fields.iter().all(|field| status.contains(field)), "{status}");

    let dir = tempfile::tempdir().unwrap();
    // The database file of a stopped etcd has no checksum, unlike a snapshot. This one is at revision 3.
    let db = format!("{testdata}/stopped/member/snap/db");
    let data_dir = format!("data-dir={}", dir.path().display());
    let CommandResult { code, stderr, .. } = metactl(&["snapshot", "status", &db]);
    assert!(
        code == exit::FAILED && stderr.contains("offset 32768: the snapshot ends without a checksum"),
        "{stderr}"
    );
    let CommandResult { code, stdout, stderr } =
        metactl(&["snapshot", "restore", &db, "--skip-hash-check", "--set", &data_dir]);
    assert!(code == 0 && stdout.ends_with("begins at revision 1000000003\n"), "{stdout}{stderr}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_snapshot_format_does_not_depend_on_the_replicas_default() {
    let (dir, replica) = lone::replica_with(|options| options.snapshot_format = SnapshotFormat::Etcd).await;
    let endpoint = replica.client_addr().to_string();
    let commands = tokio::task::spawn_blocking(move || {
        let ok = |args: &[&str]| {
            let CommandResult { code, stdout, stderr } =
                metactl(&[&["--endpoints", &endpoint], args].concat());
            assert_eq!(code, 0, "{args:?}: {stderr}");
            stdout
        };
        let path = |name| dir.path().join(name).display().to_string();
        let is_native = |file: &str| std::fs::read(file).unwrap().starts_with(b"metastore snapshot 1\n");
        let file = path("file");
        ok(&["put", "k", "v"]);
        for (flags, expect_native) in
            [(&[][..], true), (&["--format", "native"], true), (&["--format", "etcd"], false)]
        {
            // Neither an older snapshot nor the rest of an interrupted one passes on its mode.
            for old in [&file, &path("file.part")] {
                std::fs::write(old, "old").unwrap();
                std::fs::set_permissions(old, std::fs::Permissions::from_mode(0o666)).unwrap();
            }
            let saved = ok(&[&["snapshot", "save", &file, "-o", "json"], flags].concat());
            assert!(saved.contains("\"keys\":1") && saved.contains("\"revision\":2"), "{saved}");
            assert_eq!(is_native(&file), expect_native, "{flags:?}");
            assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600, "{flags:?}");
        }
        // `backup save` accepts only the native format, so its success shows that it requested that format.
        ok(&["backup", "save", &path("backups")]);
        dir
    });
    let _dir = commands.await.unwrap();
    replica.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_with_only_a_token_is_restored_frozen() {
    let (dir, replica) = lone::replica().await;
    let endpoint = replica.client_addr().to_string();
    let commands = tokio::task::spawn_blocking(move || {
        let ok = |args: &[&str]| {
            assert_eq!(metactl(&[&["--endpoints", &endpoint], args].concat()).code, 0, "{args:?}")
        };
        let is_frozen = |format: &str, name: &str| {
            let file = dir.path().join(format!("{name}-{format}")).display().to_string();
            ok(&["snapshot", "save", "--format", format, &file]);
            let result = metactl(&["snapshot", "restore", &file, "--set", &format!("data-dir={file}.data")]);
            assert_eq!(result.code, 0, "{result:?}");
            result.stderr.contains("the cluster is frozen")
        };
        ok(&["put", "/token/of-another-application", r#"{"v":1}"#]);
        assert!(!is_frozen("native", "plain") && !is_frozen("etcd", "plain"));
        ok(&["token", "create", "ci", "--role", "admin"]);
        assert!(is_frozen("native", "token") && is_frozen("etcd", "token"));
        dir
    });
    let _dir = commands.await.unwrap();
    replica.shutdown().await;
}
