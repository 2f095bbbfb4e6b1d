//! Tests that a short outage of the store does not change the outcome of a job.

use std::time::Duration;

use records::record::JobState;
use testkit::eventually_true;

use crate::common::{Cluster, TIMEOUT, deploy_to, fake_main, spec};

/// main() exits with 0 while every call to the store fails. The store returns before the lease expires, and the node
/// reports the exit under the same attempt. The failed calls must neither fail nor restart the job.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_succeeds_during_a_store_outage_is_recorded_as_finished() {
    let cluster = Cluster::new().await;
    let kv = cluster.faulty_store();
    let mut options = cluster.options("a");
    // The lease must outlast the outage.
    options.lease = Duration::from_secs(30);
    let a = cluster.node_with_store(kv.clone(), options).await;
    let b = cluster.node("b").await;
    let program = deploy_to(&cluster, &a, "app", "nodes=a").await;
    let finish_file = cluster.dir.path().join("go");
    // Drain `b` until the job runs on `a`. Afterwards `b` could take the job over, which must not happen.
    cluster.drain("b").await;
    let job = cluster
        .admit(spec(&program, fake_main::RUNS_UNTIL_FILE_EXISTS, &[&finish_file.to_string_lossy()]))
        .await;
    assert_eq!(cluster.until_running(&job).await.attempts[0].owner.node, "a");
    cluster.cancel_drain("b").await;

    // Partition the node, and then let the program exit.
    kv.end_watches_at_next_batch(true);
    kv.set_partitioned(true);
    std::fs::write(&finish_file, "").unwrap();
    let dir = a.first_attempt(&job);
    eventually_true(TIMEOUT, "the guard records the exit", || dir.path().join("exit.json").exists()).await;
    // Let several more calls fail. The store still shows the job as running.
    let before = kv.failed_calls();
    eventually_true(TIMEOUT, "three more calls fail", || kv.failed_calls() >= before + 3).await;
    assert_eq!(cluster.job(&job).await.state, JobState::Running);
    kv.end_watches_at_next_batch(false);
    kv.set_partitioned(false);
    let (state, exit, record) = cluster.until_ended(&job).await;
    assert_eq!(state, JobState::Finished);
    assert_eq!(exit.code, Some(0));
    assert_eq!(record.attempt, 1);
    assert_eq!(record.failures, 0);
    a.stop().await;
    b.stop().await;
}
