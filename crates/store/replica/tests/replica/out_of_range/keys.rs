//! Out-of-range cases for Range, RangeStream, Put, DeleteRange and Compact.
//!
//! Nothing is asserted here. Each case adds its response to a transcript, which the test in `mod.rs` compares with etcd's
//! recorded responses in `testdata/etcd-3.7.3/out-of-range.txt`. The labels of the cases are the keys of that recording.

use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::kv_client::KvClient;
use tonic::transport::Channel;
use tonic::{Response, Status};

use super::{Transcript, no_details};

/// Larger than the request size limit, but smaller than the gRPC message limit.
const OVERSIZED_BYTES: usize = 1_700_000;

/// A case: its label in the recording, and the change that it makes to a valid request.
type Change<T> = (&'static str, fn(&mut T));

/// Each case changes a range request over the keys `k1` to `k5`.
/// The store is at revision 6 and is compacted at revision 3.
const RANGES: &[Change<pb::RangeRequest>] = &[
    ("as it is", |_| ()), // The valid request, unchanged.
    ("key empty", |r| r.key = "".into()),
    ("key and end empty", |r| (r.key, r.range_end) = ("".into(), "".into())),
    ("key too long", |r| r.key = vec![b'k'; OVERSIZED_BYTES].into()),
    ("end before key", |r| r.range_end = "K".into()), // Upper case sorts before lower case.
    ("end = key", |r| r.range_end = "k".into()),
    ("end 0 byte", |r| r.range_end = vec![0].into()), // All keys from `k` on.
    ("limit -1", |r| r.limit = -1),
    ("limit min", |r| r.limit = i64::MIN),
    ("limit max", |r| r.limit = i64::MAX),
    ("revision -1", |r| r.revision = -1),
    ("revision min", |r| r.revision = i64::MIN),
    ("revision max", |r| r.revision = i64::MAX),
    ("revision next", |r| r.revision = 7),
    ("revision compacted", |r| r.revision = 2),
    ("revision 1", |r| r.revision = 1),
    // The valid sort orders are 0 to 2, and the valid sort targets are 0 to 4.
    ("sort order -1", |r| r.sort_order = -1),
    ("sort order 3", |r| r.sort_order = 3),
    ("sort order max", |r| r.sort_order = i32::MAX),
    ("sort target -1", |r| r.sort_target = -1),
    ("sort target 5", |r| r.sort_target = 5),
    ("sort target min", |r| r.sort_target = i32::MIN),
    ("keys_only and count_only", |r| (r.keys_only, r.count_only) = (true, true)),
    ("count_only and limit -1", |r| (r.count_only, r.limit) = (true, -1)),
    ("min_mod -1", |r| r.min_mod_revision = -1),
    ("min_mod max", |r| r.min_mod_revision = i64::MAX),
    ("max_mod -1", |r| r.max_mod_revision = -1),
    ("max_mod min", |r| r.max_mod_revision = i64::MIN),
    ("min_create -1", |r| r.min_create_revision = -1),
    ("min_create max", |r| r.min_create_revision = i64::MAX),
    ("max_create -1", |r| r.max_create_revision = -1),
    ("min_mod above max_mod", |r| (r.min_mod_revision, r.max_mod_revision) = (5, 4)),
    ("min_create above max_create", |r| (r.min_create_revision, r.max_create_revision) = (5, 4)),
    ("serializable, revision max", |r| (r.serializable, r.revision) = (true, i64::MAX)),
    ("serializable, key empty", |r| (r.serializable, r.key) = (true, "".into())),
];

/// Each case changes a put of the key `p`, which does not exist. "without a key" in a label refers to that.
const PUTS: &[Change<pb::PutRequest>] = &[
    ("key empty", |p| p.key = "".into()),
    ("key too long", |p| p.key = vec![b'k'; OVERSIZED_BYTES].into()),
    ("value too long", |p| p.value = vec![b'v'; OVERSIZED_BYTES].into()),
    ("lease -1", |p| p.lease = -1),
    ("lease min", |p| p.lease = i64::MIN),
    ("lease max", |p| p.lease = i64::MAX),
    ("ignore_value with a value", |p| p.ignore_value = true),
    ("ignore_value without a key", |p| (p.ignore_value, p.value) = (true, "".into())),
    ("ignore_lease with a lease", |p| (p.ignore_lease, p.lease) = (true, 1)),
    ("ignore_lease without a key", |p| p.ignore_lease = true),
    // `ignore_value` and `ignore_lease` are set, and the request has both a value and a lease.
    ("both ignored, with both", |p| (p.ignore_value, p.ignore_lease, p.lease) = (true, true, 1)),
    ("key empty, lease unknown", |p| (p.key, p.lease) = ("".into(), 1)),
];

const DELETES: &[Change<pb::DeleteRangeRequest>] = &[
    ("key empty", |d| d.key = "".into()),
    ("key empty, end 0 byte", |d| (d.key, d.range_end) = ("".into(), vec![0].into())),
    ("key too long", |d| d.key = vec![b'k'; OVERSIZED_BYTES].into()),
    ("end too long", |d| d.range_end = vec![b'a'; OVERSIZED_BYTES].into()),
    ("end before key", |d| d.range_end = "K".into()), // Upper case sorts before lower case.
    ("end = key", |d| d.range_end = "k".into()),
];

/// The revisions to compact at. Each is already compacted or is in the future.
const COMPACTIONS: &[i64] = &[i64::MIN, -1, 0, 1, 3, 7, i64::MAX];

fn show_range(response: pb::RangeResponse) -> String {
    format!("count {} keys {} more {}", response.count, response.kvs.len(), response.more)
}

/// Calls `RangeStream` and merges all chunks into one response.
async fn stream(
    kv: &mut KvClient<Channel>,
    request: pb::RangeRequest,
) -> Result<Response<pb::RangeResponse>, Status> {
    let mut chunks = kv.range_stream(request).await?.into_inner();
    let mut all = pb::RangeResponse::default();
    while let Some(chunk) = chunks.message().await? {
        let chunk = chunk.range_response.unwrap_or_default();
        all.kvs.extend(chunk.kvs);
        all.count = all.count.max(chunk.count);
        all.more |= chunk.more;
    }
    Ok(Response::new(all))
}

pub(crate) async fn run_cases(transcript: &mut Transcript) {
    let mut kv = KvClient::new(transcript.channel.clone());
    for key in ["k1", "k2", "k3", "k4", "k5"] {
        kv.put(pb::PutRequest { key: key.into(), value: "v".into(), ..Default::default() }).await.unwrap();
    }
    kv.compact(pb::CompactionRequest { revision: 3, physical: false }).await.unwrap();
    for (case, change) in RANGES {
        let mut request = pb::RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
        change(&mut request);
        transcript.record(format!("Range: {case}"), kv.range(request.clone()), show_range).await;
        transcript.record(format!("RangeStream: {case}"), stream(&mut kv, request), show_range).await;
    }
    for (case, change) in PUTS {
        let mut request = pb::PutRequest { key: "p".into(), value: "v".into(), ..Default::default() };
        change(&mut request);
        transcript.record(format!("Put: {case}"), kv.put(request), no_details).await;
    }
    for (case, change) in DELETES {
        let mut request = pb::DeleteRangeRequest { key: "k".into(), ..Default::default() };
        change(&mut request);
        transcript
            .record(format!("DeleteRange: {case}"), kv.delete_range(request), |d| {
                format!("deleted {}", d.deleted)
            })
            .await;
    }
    for revision in COMPACTIONS {
        let request = pb::CompactionRequest { revision: *revision, physical: true };
        transcript.record(format!("Compact: revision {revision}"), kv.compact(request), no_details).await;
    }
}

/// Repeats the valid range request, to show that the server still works after all other cases.
pub(crate) async fn run_final_read(transcript: &mut Transcript) {
    let mut kv = KvClient::new(transcript.channel.clone());
    let request = pb::RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
    transcript.record("Range: at the end".to_owned(), kv.range(request), show_range).await;
}
