//! Tests what clients and operators see of a value that has no intact copy.

use meta_api::pb::etcdserverpb as pb;
use meta_api::pb::etcdserverpb::maintenance_client::MaintenanceClient;
use meta_api::status::{member_damage, member_problem};
use meta_replica::Replica;
use tonic::Code;

use crate::disk::gauge;
use crate::rig::{Lone, PATIENCE, get, range};

async fn until_unrepaired(replica: &Replica, records: u64) {
    testkit::eventually_async(PATIENCE, "the number of unrepaired records", || async {
        let unrepaired = gauge(replica, "metastore_unrepaired_records").await;
        if unrepaired == records { Ok(()) } else { Err(unrepaired.to_string()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_value_is_reported_and_fails_only_the_requests_that_need_it() {
    let mut lone = Lone::start().await;
    for key in ["lost", "intact", "deleted"] {
        lone.put(key, &key.repeat(2000)).await;
    }
    // This moves the values to a table, and purges the log.
    MaintenanceClient::new(lone.channel().await).defragment(pb::DefragmentRequest {}).await.unwrap();
    let tables = crate::rig::options(&lone.dir).data_dir.join("tables");
    for file in tables.read_dir().unwrap().map(|file| file.unwrap().path()) {
        let mut bytes = std::fs::read(&file).unwrap();
        if let Some(at) = bytes.windows(8).position(|window| window == b"lostlost") {
            bytes[at..at + 8].fill(b'!');
            std::fs::write(&file, bytes).unwrap();
        }
    }
    let mut lone = lone.restart().await;
    let mut maintenance = MaintenanceClient::new(lone.channel().await);
    until_unrepaired(&lone.replica, 1).await;
    assert_eq!(gauge(&lone.replica, "metastore_damaged_records_total").await, 1);
    let errors = maintenance.status(pb::StatusRequest {}).await.unwrap().into_inner().errors;
    assert!(member_damage(&errors).unwrap().starts_with("1 unrepaired"), "{errors:?}");
    assert_eq!(member_problem(&errors, true), None);

    assert_eq!(lone.kv.range(range("lost", "")).await.unwrap_err().code(), Code::Unavailable);
    // Once committed, this put could never be applied.
    let keep = pb::PutRequest { key: "lost".into(), ignore_value: true, ..Default::default() };
    assert_eq!(lone.kv.put(keep).await.unwrap_err().code(), Code::Unavailable);
    assert_eq!(get(&mut lone.kv, "intact").await.kvs[0].value, "intact".repeat(2000));
    let revision = lone.put("deleted", "").await;
    lone.kv.compact(pb::CompactionRequest { revision, physical: true }).await.unwrap();
    let error = maintenance.defragment(pb::DefragmentRequest {}).await.unwrap_err();
    assert!(error.message().contains("unrepaired records"), "{error}");

    let revision = lone.put("lost", "new").await;
    lone.kv.compact(pb::CompactionRequest { revision, physical: true }).await.unwrap();
    until_unrepaired(&lone.replica, 0).await;
    maintenance.defragment(pb::DefragmentRequest {}).await.unwrap();
    lone.replica.shutdown().await;
}
