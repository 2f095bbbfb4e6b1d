//! Tests how a node handles corrupt records in the store, and a modified file in its *copy* (replica) of a package.

use std::os::unix::fs::PermissionsExt;

use kv_client::TypedKey;
use records::damaged::{job_scope, salvage_job};
use records::jobs::Cancel;
use records::keys::{CopyKey, JobKey, JobOwnerKey, PinKey, UseKey};
use records::record::{CopyState, JobState};
use records::{Scope, View, commit};

use crate::common::{Cluster, deploy, fake_main, spec};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_job_can_be_cancelled_after_its_corrupt_record_is_salvaged() {
    let cluster = Cluster::new().await;
    let node = cluster.node("a").await;
    let program = deploy(&cluster, &node, "app").await;
    for prefix in [JobKey::PREFIX, JobOwnerKey::PREFIX] {
        let job = cluster.admit(spec(&program, fake_main::RUNS_UNTIL_SIGTERM, &[])).await;
        cluster.until_running(&job).await;
        // Overwrite the job's record, or its owner key, with invalid JSON. `salvage_job` then repairs the damage.
        cluster.put(&format!("{prefix}{job}"), "{".into()).await;
        let cancel = Cancel { job: job.clone(), reason: "test".into(), retention: 0, now_ms: 0 };
        commit(&*cluster.kv, &job_scope(&job), |view| salvage_job(view, &cancel)).await.unwrap();
        cluster.cancel(&job).await;
        assert_eq!(cluster.until_final_state(&job).await, JobState::Canceled);
        // The job has released its package and its owner key.
        let view = cluster.view(Scope::everything()).await;
        for held in [PinKey::PREFIX, UseKey::PREFIX, JobOwnerKey::PREFIX] {
            assert_eq!(view.count(held).unwrap(), 0, "{held}");
        }
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_modified_package_file_is_repaired_before_a_job_starts() {
    let cluster = Cluster::new().await;
    let (a, b) = (cluster.node("a").await, cluster.node("b").await);
    let program = deploy(&cluster, &a, "app").await;
    // Drain `b`, so that the job runs on `a`. Node `b` still has an intact copy, from which `a` can repair its own.
    cluster.drain("b").await;
    let file = a.work_dir.join("icp/app/1.0.0/lib/dep.jar");
    // Package files are read-only. The new content has the same size as the original, "dep".
    std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o644)).unwrap();
    std::fs::write(&file, "bad").unwrap();
    let job = cluster.admit(spec(&program, fake_main::SUCCEEDS, &[])).await;
    assert_eq!(cluster.until_final_state(&job).await, JobState::Finished);
    assert_eq!(std::fs::read(file).unwrap(), b"dep");
    tokio::join!(a.stop(), b.stop());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_rebuilds_the_damaged_record_of_its_copy() {
    let cluster = Cluster::new().await;
    let node = cluster.node("a").await;
    let program = deploy(&cluster, &node, "app").await;
    let key = CopyKey::new(&program.id, &node.name);
    cluster.put(&key.encode(), "{".into()).await;
    // Make the node read the package's records now, instead of at its next periodic read.
    cluster.notify(&program.id).await;
    let is_present = |view: &View| view.readable(&key).unwrap().filter(|row| row.state == CopyState::Present);
    cluster.until("the rebuilt record", Scope::package(&program.id), is_present).await;
    node.stop().await;
}
