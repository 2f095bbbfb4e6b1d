//! Tests how many transactions and leases a short job and the creation of a package need in the store.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use kv_client::{Kv as _, TypedKey as _, WatchRequest};
use kv_types::{EventKind, KeyRange, Op, Txn};
use records::keys::{JobKey, JobOwnerKey, ManifestKey, UseKey};
use records::{JobId, Scope};

use crate::common::{Cluster, deploy, fake_main, spec};

/// Returns true if the transaction that first recorded the job's use of its package also wrote the job's record.
async fn started_in_one_transaction(cluster: &Cluster, job: &JobId) -> bool {
    let start_revision = cluster.job(job).await.create_revision;
    let request = WatchRequest { range: KeyRange::prefix("/"), start_revision, prev_kv: false };
    let mut batches = cluster.kv.watch(request).await.unwrap().batches;
    loop {
        let mut events = batches.next().await.unwrap().unwrap().events;
        events.retain(|event| event.kind == EventKind::Put);
        if let Some(used) = events.iter().find(|event| event.kv.key.starts_with(UseKey::PREFIX.as_bytes())) {
            let key = JobKey::new(job).encode();
            return events
                .iter()
                .any(|event| event.kv.key == key && event.kv.mod_revision == used.kv.mod_revision);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_start_in_one_transaction_and_share_a_retention_lease() {
    let cluster = Cluster::new().await;
    let node = cluster.node("a").await;
    let program = deploy(&cluster, &node, "app").await;
    let run_job = async || {
        let job = cluster.admit(spec(&program, fake_main::SUCCEEDS, &[])).await;
        cluster.until_ended(&job).await;
        job
    };
    // Check the last job, because the first may start before the watch cache shows the node's copy of the package.
    let jobs = [run_job().await, run_job().await, run_job().await];
    assert!(started_in_one_transaction(&cluster, &jobs[2]).await);
    let view = cluster.view(Scope::package(&program.id).and_all::<JobKey>()).await;
    // No job uses the package any more, and the records of all three are attached to one lease.
    assert!(view.snapshot().scan(UseKey::PREFIX.as_bytes()).next().is_none());
    let leases: BTreeSet<_> = view.all::<JobKey>().unwrap().iter().map(|(_, job)| job.lease).collect();
    let [shared] = Vec::from_iter(leases)[..] else { panic!("the jobs have several leases") };
    // A lease that has disappeared is replaced.
    assert!(cluster.kv.revoke(shared));
    let new_lease = cluster.job(&run_job().await).await.lease;
    assert_ne!(new_lease, 0, "the job's record has no lease");
    assert_ne!(new_lease, shared);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_cancelled_during_another_jobs_slow_claim_is_never_claimed() {
    let cluster = Cluster::new().await;
    let store = cluster.faulty_store();
    let node = cluster.node_with_store(store.clone(), cluster.options("a")).await;
    let program = deploy(&cluster, &node, "app").await;
    // A node claims a job by writing the job's owner key.
    let is_claim = |txn: &Txn| {
        let prefix = JobOwnerKey::PREFIX.as_bytes();
        txn.success.iter().any(|op| matches!(op, Op::Put(put) if put.key.starts_with(prefix)))
    };
    let until_next_claim = async || {
        cluster.until_true("a claim", Scope::default(), |_| store.take_requests().iter().any(is_claim)).await
    };
    let admit = async || cluster.admit(spec(&program, fake_main::SUCCEEDS, &[])).await;
    // The first call starts the recording of requests.
    store.take_requests();
    store.slow_writes(Duration::from_secs(1));
    admit().await;
    until_next_claim().await;
    // Two more jobs arrive during that slow claim, so the node sees them together and claims them in order. The last
    // one is cancelled while the claim of `second` is in flight.
    let (second, cancelled) = (admit().await, admit().await);
    until_next_claim().await;
    cluster.cancel(&cancelled).await;
    cluster.until_ended(&cancelled).await;
    store.slow_writes(Duration::ZERO);
    cluster.until_ended(&second).await;
    assert!(!store.take_requests().iter().any(is_claim), "the cancelled job was claimed");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_creates_of_equal_content_write_their_manifest_once_each() {
    let cluster = Cluster::new().await;
    let store = cluster.faulty_store();
    let node = cluster.node_with_store(store.clone(), cluster.options("a")).await;
    // The first call starts the recording of requests.
    store.take_requests();
    // Slow writes make the creates overlap. All packages have the same files, and so share one manifest.
    store.slow_writes(Duration::from_millis(30));
    let names = Vec::from_iter((0..16).map(|number| format!("app-{number}")));
    join_all(names.iter().map(|name| deploy(&cluster, &node, name))).await;
    let is_manifest =
        |op: &Op| matches!(op, Op::Put(put) if put.key.starts_with(ManifestKey::PREFIX.as_bytes()));
    let writes = store.take_requests().iter().filter(|txn| txn.success.iter().any(is_manifest)).count();
    assert_eq!(writes, names.len());
    node.stop().await;
}
