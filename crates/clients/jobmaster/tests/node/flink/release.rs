//! Tests `release_lease`, which revokes a dead node's lease early so that its jobs fail over sooner, with jobs on a
//! Flink cluster.

use std::fs;
use std::time::Duration;

use jobmaster::{ReleaseError, release_lease};

use super::{Fixture, flink_main};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_is_not_released_during_a_submission() {
    let (fixture, node, program) = Fixture::with_a_node().await;
    // An in-process node cannot be killed. Instead, the test gives `release_lease` an unlocked directory, which looks
    // like that of a dead node. The file `boots` lists the ids of the processes that have run in a directory.
    let dead_work_dir = tempfile::tempdir().unwrap();
    let job_retention = Duration::ZERO;
    // Returns true if it has revoked a lease.
    let release = || release_lease(&*fixture.cluster.kv, "a", dead_work_dir.path(), job_retention);
    fs::write(dead_work_dir.path().join("boots"), "another-boot\n").unwrap();
    assert!(!release().await.unwrap(), "the lease of another directory's process must not be revoked");
    // With the real `boots`, the directory looks like that of the process that holds the lease.
    fs::copy(node.work_dir.join("boots"), dead_work_dir.path().join("boots")).unwrap();

    let running = fixture.admit(&program, flink_main::SUBMITS_JOB, &[]).await;
    fixture.cluster.until_running(&running).await;
    // This main() waits for a file that never appears, so its submission stays in flight.
    let submitting = fixture.admit(&program, flink_main::SUBMITS_WHEN_FILE_EXISTS, &["/nonexistent"]).await;
    // The first start of main() was that of `running`.
    fixture.until_main_starts(2).await;
    let outcome = release().await;
    assert!(matches!(&outcome, Err(ReleaseError::Submitting(job)) if *job == submitting), "{outcome:?}");

    fixture.cluster.cancel(&submitting).await;
    fixture.cluster.until_ended(&submitting).await;
    assert!(release().await.unwrap(), "a job that Flink already has must not prevent the release");
    node.stop().await;
}
