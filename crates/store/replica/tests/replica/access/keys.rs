//! Checks that a caller cannot reach a key outside its permissions, either directly or through transactions, leases and
//! watches.

use etcd_api::convert::txn_to_wire;
use etcd_api::pb::authpb::permission::Type;
use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::auth_client::AuthClient;
use etcd_api::pb::etcdserverpb::kv_client::KvClient;
use etcd_api::pb::etcdserverpb::lease_client::LeaseClient;
use futures_util::StreamExt as _;
use kv_types::{Compare, DeleteRangeRequest, KeyRange, Op, PutRequest, Txn};
use server_runtime::ByteSize;
use tls_kit::Role;
use tonic::Code;
use tonic::transport::Channel;

use super::{Store, add_user, code, enable_auth, put, read, write};
use crate::protocol::NO_HEADERS;
use crate::rig::{SINGLE_KEY, WatchStream, assert_rejected, watch_create, within};

const SECRET: &str = "/token/a";

fn on_success(op: Op) -> Txn {
    Txn { success: vec![op], ..Txn::default() }
}

fn on_failure(op: Op) -> Txn {
    Txn { failure: vec![op], ..Txn::default() }
}

/// Sends the transaction and returns its status code.
async fn txn(channel: &Channel, txn: Txn) -> Code {
    code(within("a transaction", KvClient::new(channel.clone()).txn(txn_to_wire(txn))).await)
}

/// Enables authentication and connects as a node and as a store user. Both may access `/job/` but not [`SECRET`].
async fn restricted_callers(store: &Store) -> [Channel; 2] {
    enable_auth(store.as_role(Role::Admin)).await;
    [store.as_role(Role::Node), store.as_user("alice")]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_role_reaches_only_its_prefixes() {
    let store = Store::secured().await;
    let (node, dispatcher) = (store.as_role(Role::Node), store.as_role(Role::Dispatcher));
    // The expected access of the node and of the dispatcher: r is read, w is write.
    for (key, expected) in [
        ("/job/a", ["rw", "rw"]),
        ("/icp/unit/a/1", ["rw", "rw"]),
        ("/node/n1", ["rw", "rw"]),
        ("/node-drain/n1", ["r", "rw"]),
        ("/node-seen/n1", ["rw", "rw"]),
        ("/cluster-frozen/1", ["r", "r"]),
        ("/run/a", ["", "rw"]),
        ("/jar/a", ["", "rw"]),
        (SECRET, ["", "r"]),
        ("/jobs", ["", ""]),
        ("/registry/secrets/a", ["", ""]),
    ] {
        for (channel, expected) in [&node, &dispatcher].into_iter().zip(expected) {
            let code_for = |access| if expected.contains(access) { Code::Ok } else { Code::PermissionDenied };
            assert_eq!(read(channel, key, NO_HEADERS).await, code_for('r'), "{key}");
            assert_eq!(write(channel, key, NO_HEADERS).await, code_for('w'), "{key}");
        }
    }
}

/// Guards against etcd's CVE-2026-33343: permissions must also apply inside nested transactions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_branch_and_compare_of_a_nested_transaction_is_checked() {
    let store = Store::secured().await;
    for channel in restricted_callers(&store).await {
        for (key, expected) in [("/job/a", Code::Ok), (SECRET, Code::PermissionDenied)] {
            let compare = Txn { compare: vec![Compare::absent(key)], ..Txn::default() };
            let write = Op::put(key, "");
            for inner in [
                on_success(Op::get(key)),
                on_failure(Op::get(key)),
                on_success(write),
                on_failure(Op::delete(key)),
                compare,
            ] {
                let deep = on_success(Op::Txn(on_failure(Op::Txn(on_success(Op::Txn(inner.clone()))))));
                assert_eq!(txn(&channel, inner).await, expected, "{key}");
                assert_eq!(txn(&channel, deep).await, expected, "{key}");
            }
        }
        // A range that starts at a permitted key but extends beyond the permitted prefix is denied.
        for end in ["\0", "/token0"] {
            let delete = DeleteRangeRequest { range: KeyRange::between("/job/", end), prev_kv: false };
            assert_eq!(txn(&channel, on_success(Op::DeleteRange(delete))).await, Code::PermissionDenied);
        }
    }
}

