//! Tests a store that is full or nearly full: the dispatcher prunes the job history, and rejects new runs early. Also
//! tests `doctor` on more keys than fit into one page.

use std::path::Path;
use std::sync::Arc;

use dispatcher::{Dispatcher, DispatcherOptions};
use jobmaster::NodeConfig;
use kv_client::{EtcdKv, Kv, KvError};
use kv_types::{Op, RangeRequest, Txn, limits::MAX_TXN_OPS};
use serde_json::json;
use server_runtime::{ByteSize, Shutdown};

use crate::test_cluster::{CommandResult, TIMEOUT, TestCluster};
use crate::{exit, lone};

const QUOTA_BYTES: u64 = 512 << 10;

async fn commit(kv: &dyn Kv, success: Vec<Op>) -> Result<(), KvError> {
    kv.txn(Txn { success, ..Txn::default() }).await.map(drop)
}

async fn start_dispatcher(kv: Arc<dyn Kv>, dir: &Path, shutdown: &Shutdown) -> Dispatcher {
    let options = DispatcherOptions {
        listen_rest: testkit::own_port(),
        web_tmpdir: dir.join("spool"),
        // No node runs inside the dispatcher.
        single_enable: true,
        ..DispatcherOptions::default()
    };
    hosting::start(kv, options, NodeConfig::default(), None, shutdown.clone()).await.unwrap()
}

/// Returns the key and the record of a failed job, as the previous release wrote it. The record has about 8 KB.
fn failed_job(number: usize) -> (String, String) {
    let program = records::record::PackageRef::new("p:1".parse().unwrap(), "o".into());
    let record = json!({
        "v": 1, "spec": { "name": "n", "program": program, "jar_file": "a.jar", "parallelism": 1 },
        "trigger": format!("t{number}"), "state": "FAILED", "exit": { "text": "x".repeat(8000) },
        "admitted_at_ms": 1, "ended_at_ms": 2,
    });
    (format!("/job/{number:032x}"), record.to_string())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dispatcher_prunes_the_oldest_jobs_of_a_store_that_an_older_release_filled() {
    let (dir, replica) = lone::replica_with(|options| options.quota = ByteSize(QUOTA_BYTES)).await;
    let kv = Arc::new(EtcdKv::connect([replica.client_addr().to_string()], Default::default()).unwrap());
    let mut jobs = Vec::new();
    for (key, record) in (0..100).map(failed_job) {
        match commit(&*kv, vec![Op::put(key.clone(), record)]).await {
            Ok(()) => jobs.push(key),
            Err(error) => assert!(error.to_string().contains("database space exceeded"), "{error}"),
        }
    }
    assert!(jobs.len() < 100, "the jobs must have filled the store");

    // The dispatcher limits the history to half of the quota, which is room for about 30 of these jobs.
    let shutdown = Shutdown::new();
    let _dispatcher = start_dispatcher(kv.clone(), dir.path(), &shutdown).await;
    let kept = testkit::eventually_async(TIMEOUT, "the history is within its limit and indexed", || async {
        let status = kv.range(RangeRequest::prefix("/job-index-status/")).await.unwrap().value;
        let used = kv.usage().await.unwrap().unwrap().value.used;
        let is_indexed = status.count != 0;
        if !is_indexed || used > QUOTA_BYTES / 2 {
            return Err(format!("{used} bytes are in use; {status:?}"));
        }
        Ok(kv.range(RangeRequest::prefix("/job/")).await.unwrap().value.kvs)
    })
    .await;
    let kept: Vec<_> = kept.iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned()).collect();
    assert!(kept.len() > 20 && jobs.ends_with(&kept), "the newest jobs stay: {kept:?}");
    shutdown.finish(TIMEOUT).await;
    replica.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_nearly_full_store_rejects_new_runs_but_accepts_other_writes() {
    let (dir, replica) = lone::replica_with(|options| options.quota = ByteSize(QUOTA_BYTES)).await;
    let kv = Arc::new(EtcdKv::connect([replica.client_addr().to_string()], Default::default()).unwrap());
    // Fill 475 of the 512 KiB, which is above the 90% at which dispatchers reject new runs.
    commit(&*kv, vec![Op::put("other", "x".repeat(475 << 10))]).await.unwrap();
    let shutdown = Shutdown::new();
    let dispatcher = start_dispatcher(kv.clone(), dir.path(), &shutdown).await;
    let url = format!("http://{}/run-async?jarId=a.jar", dispatcher.rest_address);
    let submit = async || package_files::peer::client().post(&url).send().await.unwrap();
    let rejected = submit().await;
    assert_eq!(rejected.status(), 507, "Insufficient Storage");
    // The error names a setting that the operator can lower.
    assert!(rejected.text().await.unwrap().contains("run.token-retention"));
    // Overwriting the large value is accepted, and frees the space.
    commit(&*kv, vec![Op::put("other", "")]).await.unwrap();
    assert_eq!(
        submit().await.status(),
        404,
        "the request now passes the space check, and fails on the missing JAR"
    );
    shutdown.finish(TIMEOUT).await;
    replica.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_that_a_full_store_rejects_has_a_known_outcome() {
    let (dir, replica) = lone::replica_with(|options| options.quota = ByteSize(QUOTA_BYTES)).await;
    let kv = Arc::new(EtcdKv::connect([replica.client_addr().to_string()], Default::default()).unwrap());
    let shutdown = Shutdown::new();
    let dispatcher = start_dispatcher(kv.clone(), dir.path(), &shutdown).await;
    let mut session = dispatcher.session.clone();
    tokio::time::timeout(TIMEOUT, session.wait_for(Option::is_some)).await.unwrap().unwrap();
    // Halving the size of the values leaves no space even for a small record.
    for size in (0..19).rev().map(|power| 1 << power) {
        let _ = commit(&*kv, vec![Op::put(format!("other-{size}"), "x".repeat(size))]).await;
    }
    let line = format!("--dispatcher http://{} quota set bob --waiting 5", dispatcher.rest_address);
    let output = tokio::process::Command::new(env!("CARGO_BIN_EXE_metactl")).args(line.split(' ')).output();
    let result = CommandResult::from(output.await.unwrap());
    assert_eq!(result.code, exit::FAILED, "{result:?}");
    assert!(
        result.stderr.contains("the metastore is full") && !result.stderr.contains("unknown"),
        "{result:?}"
    );
    shutdown.finish(TIMEOUT).await;
    replica.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_reads_every_page_of_the_indexes() {
    // Several of `doctor`'s pages of 2,000 keys, and a multiple of `MAX_TXN_OPS`.
    const ENTRIES: usize = 10_112;
    let cluster = TestCluster::start().await;
    // Stop the dispatcher, which would delete the index entries below because they have no run.
    cluster.shutdown.finish(TIMEOUT).await;
    let entry = |number: usize| Op::put(format!("/run-index/ffffffffffff/t{number}"), r#"{"v":1}"#);
    for first in (0..ENTRIES).step_by(MAX_TXN_OPS) {
        commit(&*cluster.kv, (first..first + MAX_TXN_OPS).map(entry).collect()).await.unwrap();
    }
    // The entries are violations only once the indexes are marked as verified.
    cluster.ok("del /job-index-status/v1").await;
    cluster.ok("doctor").await;
    cluster.ok(r#"put /job-index-status/v1 {"v":1,"verified":1}"#).await;
    let report = cluster.json("doctor").await;
    let violations = report["violations"].as_array().unwrap();
    assert_eq!(violations.len(), ENTRIES);
    assert_eq!(violations[0]["invariant"], "I19", "the invariant that index entries match the records");
    cluster.replica.shutdown().await;
}
