//! Starts a single-replica cluster in the test's process, with a temporary directory and free ports.
//!
//! The replica is not secured, because its tests cover the commands that `metactl` shares with etcdctl, in the default
//! setup on loopback.

use replica::{Replica, ReplicaOptions};
use server_runtime::Shutdown;
use tempfile::TempDir;

/// Starts the replica, and waits until it serves. Dropping the returned `TempDir` deletes its data.
pub(crate) async fn replica() -> (TempDir, Replica) {
    replica_with(|_| ()).await
}

/// Like [`replica`], but `change` edits the options first.
pub(crate) async fn replica_with(change: impl FnOnce(&mut ReplicaOptions)) -> (TempDir, Replica) {
    let dir = tempfile::tempdir().unwrap();
    let any_port = testkit::own_port();
    let mut options = ReplicaOptions {
        data_dir: dir.path().join("r1"),
        listen_client: any_port,
        listen_peer: any_port,
        ..ReplicaOptions::default()
    };
    change(&mut options);
    let replica = Replica::start(options, None, &Shutdown::new()).await.unwrap();
    replica.ready().await;
    (dir, replica)
}