/// Guards against etcd's CVE-2026-44283: `prev_kv` must need its permission inside a transaction too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn prev_kv_needs_read_permission() {
    let store = Store::secured().await;
    add_user(store.as_role(Role::Admin), "writer", &[(Type::Write, "k", SINGLE_KEY)]).await;
    enable_auth(store.as_role(Role::Admin)).await;
    let writer = store.as_user("writer");
    for (prev_kv, expected) in [(false, Code::Ok), (true, Code::PermissionDenied)] {
        let put = Op::Put(PutRequest { key: "k".into(), prev_kv, ..PutRequest::default() });
        let delete = Op::DeleteRange(DeleteRangeRequest { range: KeyRange::one("k"), prev_kv });
        for op in [put, delete] {
            assert_eq!(txn(&writer, on_success(Op::Txn(on_success(op)))).await, expected);
        }
    }
}

/// Guards against two etcd CVEs. A put in a transaction must need the permission for its lease (CVE-2026-44283), and a
/// lease must not list keys that the caller may not read (CVE-2023-32082).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_gives_no_access_to_the_keys_of_others() {
    let store = Store::secured().await;
    let admin = store.as_role(Role::Admin);
    // The admin attaches the secret key to one lease. Each restricted caller grants the other lease for itself.
    let (secret_lease, own_lease) = (7, 8);
    LeaseClient::new(admin.clone())
        .lease_grant(pb::LeaseGrantRequest { ttl: 600, id: secret_lease })
        .await
        .unwrap();
    KvClient::new(admin.clone()).put(put(SECRET, secret_lease)).await.unwrap();
    let revoked_by_dispatcher = LeaseClient::new(store.as_role(Role::Dispatcher))
        .lease_revoke(pb::LeaseRevokeRequest { id: secret_lease })
        .await;
    assert_eq!(code(revoked_by_dispatcher), Code::PermissionDenied);
    for channel in restricted_callers(&store).await {
        let mut lease = LeaseClient::new(channel.clone());
        lease.lease_grant(pb::LeaseGrantRequest { ttl: 600, id: own_lease }).await.unwrap();
        for (id, expected) in [(secret_lease, Code::PermissionDenied), (own_lease, Code::Ok)] {
            assert_eq!(txn(&channel, on_success(Op::put_leased("/job/a", "", id))).await, expected);
            let with_keys = pb::LeaseTimeToLiveRequest { id, keys: true };
            assert_eq!(code(lease.lease_time_to_live(with_keys).await), expected);
            let renewals = lease.lease_keep_alive(tokio_stream::once(pb::LeaseKeepAliveRequest { id })).await;
            assert_eq!(code(renewals.unwrap().into_inner().message().await), expected);
            assert_eq!(code(lease.lease_revoke(pb::LeaseRevokeRequest { id }).await), expected);
        }
        assert_eq!(code(lease.lease_leases(pb::LeaseLeasesRequest {}).await), Code::PermissionDenied);
    }
    assert_eq!(crate::rig::get(&mut KvClient::new(admin), SECRET).await.count, 1);
}

/// Guards against etcd's CVE-2026-73499: a watch must not reach beyond the permitted keys.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_beyond_the_permitted_keys_is_canceled() {
    let store = Store::secured().await;
    add_user(store.as_role(Role::Admin), "one-key", &[(Type::Read, "/job/a", SINGLE_KEY)]).await;
    let [node, _] = restricted_callers(&store).await;
    for channel in [node, store.as_user("one-key")] {
        let mut watch_stream = WatchStream::open(channel).await;
        // Each range starts or ends outside the keys that the caller may read. The end "\0" means no upper bound.
        for (key, end) in [
            ("/job/a", "\0"),
            ("", SINGLE_KEY),
            ("", "\0"),
            ("/", "0"),
            ("/job/a", "/token0"),
            (SECRET, SINGLE_KEY),
        ] {
            watch_stream.create(pb::WatchCreateRequest { start_revision: 1, ..watch_create(key, end) });
            let response = watch_stream.next().await;
            assert!(
                response.canceled && response.cancel_reason.ends_with("permission denied"),
                "{response:?}"
            );
        }
        // The same stream still accepts a permitted watch.
        watch_stream.watch("/job/a", SINGLE_KEY).await;
    }
}

