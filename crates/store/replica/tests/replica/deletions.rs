//! Tests that a deletion removes Metastore's records only if it names them or says that it means them.

use etcd_api::convert::{delete_request_to_wire, txn_to_wire};
use kv_types::{DeleteRangeRequest, KeyRange, Op, Txn};
use reserved_keys::protection::including_records;
use tonic::Code;

use crate::gateway::client::post;
use crate::rig::{SingleReplica, get};

const JOB: &str = r#"{"v":1,"spec":{},"trigger":"t","state":"RUNNING"}"#;

fn deletion(range: KeyRange) -> DeleteRangeRequest {
    DeleteRangeRequest { range, prev_kv: false }
}

async fn delete(single: &mut SingleReplica, range: KeyRange) -> Result<i64, Code> {
    let response = single.kv.delete_range(delete_request_to_wire(deletion(range))).await;
    response.map(|response| response.into_inner().deleted).map_err(|status| status.code())
}

/// Writes an application's keys, which sort before the job's record.
async fn put_application_keys(single: &mut SingleReplica) {
    for number in 0..40 {
        single.put(&format!("/job/0-{number}"), r#"{"v":1,"cron":"@daily"}"#).await;
    }
}

#[tokio::test]
async fn a_range_with_records_is_deleted_only_on_purpose() {
    let mut single = SingleReplica::start().await;
    put_application_keys(&mut single).await;
    single.put("/job/1f", JOB).await;
    single.put("/job-live/1f", r#"{"v":1}"#).await;

    let from_key = KeyRange::between("/app/", "\0");
    for range in ["", "/", "/j", "/job/", "/job/1"].map(KeyRange::prefix).into_iter().chain([from_key]) {
        assert_eq!(delete(&mut single, range.clone()).await, Err(Code::FailedPrecondition), "{range:?}");
    }
    let everything = Op::DeleteRange(deletion(KeyRange::prefix("")));
    let inner = Txn { success: vec![everything.clone()], ..Txn::default() };
    let nested = Txn { success: vec![Op::Txn(inner)], ..Txn::default() };
    let rejection = single.kv.txn(txn_to_wire(nested)).await.unwrap_err();
    assert!(rejection.message().contains("metactl del --include-records"), "{rejection}");
    let all_keys = r#"{"key":"AA==","range_end":"AA=="}"#;
    let response = post(single.replica.client_addr(), "kv/deleterange", all_keys).await;
    assert_eq!((response.status, &response.body["message"]), (400, &rejection.message().into()));

    assert_eq!(delete(&mut single, KeyRange::prefix("/job/0-")).await, Ok(40));
    assert_eq!(get(&mut single.kv, "/job/1f").await.count, 1);
    single.kv.txn(txn_to_wire(including_records(everything))).await.unwrap();
    assert_eq!(get(&mut single.kv, "/job/1f").await.count, 0);
}

#[tokio::test]
async fn one_record_and_the_records_of_one_owner_are_deleted() {
    let mut single = SingleReplica::start().await;
    let owners = ["/job-output/1f/", "/flink-token/1f/", "/icp/pin/a/1.0.0/", "/flink-ha/1f/"];
    single.put("/job/1f", JOB).await;
    for owner in owners {
        single.put(&format!("{owner}key"), r#"{"v":1}"#).await;
    }
    assert_eq!(delete(&mut single, KeyRange::prefix("/flink-ha/")).await, Err(Code::FailedPrecondition));
    for range in owners.map(KeyRange::prefix).into_iter().chain([KeyRange::one("/job/1f")]) {
        assert_eq!(delete(&mut single, range).await, Ok(1));
    }
}

#[tokio::test]
async fn a_store_without_records_deletes_every_range() {
    let mut single = SingleReplica::start().await;
    put_application_keys(&mut single).await;
    single.put("/node/a", r#"{"roles":["web"]}"#).await;
    assert_eq!(delete(&mut single, KeyRange::prefix("")).await, Ok(41));
}
