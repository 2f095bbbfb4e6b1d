//! What a job's end is not decided by: a store that is away for a while.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use jobmaster::guard::spec::AttemptDir;
use records::record::JobState;
use testkit::eventually_true;

use crate::common::flaky::FlakyKv;
use crate::common::{BOUND, Cluster, deploy, spec};

/// ray#65025, ray#65608: main() ends with 0 while every call to the store fails. That is told once it is back, within
/// the lease, under the same attempt; no call that fails makes a job FAILED, or starts it again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_main_that_ends_well_while_the_store_is_away_has_finished() {
    let cluster = Cluster::new().await;
    let kv = Arc::new(FlakyKv::new(cluster.kv.clone()));
    let mut options = cluster.options("a");
    options.lease = Duration::from_secs(30);
    let a = cluster.node_over(kv.clone(), options).await;
    let b = cluster.node("b").await;
    let program = deploy(&cluster, &a, "app", "nodes=a").await;
    let go = cluster.dir.path().join("go");
    cluster.drain("b").await;
    let job = cluster.admit(spec(&program, "until", &[&go.to_string_lossy()])).await;
    assert_eq!(cluster.until_running(&job).await.attempts[0].owner.node, "a");
    cluster.cancel_drain("b").await;

    kv.blind.store(true, Ordering::SeqCst);
    kv.down.store(true, Ordering::SeqCst);
    std::fs::write(&go, "").unwrap();
    let dir = AttemptDir::at(a.work_dir.join("jobs").join(job.as_str()).join("1"));
    eventually_true(BOUND, "no exit status", || dir.path().join("exit.json").exists()).await;
    // Several calls fail after it: nobody has heard of its end yet.
    let before = kv.cut_off.load(Ordering::SeqCst);
    eventually_true(BOUND, "no further call", || kv.cut_off.load(Ordering::SeqCst) >= before + 3).await;
    assert_eq!(cluster.job(&job).await.state, JobState::Running);
    kv.blind.store(false, Ordering::SeqCst);
    kv.down.store(false, Ordering::SeqCst);
    let (state, exit, record) = cluster.until_over(&job).await;
    assert_eq!((state, exit.code, record.attempt, record.failures), (JobState::Finished, Some(0), 1, 0));
    a.stop().await;
    b.stop().await;
}
