//! Tests `metactl mirror`, which copies one store to another and then follows its changes.

use std::process::{Command, Stdio};
use std::time::Duration;

use etcd_api::pb::etcdserverpb::AlarmType;
use futures_util::StreamExt;
use kv_client::{EtcdKv, Kv, WatchRequest};
use kv_types::{DeleteRangeRequest, EventKind, KeyRange, PutRequest, RangeRequest};
use testkit::eventually_async;
use tokio::io::{AsyncBufReadExt as _, BufReader};

use crate::{alarms::raise_alarm, exit, lone};

const TIMEOUT: Duration = Duration::from_secs(60);

/// The endpoints of the source and the target.
struct Stores {
    from: String,
    to: String,
}

impl Stores {
    fn mirror(&self, flags: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_metactl"));
        command.args(["--endpoints", &self.to, "mirror", "--from", &self.from]).args(flags);
        command
    }

    /// Runs the mirror until it exits. Returns its exit code, and stdout followed by stderr.
    async fn run(&self, flags: &[&str]) -> (i32, String) {
        let mut command = self.mirror(flags);
        let output = tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap();
        let text = [output.stdout, output.stderr].concat();
        (output.status.code().unwrap(), String::from_utf8(text).unwrap())
    }
}

async fn put(kv: &EtcdKv, key: &str, value: &str) {
    const NO_LEASE: i64 = 0;
    put_leased(kv, key, value, NO_LEASE).await;
}

