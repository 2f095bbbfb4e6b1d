//! Tests the early release of a node's lease while it has jobs on a Flink cluster.

use std::fs;
use std::time::Duration;

use jobmaster::{ReleaseError, release_lease};

use super::Scene;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_is_not_released_during_a_submission() {
    let (scene, node, program) = Scene::with_a_node().await;
    // An in-process node cannot be killed. An unlocked directory with its boot id looks as if it had been.
    let vacant = tempfile::tempdir().unwrap();
    let release = || release_lease(&*scene.cluster.kv, "a", vacant.path(), Duration::ZERO);
    fs::write(vacant.path().join("boots"), "another-boot\n").unwrap();
    assert!(!release().await.unwrap(), "the name is registered by a process of another directory");
    fs::copy(node.work_dir.join("boots"), vacant.path().join("boots")).unwrap();

    let running = scene.admit(&program, "run", &[]).await;
    scene.cluster.until_running(&running).await;
    let submitting = scene.admit(&program, "slow", &["/nonexistent"]).await;
    scene.until_mains(2).await;
    let outcome = release().await;
    assert!(matches!(&outcome, Err(ReleaseError::Submitting(job)) if *job == submitting), "{outcome:?}");

    scene.cluster.cancel(&submitting).await;
    scene.cluster.until_over(&submitting).await;
    assert!(release().await.unwrap(), "a job that Flink already has does not delay the release");
    node.stop().await;
}
