//! Finds the leading JobManager of a Flink cluster that elects it in the store.

use std::ops::ControlFlow;
use std::time::Duration;

use flink_api::cluster::Cluster;
use kv_client::mirror::{FollowOptions, follow as follow_keys};
use kv_client::{Kv, Progress, Snapshot, TypedKey as _};
use kv_types::KeyRange;
use records::View;
use records::keys::FlinkLeaderKey;
use retry_policy::Policy;

const NO_LEADER: &str = "no JobManager is its leader; check that one is running with this \
                         high-availability.cluster-id and the Metastore plugin";

/// Keeps the client's address at the cluster's leader, also through outages of the store. Returns only if the client
/// has configured addresses.
pub async fn follow(kv: &dyn Kv, cluster: &Cluster) {
    let Some(id) = cluster.cluster_id() else { return };
    let key = FlinkLeaderKey { cluster: id.to_owned() };
    let watched = KeyRange::one(key.encode());
    let options = FollowOptions {
        kept: vec![watched.clone()],
        watched,
        coalesce: Duration::ZERO,
        progress: Progress::default(),
    };
    let (mut backoff, mut was_read) = (Policy::SESSION.start(), false);
    loop {
        let publish = |snapshot: &Snapshot| {
            was_read = true;
            match View::from(snapshot.clone()).get(&key) {
                Ok(leader) => {
                    let url = leader.as_ref().and_then(|leader| leader.rest.as_deref());
                    cluster.set_leader(url.ok_or_else(|| NO_LEADER.to_owned()));
                }
                Err(rejection) => cluster.set_leader(Err(rejection.text)),
            }
            ControlFlow::Continue(())
        };
        if let Err(error) = follow_keys(kv, &options, publish).await {
            tracing::warn!(cluster = id, %error, "failed to watch the leader of the Flink cluster; retrying");
            if !was_read {
                cluster.set_leader(Err(format!("failed to read {}: {error}", key.encode())));
            }
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}