async fn put_leased(kv: &EtcdKv, key: &str, value: &str, lease: i64) {
    let key = key.to_owned().into();
    kv.put(PutRequest { key, value: value.to_owned().into(), lease, ..PutRequest::default() }).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_mirror_copies_keys_and_leases_and_follows_concurrent_writes() {
    let (_from_dir, source_replica) = lone::replica().await;
    let (_to_dir, target_replica) = lone::replica().await;
    let stores = Stores {
        from: source_replica.client_addr().to_string(),
        to: target_replica.client_addr().to_string(),
    };
    let source = EtcdKv::connect([&stores.from], Default::default()).unwrap();
    let target = EtcdKv::connect([&stores.to], Default::default()).unwrap();
    // Write more keys than fit into one page (1,000) or one transaction (128). The value of `big` alone exceeds the
    // 256 KiB that the mirror writes in one batch.
    for i in 0..1_100 {
        put(&source, &format!("app/{i:04}"), &format!("value {i}")).await;
    }
    put(&source, "big", &"x".repeat(700_000)).await;
    let lease = 77;
    source.lease_grant(lease, Duration::from_secs(3600)).await.unwrap();
    put_leased(&source, "leased", "", lease).await;
    let (code, printed) = stores.run(&["--once"]).await;
    assert!(
        code == 0 && printed.contains("equal as of revision") && printed.contains("1102 keys"),
        "{printed}"
    );
    assert!(target.lease_time_to_live(lease).await.unwrap().unwrap() > Duration::from_secs(3000));

    // A target that is not empty needs `--overwrite`.
    put(&target, "app/5000", "not from there").await;
    let (code, printed) = stores.run(&["--once"]).await;
    assert!(code == exit::CONFLICT && printed.contains("already has 1103 keys"), "{printed}");
    let (code, printed) = stores.run(&["--once", "--prefix", "app/", "--overwrite"]).await;
    assert!(code == 0 && printed.contains("1100 keys"), "{printed}");

    // Without `--once`, the mirror follows puts, deletes and lease revocations until it gets SIGINT.
    let mirror =
        stores.mirror(&["--overwrite"]).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    for i in 0..300 {
        put(&source, &format!("app/{:04}", i % 50), &format!("newer {i}")).await;
    }
    let range = KeyRange::between("app/0100", "app/0200");
    source.delete_range(DeleteRangeRequest { range, prev_kv: false }).await.unwrap();
    source.lease_revoke(lease).await.unwrap();
    put(&source, "last", "one").await;
    eventually_async(TIMEOUT, "the last write arrives", || async {
        let found = target.range(RangeRequest::get("last")).await.map_err(|error| error.to_string())?;
        if found.value.count == 1 { Ok(()) } else { Err("not yet".to_owned()) }
    })
    .await;
    let pid = rustix::process::Pid::from_raw(mirror.id() as i32).unwrap();
    rustix::process::kill_process(pid, rustix::process::Signal::INT).unwrap();
    let output = tokio::task::spawn_blocking(move || mirror.wait_with_output().unwrap()).await.unwrap();
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    // Of the 1102 keys, 100 were deleted and one lost its lease. The key `last` is new.
    assert!(output.status.code() == Some(0) && printed.contains("1002 keys"), "{printed}");
    assert_eq!(target.range(RangeRequest::get("leased")).await.unwrap().value.count, 0);
    source_replica.shutdown().await;
    target_replica.shutdown().await;
}

/// The source gets writes without a pause, for four times the lease's TTL. The mirror must still renew the copied lease.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copied_lease_is_kept_alive_under_continuous_writes() {
    let (_from_dir, source_replica) = lone::replica().await;
    let (_to_dir, target_replica) = lone::replica().await;
    let stores = Stores {
        from: source_replica.client_addr().to_string(),
        to: target_replica.client_addr().to_string(),
    };
    let source = EtcdKv::connect([&stores.from], Default::default()).unwrap();
    let target = EtcdKv::connect([&stores.to], Default::default()).unwrap();
    let lease = 78;
    let ttl = source.lease_grant(lease, Duration::from_secs(2)).await.unwrap().ttl;
    put_leased(&source, "leased", "", lease).await;
    let request = WatchRequest { range: KeyRange::one("leased"), start_revision: 1, ..Default::default() };
    let mut changes = target.watch(request).await.unwrap().batches;
    let mut mirror = stores.mirror(&[]).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    let writes = tokio::spawn(async move {
        for number in 0_u64.. {
            put(&source, "busy", &number.to_string()).await;
            assert!(source.lease_keep_alive(lease).await.unwrap().is_some(), "the source's lease expired");
        }
    });
    let copied = tokio::time::timeout(TIMEOUT, changes.next()).await.expect("the key arrives");
    assert_eq!(copied.unwrap().unwrap().events[0].kind, EventKind::Put);
    let later = tokio::time::timeout(ttl * 4, changes.next()).await;
    assert!(later.is_err(), "the copied key was changed or has expired: {later:?}");
    assert!(!writes.is_finished() && target.lease_time_to_live(lease).await.unwrap().is_some());
    writes.abort();
    mirror.kill().unwrap();
    mirror.wait().unwrap();
    source_replica.shutdown().await;
    target_replica.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_that_the_target_rejects_is_reported_as_the_targets_error() {
    let (_from_dir, source_replica) = lone::replica().await;
    let (_to_dir, target_replica) = lone::replica().await;
    let stores = Stores {
        from: source_replica.client_addr().to_string(),
        to: target_replica.client_addr().to_string(),
    };
    let source = EtcdKv::connect([&stores.from], Default::default()).unwrap();
    let mut mirror = tokio::process::Command::from(stores.mirror(&[]));
    let mut mirror = mirror.stderr(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
    let mut lines = BufReader::new(mirror.stderr.take().unwrap()).lines();
    let mut line_with = async |text: &str| loop {
        let line = tokio::time::timeout(TIMEOUT, lines.next_line()).await.unwrap().unwrap().expect(text);
        if line.contains(text) {
            break line;
        }
    };
    // Wait for the initial copy of the empty source. Then make the target reject puts, as if it were full.
    line_with("copied 0 keys").await;
    raise_alarm(&target_replica, AlarmType::Nospace).await;
    put(&source, "k", "v").await;
    let error = line_with("metactl: ").await;
    assert!(error.contains("to the target store") && error.contains("space exceeded"), "{error}");
    assert_eq!(mirror.wait().await.unwrap().code(), Some(exit::FAILED));
    source_replica.shutdown().await;
    target_replica.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_are_overwritten_and_deleted_only_on_purpose() {
    let (_from_dir, source_replica) = lone::replica().await;
    let (_to_dir, target_replica) = lone::replica().await;
    let stores = Stores {
        from: source_replica.client_addr().to_string(),
        to: target_replica.client_addr().to_string(),
    };
    let [source, target] =
        [&stores.from, &stores.to].map(|at| EtcdKv::connect([at], Default::default()).unwrap());
    let count = async |key: &'static str| target.range(RangeRequest::get(key)).await.unwrap().value.count;
    // The target's processes are stopped, and the source has a registration.
    put(&target, "/run-schedule/nightly", r#"{"v":1}"#).await;
    put(&source, "/node/n1", r#"{"v":1,"roles":[]}"#).await;
    let cases: [(&[&str], i32, &str); 5] = [
        (&[], exit::CONFLICT, "--include-records"),
        (&["--overwrite"], exit::CONFLICT, "under /run-schedule/"),
        (&["--overwrite", "--prefix", "/"], exit::CONFLICT, "--include-records"),
        (&["--overwrite", "--prefix", ""], exit::USAGE, "--prefix is empty"),
        (&["--overwrite", "--prefix", "/app/"], exit::OK, "0 keys"),
    ];
    for (flags, expected, text) in cases {
        let (code, printed) = stores.run(&[&["--once"], flags].concat()).await;
        assert!(code == expected && printed.contains(text), "{flags:?}: {printed}");
        assert_eq!(count("/run-schedule/nightly").await, 1);
    }
    let (code, printed) = stores.run(&["--once", "--overwrite", "--include-records"]).await;
    assert_eq!((code, count("/run-schedule/nightly").await), (exit::OK, 0), "{printed}");

    let del = async |flags: &[&str]| {
        let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_metactl"));
        let output = command
            .args(["--endpoints", &stores.to, "del", "", "--prefix"])
            .args(flags)
            .output()
            .await
            .unwrap();
        (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
    };
    assert_eq!(del(&[]).await, (exit::CONFLICT, String::new()));
    assert_eq!(del(&["--include-records"]).await, (exit::OK, "1\n".to_owned()));
}
