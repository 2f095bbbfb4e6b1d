//! Checks that `Kv::apart()` returns a client with its own connections, which can renew a lease while the Tokio runtime of
//! the original client is blocked.

use std::sync::mpsc;
use std::time::Duration;

use kv_client::{EtcdKv, EtcdOptions, Kv as _};
use tokio::runtime::{Builder, Runtime};

use crate::rig::{ANY_LEASE_ID, SingleReplica};

/// The limit on the two keep-alive calls. They normally end much sooner.
const TIMEOUT: Duration = Duration::from_secs(60);
const TTL: Duration = Duration::from_secs(60);

fn current_thread_runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().expect("a runtime")
}

#[test]
fn a_lease_is_renewed_while_the_runtime_of_the_first_client_is_blocked() {
    let server = Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a runtime");
    let single = server.block_on(SingleReplica::start());
    let address = single.replica.client_addr().to_string();
    // This runtime, and the connections that are opened in it, make progress only inside `block_on`.
    let blocked = current_thread_runtime();
    let (kv, lease) = blocked.block_on(async {
        let kv = EtcdKv::connect([address], EtcdOptions::default()).unwrap();
        let lease = kv.lease_grant(ANY_LEASE_ID, TTL).await.unwrap().id;
        (kv, lease)
    });
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        current_thread_runtime().block_on(async {
            let shared = kv.lease_keep_alive(lease).await;
            let independent = kv.apart().expect("a client that was built from addresses can reconnect");
            let renewed = independent.lease_keep_alive(lease).await;
            sender.send((shared.is_err(), renewed)).expect("the test thread is receiving");
        });
    });
    let (shared_failed, renewed) = receiver.recv_timeout(TIMEOUT).expect("both keep-alive calls return");
    assert!(shared_failed, "the original client was not blocked, so the test proves nothing");
    assert_eq!(renewed.unwrap(), Some(TTL));
    drop(blocked);
    server.block_on(single.replica.abandon());
}
