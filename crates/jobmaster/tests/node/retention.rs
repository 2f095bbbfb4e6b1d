//! Tests which `job.retention` applies to a job when the nodes have different values.

use std::time::Duration;

use jobmaster::NodeOptions;
use meta_client::Kv as _;

use crate::common::{Cluster, deploy, spec};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_uses_the_longer_retention_of_a_node_that_has_stopped() {
    let cluster = Cluster::new().await;
    cluster.node("cautious").await.stop().await;
    let options = NodeOptions { job_retention: Duration::from_secs(60), ..cluster.options("odd") };
    let odd = cluster.node_with(options).await;
    let program = deploy(&cluster, &odd, "app", "").await;
    let job = cluster.admit(spec(&program, "finish", &[])).await;
    cluster.until_ended(&job).await;
    let left = cluster.kv.lease_time_to_live(cluster.job(&job).await.lease).await.unwrap().unwrap();
    assert!(left >= NodeOptions::default().job_retention, "{left:?}");
    odd.stop().await;
}
