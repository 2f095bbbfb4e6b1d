//! Tests that a dispatcher records when a node left, and attaches that record to a lease so that it expires.

use kv_client::TypedKey as _;
use kv_types::{Op, Txn};
use records::View;
use records::keys::NodeKey;
use records::nodes::{departed, live};

use crate::support::{Cluster, Slots};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_node_gets_an_expiring_departure_record_and_a_stopped_dispatcher_is_not_lost() {
    let cluster = Cluster::with_dispatchers(1).await;
    let kv = cluster.kv.clone();
    let departed = || departed(&View::from(kv.snapshot())).unwrap();
    // A dispatcher detects a loss promptly only if it has seen the node alive. It polls every second, so each node lives
    // for 1.2 s. Start and kill one node after another, until the departure of an earlier one has a lease.
    let mut departure = None;
    for number in 0..10 {
        let node = cluster.add_fake_node(&format!("n{number}"), Slots(1)).await;
        tokio::time::sleep(std::time::Duration::from_millis(1200)).await;
        departure = departed().into_iter().find(|(_, seen)| seen.lease != 0);
        if departure.is_some() {
            break;
        }
        node.die();
    }
    let (_, seen) = departure.expect("a departure is attached to a lease");
    // `stopped` marks a clean shutdown. A node that has departed without that mark is lost.
    assert!(seen.left_at_ms.is_some() && !seen.stopped, "{seen:?}");
    cluster.stop().await;
    let departed = departed();
    // Only the dispatcher has a REST address.
    let (_, dispatcher) = departed.iter().find(|(_, seen)| seen.rest_address.is_some()).unwrap();
    assert!(dispatcher.stopped, "{dispatcher:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dispatcher_whose_registration_is_deleted_registers_again() {
    let cluster = Cluster::with_dispatchers(1).await;
    let registered = || live(&View::from(cluster.kv.snapshot())).unwrap().pop().map(|(me, _)| me);
    let before = registered().unwrap();
    let success = vec![Op::delete(NodeKey::new(&before.node).encode())];
    cluster.kv.apply_txn(&Txn { success, ..Txn::default() }).unwrap();
    testkit::eventually_true(std::time::Duration::from_secs(30), "a new registration", || {
        registered().is_some_and(|now| now.incarnation > before.incarnation)
    })
    .await;
    cluster.stop().await;
}
