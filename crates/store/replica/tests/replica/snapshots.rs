//! Tests snapshots in etcd's format, and how the replica chooses between that format and the native one.

use etcd_api::pb::etcdserverpb::{self as pb, maintenance_client::MaintenanceClient};
use etcd_api::snapshot::FORMAT_HEADER;
use etcd_snapshot::{Checksum, Item, Reader};
use replica::SnapshotFormat;
use tonic::{Code, Request, Status, Streaming};

use crate::rig::{SingleReplica, within};

/// Requests a snapshot. Unless `headers` have a user agent, the request has tonic's.
async fn snapshot(
    single: &SingleReplica,
    headers: &[(&'static str, &str)],
) -> Result<Streaming<pb::SnapshotResponse>, Status> {
    let mut request = Request::new(pb::SnapshotRequest {});
    for (name, value) in headers {
        request.metadata_mut().insert(*name, value.parse().unwrap());
    }
    Ok(MaintenanceClient::new(single.channel().await).snapshot(request).await?.into_inner())
}

/// Without the format header, every client gets the configured default.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_format_depends_on_the_header_and_the_config() {
    use SnapshotFormat::{Etcd, Native};
    for default in [Native, Etcd] {
        let single = SingleReplica::start_with(|options| options.snapshot_format = default).await;
        let other_client = ("user-agent", "grpc-go/1.80.0");
        for (headers, expected) in [
            (&[][..], default),
            (&[other_client], default),
            (&[(FORMAT_HEADER, "etcd")], Etcd),
            (&[(FORMAT_HEADER, "native"), other_client], Native),
        ] {
            let first = snapshot(&single, headers).await.unwrap().message().await.unwrap().unwrap().blob;
            let is_native = first.starts_with(b"metastore snapshot 1\n");
            // An etcd snapshot is a bbolt database, which has this magic number after the 16-byte page header.
            let is_bbolt = first[16..20] == 0xED0C_DAED_u32.to_le_bytes();
            assert_eq!(is_native, expected == Native, "{headers:?} with {default:?}");
            assert_eq!(is_bbolt, expected == Etcd, "{headers:?} with {default:?}");
        }
        let error = snapshot(&single, &[(FORMAT_HEADER, "bolt")]).await.unwrap_err();
        assert_eq!(error.code(), Code::InvalidArgument);
        assert!(error.message().ends_with(r#"must be "native" or "etcd", not "bolt""#), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_etcd_snapshot_holds_one_revision_while_writes_and_compactions_continue() {
    let mut single = SingleReplica::start().await;
    single.lease.lease_grant(pb::LeaseGrantRequest { id: -7, ttl: 600 }).await.unwrap();
    // Write more than HTTP/2's flow-control windows hold, so that the replica is still encoding during the later writes.
    for n in 0..6 {
        single.put(&format!("k{}", n % 4), &"v".repeat(1_000_000)).await;
    }
    single.kv.compact(pb::CompactionRequest { revision: 6, physical: false }).await.unwrap();
    let mut stream = snapshot(&single, &[(FORMAT_HEADER, "etcd")]).await.unwrap();
    let first = stream.message().await.unwrap().unwrap();
    let revision = single.put("k3", "later").await;
    single.kv.compact(pb::CompactionRequest { revision, physical: true }).await.unwrap();

    let (mut file, mut remaining) = (first.blob.to_vec(), first.remaining_bytes);
    while let Some(message) = within("a message", stream.message()).await.unwrap() {
        // As in etcd, `remaining_bytes` does not count the final 32-byte checksum.
        let expected = if remaining == 0 { 32 } else { remaining };
        assert_eq!(message.remaining_bytes + message.blob.len() as u64, expected);
        assert_eq!(message.header, None);
        remaining = message.remaining_bytes;
        file.extend_from_slice(&message.blob);
    }
    assert_eq!(remaining, 0);
    let path = single.dir.path().join("etcd.db");
    std::fs::write(&path, file).unwrap();
    let mut reader = Reader::open(&path, Checksum::Required).unwrap();
    let mut found = Vec::new();
    while let Some(item) = reader.next_item().unwrap() {
        found.push(match item {
            Item::Lease(lease) => format!("lease {} {} {}", lease.id, lease.ttl_s, lease.remaining_s),
            Item::Version(version) => format!("{:?}@{}", version.kv.key, version.kv.mod_revision),
            other => panic!("{other:?}"),
        });
    }
    // The six puts have the revisions 2 to 7. The compaction at 6 removed only `k0` at revision 2, and the later put
    // of `k3` is not included. The lease's remaining time of 0 means that it restarts with its full TTL.
    assert_eq!(found.join(", "), r#"lease -7 600 0, b"k1"@3, b"k2"@4, b"k3"@5, b"k0"@6, b"k1"@7"#);
    let header = reader.finish().unwrap();
    assert_eq!(header.revision, 7);
    assert_eq!(header.compact_revision, 6);
}
