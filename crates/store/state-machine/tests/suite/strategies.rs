//! Generates random commands and requests for the state machine's property tests. All use the same few keys and leases,
//! so that they conflict. Some are invalid on purpose. In `prop_oneof!`, the number before `=>` is a weight.

use bytes::Bytes;
use kv_types::{
    Alarm, AlarmKind, Command, Compare, CompareResult, CompareTarget, DeleteRangeRequest, Identity, KeyRange,
    LeaseId, Op, PutRequest, RangeRequest, SortOrder, SortTarget, Txn,
};
use proptest::prelude::*;

use crate::rig::NO_LEASE;

/// Keys that test the edges of ranges: some are prefixes of others, or contain the lowest or the highest byte.
const KEYS: [&[u8]; 12] =
    [b"\0", b"a", b"a\0", b"a\0\x01", b"a\x01", b"aa", b"ab", b"b", b"b\xff", b"c", b"d/1", b"d/2"];

pub(crate) fn key() -> impl Strategy<Value = Bytes> {
    prop_oneof![
        40 => (0..KEYS.len()).prop_map(|index| Bytes::from_static(KEYS[index])),
        1 => Just(Bytes::new()), // The empty key is invalid.
    ]
}

pub(crate) fn range() -> impl Strategy<Value = KeyRange> {
    prop_oneof![
        3 => key().prop_map(KeyRange::one),
        2 => key().prop_map(KeyRange::prefix),
        2 => (key(), key()).prop_map(|(key, end)| KeyRange { key, end }),
        2 => key().prop_map(|key| KeyRange { key, end: Bytes::from_static(b"\0") }), // Every key from `key` on.
    ]
}

fn value() -> impl Strategy<Value = Bytes> {
    proptest::collection::vec(0..3u8, 0..3).prop_map(Bytes::from)
}

pub(crate) fn lease() -> impl Strategy<Value = LeaseId> {
    prop_oneof![Just(-7), Just(1), Just(2), Just(3), Just(9)]
}

fn put() -> impl Strategy<Value = PutRequest> {
    let lease = prop_oneof![3 => Just(NO_LEASE), 2 => lease()];
    let rarely = || proptest::bool::weighted(0.1);
    (key(), value(), lease, any::<bool>(), rarely(), rarely()).prop_map(
        |(key, value, lease, prev_kv, ignore_value, ignore_lease)| PutRequest {
            // `ignore_value` requires an empty value, and `ignore_lease` no lease. The key's length serves as a coin
            // toss: keys of at most one byte break that rule, so that some puts are invalid.
            value: if ignore_value && key.len() > 1 { Bytes::new() } else { value },
            lease: if ignore_lease && key.len() > 1 { NO_LEASE } else { lease },
            key,
            prev_kv,
            ignore_value,
            ignore_lease,
        },
    )
}

fn delete() -> impl Strategy<Value = DeleteRangeRequest> {
    (range(), any::<bool>()).prop_map(|(range, prev_kv)| DeleteRangeRequest { range, prev_kv })
}

/// The generated offset of a request that names no revision.
pub(crate) const NO_REVISION: i64 = i64::MAX;

/// The current revision is unknown here, so `revision` is an offset, which `against_model` converts to a real revision:
/// 0 is the next revision, 1 the current one, and 2 the one before.
pub(crate) fn range_request() -> impl Strategy<Value = RangeRequest> {
    let revision_filter = || prop_oneof![4 => Just(0i64), 1 => 1..40i64];
    let order = prop_oneof![Just(SortOrder::None), Just(SortOrder::Ascend), Just(SortOrder::Descend)];
    let target = prop_oneof![
        2 => Just(SortTarget::Key),
        1 => Just(SortTarget::Version),
        1 => Just(SortTarget::Create),
        1 => Just(SortTarget::Mod),
        1 => Just(SortTarget::Value),
    ];
    let revision = prop_oneof![2 => Just(NO_REVISION), 2 => 0..30i64];
    let flags = (proptest::bool::weighted(0.1), proptest::bool::weighted(0.2));
    let filters = (revision_filter(), revision_filter(), revision_filter(), revision_filter());
    (range(), -1..5i64, revision, order, target, flags, filters).prop_map(
        |(range, limit, revision, sort_order, sort_target, (count_only, keys_only), filters)| {
            let (min_mod_revision, max_mod_revision, min_create_revision, max_create_revision) = filters;
            RangeRequest {
                range,
                limit,
                revision,
                sort_order,
                sort_target,
                serializable: false,
                count_only,
                keys_only,
                min_mod_revision,
                max_mod_revision,
                min_create_revision,
                max_create_revision,
            }
        },
    )
}