/// A certificate role may watch a range that starts and ends in prefixes that it may read. The replica drops the events
/// of the other keys in that range.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_across_prefixes_hides_the_keys_between_them() {
    let store = Store::secured().await;
    let admin = store.as_role(Role::Admin);
    // The watched range covers all three keys. A dispatcher may read `/jar/` and `/job/`, and a node only `/job/`.
    let write_three_keys = async || {
        let success = ["/jar/a", "/kubernetes/secret", "/job/a"].map(|key| Op::put(key, "")).into();
        assert_eq!(txn(&admin, Txn { success, ..Txn::default() }).await, Code::Ok);
    };
    write_three_keys().await;
    // Watches of one range share their encoded responses. The admin's unfiltered watch comes first, so that its
    // response would leak to the others if they reused it.
    let mut watches = Vec::new();
    for (role, visible) in [(Role::Admin, 3), (Role::Dispatcher, 2), (Role::Node, 1)] {
        let mut watch_stream = WatchStream::open(store.as_role(role)).await;
        watch_stream.watch_from_revision(1, "/icp/", "/node0").await;
        assert_eq!(watch_stream.next().await.events.len(), visible, "history of {role}");
        watches.push((watch_stream, visible));
    }
    write_three_keys().await;
    for (watch_stream, visible) in &mut watches {
        let events = within("events", watch_stream.responses.next()).await.unwrap().unwrap().events;
        assert_eq!(events.len(), *visible);
        assert_eq!(events.last().unwrap().kv.as_ref().unwrap().key, "/job/a");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_role_keeps_writing_while_authentication_and_the_root_password_change() {
    let store = Store::secured().await;
    let (admin, node) = (store.as_role(Role::Admin), store.as_role(Role::Node));
    let changes = async {
        enable_auth(admin.clone()).await;
        let mut auth = AuthClient::new(admin.clone());
        for _ in 0..10 {
            let change = pb::AuthUserChangePasswordRequest { name: "root".into(), ..Default::default() };
            auth.user_change_password(change).await.unwrap();
            // The replica retries a write that races with a change. Waiting for this write spaces the changes out, so that
            // no concurrent write runs out of retries.
            assert_eq!(write(&node, "/job/b", NO_HEADERS).await, Code::Ok);
        }
    };
    let writes = async {
        for _ in 0..100_000 {
            assert_eq!(write(&node, "/job/a", NO_HEADERS).await, Code::Ok);
        }
    };
    // The writes are background load. The test ends when the changes are done.
    tokio::select! { () = changes => {}, () = writes => {} }
}

/// etcd has had a bug where the cost of a transaction ignored its nested operations.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nested_operations_count_against_the_limits() {
    let store = Store::start(|options| {
        options.txn_ops = 8;
        options.quota = ByteSize(4_096);
    })
    .await;
    let mut kv = KvClient::new(store.anonymous());
    let reads = Txn { success: vec![Op::get("k"); 8], ..Txn::default() };
    kv.txn(txn_to_wire(reads.clone())).await.unwrap();
    // The nested transaction itself counts as a ninth operation.
    let nested = kv.txn(txn_to_wire(on_success(Op::Txn(reads)))).await;
    assert_rejected(nested, Code::InvalidArgument, "etcdserver: too many operations in txn request");
    let large = |key| txn_to_wire(on_success(Op::Txn(on_success(Op::put(key, vec![0; 8_192])))));
    // The quota may admit the write that crosses it.
    let _ = kv.txn(large("a")).await;
    assert_rejected(
        kv.txn(large("b")).await,
        Code::ResourceExhausted,
        "etcdserver: mvcc: database space exceeded",
    );
}
