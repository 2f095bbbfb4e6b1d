//! Tests `release_lease`, which revokes a dead node's lease early so that its jobs fail over sooner, with jobs on a
//! Flink cluster.

use std::fs;
use std::time::Duration;

use jobmaster::{ReleaseError, release_lease};

use super::Fixture;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_is_not_released_during_a_submission() {
    let (fixture, node, program) = Fixture::with_a_node().await;
    // An in-process node cannot be killed. An unlocked directory that contains its boot id looks like that of a dead
    // node.
    let dead_work_dir = tempfile::tempdir().unwrap();
    let release = || release_lease(&*fixture.cluster.kv, "a", dead_work_dir.path(), Duration::ZERO);
    fs::write(dead_work_dir.path().join("boots"), "another-boot\n").unwrap();
    assert!(!release().await.unwrap(), "the name is registered by a process of another directory");
    fs::copy(node.work_dir.join("boots"), dead_work_dir.path().join("boots")).unwrap();

    let running = fixture.admit(&program, "run", &[]).await;
    fixture.cluster.until_running(&running).await;
    let submitting = fixture.admit(&program, "slow", &["/nonexistent"]).await;
    fixture.until_main_starts(2).await;
    let outcome = release().await;
    assert!(matches!(&outcome, Err(ReleaseError::Submitting(job)) if *job == submitting), "{outcome:?}");

    fixture.cluster.cancel(&submitting).await;
    fixture.cluster.until_ended(&submitting).await;
    assert!(release().await.unwrap(), "a job that Flink already has does not delay the release");
    node.stop().await;
}