fn compare() -> impl Strategy<Value = Compare> {
    let result = prop_oneof![
        Just(CompareResult::Equal),
        Just(CompareResult::NotEqual),
        Just(CompareResult::Greater),
        Just(CompareResult::Less),
    ];
    let target = prop_oneof![
        (0..4i64).prop_map(CompareTarget::Version),
        (0..30i64).prop_map(CompareTarget::CreateRevision),
        (0..30i64).prop_map(CompareTarget::ModRevision),
        value().prop_map(CompareTarget::Value),
        lease().prop_map(CompareTarget::Lease),
    ];
    (range(), result, target).prop_map(|(range, result, target)| Compare { range, result, target })
}

fn read() -> impl Strategy<Value = Op> {
    range_request().prop_map(Op::Range)
}

fn leaf_op() -> impl Strategy<Value = Op> {
    prop_oneof![2 => read(), 3 => put().prop_map(Op::Put), 1 => delete().prop_map(Op::DeleteRange)]
}

fn txn_of(op: impl Strategy<Value = Op> + Clone) -> impl Strategy<Value = Txn> {
    let branch = || proptest::collection::vec(op.clone(), 0..4);
    (proptest::collection::vec(compare(), 0..3), branch(), branch())
        .prop_map(|(compare, success, failure)| Txn { compare, success, failure })
}

pub(crate) fn reading_txn() -> impl Strategy<Value = Txn> {
    txn_of(read().boxed())
}

/// A transaction with nested ones.
pub(crate) fn txn() -> impl Strategy<Value = Txn> {
    let (max_depth, total_ops, ops_per_branch) = (2, 8, 4);
    let op = leaf_op().boxed().prop_recursive(
        max_depth,
        total_ops,
        ops_per_branch,
        |inner| prop_oneof![3 => leaf_op(), 1 => txn_of(inner).prop_map(Op::Txn)],
    );
    txn_of(op)
}

fn alarm() -> impl Strategy<Value = Alarm> {
    let kind = prop_oneof![Just(AlarmKind::NoSpace), Just(AlarmKind::Corrupt), Just(AlarmKind::DiskFull)];
    (1..3u64, kind).prop_map(|(member, kind)| Alarm { member, kind })
}

pub(crate) fn command() -> impl Strategy<Value = Command> {
    let identity = || Identity { user: "u".into(), since: 2 }; // `since` is the auth revision of the password.
    let as_user = move |command| Command::AsUser { who: identity(), command: Box::new(command) };
    prop_oneof![9 => anonymous_command(), 1 => anonymous_command().prop_map(as_user)]
}

/// `LeaseExpire::term` is an offset: the test subtracts it from the current term.
fn anonymous_command() -> impl Strategy<Value = Command> {
    let ids = || proptest::collection::vec(lease(), 0..4);
    prop_oneof![
        12 => put().prop_map(Command::Put),
        5 => delete().prop_map(Command::DeleteRange),
        8 => txn().prop_map(Command::Txn),
        2 => (0..25i64).prop_map(Command::Compact), // An offset, as in `range_request`.
        4 => (prop_oneof![lease(), Just(0)], -1..6i64).prop_map(|(id, ttl)| Command::LeaseGrant { id, ttl }),
        1 => lease().prop_map(|id| Command::LeaseRevoke { id }),
        1 => ids().prop_map(|ids| Command::LeaseKeepAlive { ids }),
        2 => (0..2u64, ids()).prop_map(|(terms_ago, ids)| Command::LeaseExpire { term: terms_ago, ids }),
        1 => Just(Command::LeaseTick), // Only advances the clock of the leases.
        1 => (1..3u64, 0..3u32).prop_map(|(cluster_id, feature_level)| Command::SetCluster {
            cluster_id,
            name: Bytes::from_static(b"c"),
            feature_level,
        }),
        1 => (alarm(), any::<bool>()).prop_map(|(alarm, raised)| Command::SetAlarm { alarm, raised }),
    ]
}
