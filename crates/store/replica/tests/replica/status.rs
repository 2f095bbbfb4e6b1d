//! Tests the `Status` call: it does not deadlock under concurrent writes, and it never reports a size of zero.

use std::sync::mpsc;
use std::time::Duration;

use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::maintenance_client::MaintenanceClient;

use crate::rig::{SingleReplica, put};

/// The limit on the whole workload, which normally takes a few seconds.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A handler that borrows a `tokio::sync::watch` value twice deadlocks if a sender starts to wait between the two borrows.
/// Such a deadlock blocks the runtime's threads, so the workload runs on its own thread and the timeout is enforced from
/// outside.
#[test]
fn status_calls_do_not_deadlock_with_concurrent_writes() {
    let (done_sender, done_receiver) = mpsc::channel();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(4).enable_all().build();
        runtime.expect("a runtime").block_on(poll_status_while_writing());
        done_sender.send(()).expect("the test thread is receiving");
    });
    done_receiver.recv_timeout(TIMEOUT).expect("all Status and Put calls must complete");
}

async fn poll_status_while_writing() {
    let single = SingleReplica::start().await;
    let channel = single.channel().await;
    let pollers = (0..8).map(|_| {
        let mut client = MaintenanceClient::new(channel.clone());
        tokio::spawn(async move {
            for _ in 0..1_000 {
                client.status(pb::StatusRequest {}).await.expect("a status");
            }
        })
    });
    let mut tasks: Vec<_> = pollers.collect();
    for writer in 0..8 {
        let mut client = single.kv.clone();
        tasks.push(tokio::spawn(async move {
            for i in 0..300 {
                put(&mut client, &format!("k{writer}"), &i.to_string()).await;
            }
        }));
    }
    for task in tasks {
        task.await.expect("the task must not panic");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_store_reports_a_size_that_etcdctl_can_divide_by() {
    let single = SingleReplica::start().await;
    let status = MaintenanceClient::new(single.channel().await).status(pb::StatusRequest {}).await.unwrap();
    assert!(status.get_ref().db_size > 0, "{status:?}");
}
