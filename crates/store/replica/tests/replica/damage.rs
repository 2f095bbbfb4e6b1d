//! Tests what clients and operators see when a value is damaged on disk and has no intact copy.

use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::maintenance_client::MaintenanceClient;
use etcd_api::status::{member_damage, member_problem};
use replica::Replica;
use tonic::Code;

use crate::disk::gauge;
use crate::rig::{SINGLE_KEY, SingleReplica, TIMEOUT, get, range};

async fn wait_for_unrepaired_records(replica: &Replica, records: u64) {
    testkit::eventually_async(TIMEOUT, "the number of unrepaired records", || async {
        let unrepaired = gauge(replica, "metastore_unrepaired_records").await;
        if unrepaired == records { Ok(()) } else { Err(unrepaired.to_string()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_value_is_reported_and_fails_only_the_requests_that_need_it() {
    let mut single = SingleReplica::start().await;
    for key in ["lost", "intact", "deleted"] {
        single.put(key, &key.repeat(2000)).await;
    }
    // This moves the values to a table, and purges the log.
    MaintenanceClient::new(single.channel().await).defragment(pb::DefragmentRequest {}).await.unwrap();
    // Corrupt the value of "lost" in the table.
    let tables = crate::rig::options(&single.dir).data_dir.join("tables");
    for file in tables.read_dir().unwrap().map(|file| file.unwrap().path()) {
        let mut bytes = std::fs::read(&file).unwrap();
        if let Some(at) = bytes.windows(8).position(|window| window == b"lostlost") {
            bytes[at..at + 8].fill(b'!');
            std::fs::write(&file, bytes).unwrap();
        }
    }
    let mut single = single.restart().await;
    let mut maintenance = MaintenanceClient::new(single.channel().await);
    wait_for_unrepaired_records(&single.replica, 1).await;
    assert_eq!(gauge(&single.replica, "metastore_damaged_records_total").await, 1);
    let errors = maintenance.status(pb::StatusRequest {}).await.unwrap().into_inner().errors;
    assert!(member_damage(&errors).unwrap().starts_with("1 unrepaired"), "{errors:?}");
    let cluster_serves = true;
    assert_eq!(member_problem(&errors, cluster_serves), None, "a member with damage still serves");

    // Requests that need the value fail, and others succeed.
    assert_eq!(single.kv.range(range("lost", SINGLE_KEY)).await.unwrap_err().code(), Code::Unavailable);
    // A put that keeps the old value is rejected up front, because it could never be applied once committed.
    let keep_value = pb::PutRequest { key: "lost".into(), ignore_value: true, ..Default::default() };
    assert_eq!(single.kv.put(keep_value).await.unwrap_err().code(), Code::Unavailable);
    assert_eq!(get(&mut single.kv, "intact").await.kvs[0].value, "intact".repeat(2000));
    // Make a value in the table obsolete. A defragmentation must now merge that table, which fails while it has damage.
    let revision = single.put("deleted", "").await;
    single.kv.compact(pb::CompactionRequest { revision, physical: true }).await.unwrap();
    let error = maintenance.defragment(pb::DefragmentRequest {}).await.unwrap_err();
    assert!(error.message().contains("unrepaired records"), "{error}");

    // Overwriting the key and compacting its history removes the damaged record.
    let revision = single.put("lost", "new").await;
    single.kv.compact(pb::CompactionRequest { revision, physical: true }).await.unwrap();
    wait_for_unrepaired_records(&single.replica, 0).await;
    maintenance.defragment(pb::DefragmentRequest {}).await.unwrap();
    single.replica.shutdown().await;
}
