//! Tests which `job.retention` applies to a job when the nodes have different values.

use std::time::Duration;

use jobmaster::NodeOptions;
use kv_client::Kv as _;

use crate::common::{Cluster, deploy, fake_main, spec};

/// The longest retention in the cluster applies. The store remembers the settings of a node that has stopped, so its
/// value still counts.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_uses_the_longer_retention_of_a_node_that_has_stopped() {
    let cluster = Cluster::new().await;
    // The first node has the default retention, which is longer than the 60 s of the second.
    cluster.node("long-retention").await.stop().await;
    let options =
        NodeOptions { job_retention: Duration::from_secs(60), ..cluster.options("short-retention") };
    let node = cluster.node_with(options).await;
    let program = deploy(&cluster, &node, "app").await;
    let job = cluster.admit(spec(&program, fake_main::SUCCEEDS, &[])).await;
    cluster.until_ended(&job).await;
    // An ended job's record is attached to a lease, and is deleted when that lease expires.
    let time_to_live = cluster.kv.lease_time_to_live(cluster.job(&job).await.lease).await.unwrap().unwrap();
    assert!(time_to_live >= NodeOptions::default().job_retention, "{time_to_live:?}");
    node.stop().await;
}
