//! Generates the random etcd API calls that the differential test sends to both etcd and Metastore. The calls share a few
//! keys, so that they conflict. Some have an invalid field. `CollectEvents` and `CancelWatch` wait for a progress
//! notification, so the generator sends neither while a watch has a start revision in the future.

use std::collections::VecDeque;

use bytes::Bytes;
use etcd_api::pb::etcdserverpb as pb;
use pb::compare::TargetUnion;
use pb::request_op::Request;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::double_writes;
use crate::server::{Call, CallResult, Reply};

/// Number of keys. It is small because etcd's sort is unstable above twelve keys.
const KEYS: u8 = 10;
/// Every stream watches this key, so that it always has a watch and gets progress notifications.
pub(crate) const ANCHOR_KEY: &str = "~anchor";
const LEASE_ID_COUNT: i64 = 8;
/// Outlasts the test, because the two stores would expire a lease at different times.
const LEASE_TTL_SECONDS: i64 = 100_000;
/// Probability that a field gets a boundary or invalid value.
const EDGE_CASE_PROBABILITY: f64 = 0.01;
const MAX_TXN_DEPTH: u32 = 3;

pub(crate) struct Generator {
    rng: StdRng,
    /// Follow-up calls, which are sent before any new random call.
    queued: VecDeque<Call>,
    /// The store's revision in the last response.
    revision: i64,
    has_watch_stream: bool,
    /// The highest start revision of a watch. etcd sends no progress notification until the store reaches it.
    max_start_revision: i64,
}

impl Generator {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            rng: StdRng::seed_from_u64(seed),
            queued: VecDeque::new(),
            revision: 1,
            has_watch_stream: false,
            max_start_revision: 0,
        }
    }

    pub(crate) fn observe(&mut self, response: &CallResult) {
        if let Some(revision) = response.as_ref().ok().and_then(Reply::revision) {
            self.revision = revision;
        }
    }

    pub(crate) fn next_call(&mut self) -> Call {
        if let Some(call) = self.queued.pop_front() {
            return call;
        }
        match self.rng.random_range(0..1000) {
            0..280 => Call::Put(self.put()),
            280..480 => Call::Range(self.range()),
            480..510 => {
                // Avoid a sort target without a sort order: etcd then sorts each chunk separately, and loses keys.
                let range = self.range();
                let sort_target = if range.sort_order == 0 { 0 } else { range.sort_target };
                Call::RangeStream(pb::RangeRequest { sort_target, ..range })
            }
            510..590 => Call::DeleteRange(self.delete()),
            590..800 => loop {
                let txn = self.txn(0);
                if !double_writes::writes_twice(&txn) {
                    return Call::Txn(txn);
                }
            },
            800..820 => {
                let revision = self.past_revision();
                Call::Compact(pb::CompactionRequest { revision, physical: self.rng.random_bool(0.1) })
            }
            820..900 => self.lease_call(),
            900..910 => Call::HashKv(pb::HashKvRequest { revision: self.past_revision() }),
            910..915 => Call::Members(self.rng.random()),
            915..920 => Call::Status,
            920..925 => Call::Alarm(pb::AlarmRequest { action: 0, ..Default::default() }), // 0 lists the alarms.
            925 => self.large_values(),
            926 => Call::Txn(self.invalid_compare()),
            _ => self.watch_call(),
        }
    }

    fn lease_call(&mut self) -> Call {
        let id = self.lease();
        match self.rng.random_range(0..10) {
            0..3 => {
                let ttl = self.or_edge_case(LEASE_TTL_SECONDS);
                if ttl < LEASE_TTL_SECONDS {
                    self.queued.push_back(Call::Revoke(pb::LeaseRevokeRequest { id })); // Before it can expire.
                }
                Call::Grant(pb::LeaseGrantRequest { ttl, id: if id == 0 { 1 } else { id } }) // 0 lets the store choose.
            }
            3 => Call::GrantWithServerId(self.or_edge_case(LEASE_TTL_SECONDS)),
            4 => Call::KeepAlive(pb::LeaseKeepAliveRequest { id }),
            5 | 6 => Call::Revoke(pb::LeaseRevokeRequest { id }),
            7 | 8 => Call::TimeToLive(pb::LeaseTimeToLiveRequest { id, keys: self.rng.random() }),
            _ => Call::Leases,
        }
    }

    fn watch_call(&mut self) -> Call {
        if !self.has_watch_stream || self.rng.random_bool(0.05) {
            self.has_watch_stream = true;
            self.max_start_revision = 0;
            return Call::OpenWatchStream;
        }
        match self.rng.random_range(0..10) {
            4 if self.revision >= self.max_start_revision => Call::CancelWatch(self.rng.random_range(0..9)),
            5.. if self.revision >= self.max_start_revision => Call::CollectEvents,
            _ => Call::Watch(self.watch()),
        }
    }

    /// Queues puts that together exceed the size of one watch response, a watch that reads them, and their deletion.
    fn large_values(&mut self) -> Call {
        if !self.has_watch_stream || self.max_start_revision > self.revision {
            return Call::Status; // A harmless substitute, because events cannot be collected now.
        }
        let start_revision = self.revision + 1;
        for key in ["large1", "large2", "large3"] {
            let value = Bytes::from(vec![b'x'; 900_000]);
            self.queued.push_back(Call::Put(pb::PutRequest { key: key.into(), value, ..Default::default() }));
        }
        let watch = pb::WatchCreateRequest {
            key: "large".into(),
            range_end: "largf".into(), // The end of the prefix `large`.
            start_revision,
            fragment: self.rng.random(),
            ..Default::default()
        };
        let delete =
            pb::DeleteRangeRequest { key: "large".into(), range_end: "largf".into(), prev_kv: false };
        self.queued.extend([Call::Watch(watch), Call::CollectEvents, Call::DeleteRange(delete)]);
        Call::CollectEvents
    }

    fn watch(&mut self) -> pb::WatchCreateRequest {
        let (key, range_end) = self.key_range();
        let start_revision = match self.rng.random_range(0..4) {
            0 | 1 => 0, // From now on.
            // From the past. Collect the events at once, or a later compaction would race with the watch's catch-up.
            2 if self.max_start_revision <= self.revision => {
                // The write advances the revision, so that a new progress notification differs from earlier ones.
                let write = pb::PutRequest { key: ANCHOR_KEY.into(), ..Default::default() };
                self.queued.extend([Call::Put(write), Call::CollectEvents]);
                self.recent_revision()
            }
            _ => self.revision + self.rng.random_range(1..10), // From the future.
        };
        self.max_start_revision = self.max_start_revision.max(start_revision);
        pb::WatchCreateRequest {
            key,
            range_end,
            start_revision,
            progress_notify: self.rng.random(),
            filters: (0..2).filter(|_| self.rng.random_bool(0.2)).collect(), // NOPUT and NODELETE.
            prev_kv: self.rng.random(),
            watch_id: if self.rng.random_bool(0.8) { 0 } else { self.rng.random_range(1..9) },
            fragment: self.rng.random(),
        }
    }

    fn put(&mut self) -> pb::PutRequest {
        let is_plain_put = self.rng.random_bool(0.9);
        let value = self.value();
        pb::PutRequest {
            key: self.key(),
            value: if is_plain_put || self.rng.random_bool(0.3) { value } else { Bytes::new() },
            lease: if self.rng.random_bool(0.8) { 0 } else { self.lease() },
            prev_kv: self.rng.random_bool(0.3),
            ignore_value: !is_plain_put && self.rng.random(),
            ignore_lease: !is_plain_put && self.rng.random(),
        }
    }

    fn range(&mut self) -> pb::RangeRequest {
        let (key, range_end) = self.key_range();
        let has_revision_filters = self.rng.random_bool(0.2);
        let bound = |generator: &mut Self| {
            if has_revision_filters && generator.rng.random_bool(0.3) { generator.past_revision() } else { 0 }
        };
        pb::RangeRequest {
            key,
            range_end,
            min_mod_revision: bound(self),
            max_mod_revision: bound(self),
            min_create_revision: bound(self),
            max_create_revision: bound(self),
            limit: if self.rng.random() { 0 } else { self.or_edge_case(3) },
            revision: if self.rng.random_bool(0.7) { 0 } else { self.past_revision() },
            sort_order: self.enum_value(3),
            sort_target: if self.rng.random() { 0 } else { self.enum_value(5) },
            serializable: self.rng.random(),
            keys_only: self.rng.random_bool(0.2),
            count_only: self.rng.random_bool(0.1),
        }
    }

    fn delete(&mut self) -> pb::DeleteRangeRequest {
        let (key, mut range_end) = self.key_range();
        if self.rng.random_bool(0.7) {
            range_end = Bytes::new();
        }
        pb::DeleteRangeRequest { key, range_end, prev_kv: self.rng.random() }
    }

    fn txn(&mut self, depth: u32) -> pb::TxnRequest {
        let compare = (0..self.rng.random_range(0..3)).map(|_| self.compare()).collect();
        let success = self.branch(depth);
        pb::TxnRequest { compare, success, failure: self.branch(depth) }
    }

    fn branch(&mut self, depth: u32) -> Vec<pb::RequestOp> {
        // A rare long branch can exceed etcd's limit of 128 operations.
        let max_ops = if self.rng.random_bool(0.002) { 140 } else { 4 };
        let count = self.rng.random_range(0..max_ops);
        (0..count).map(|_| pb::RequestOp { request: self.op(depth) }).collect()
    }

    fn op(&mut self, depth: u32) -> Option<Request> {
        Some(match self.rng.random_range(0..200) {
            0 => return None,
            1..70 => Request::RequestRange(self.range()),
            70..140 => Request::RequestPut(self.put()),
            140..175 => Request::RequestDeleteRange(self.delete()),
            _ if depth < MAX_TXN_DEPTH => Request::RequestTxn(self.txn(depth + 1)),
            _ => Request::RequestPut(self.put()),
        })
    }

    fn compare(&mut self) -> pb::Compare {
        let (key, range_end) = self.key_range();
        let target = self.rng.random_range(0..5);
        // Sometimes the operand's type does not match the target.
        let operand_type = if self.rng.random_bool(0.97) { target } else { self.rng.random_range(0..5) };
        let target_union = match operand_type {
            0 => TargetUnion::Version(self.rng.random_range(0..4)),
            1 => TargetUnion::CreateRevision(self.past_revision()),
            2 => TargetUnion::ModRevision(self.past_revision()),
            3 => TargetUnion::Value(self.value()),
            _ => TargetUnion::Lease(self.lease()),
        };
        let target_union = self.rng.random_bool(0.98).then_some(target_union);
        let range_end = if self.rng.random_bool(0.6) { Bytes::new() } else { range_end };
        pb::Compare { result: self.rng.random_range(0..4), target, key, range_end, target_union }
    }

    /// Returns a transaction with an invalid comparison. etcd executes it and Metastore rejects it, so it must write nothing.
    fn invalid_compare(&mut self) -> pb::TxnRequest {
        let mut compare = pb::Compare { key: "k".into(), ..Default::default() };
        let invalid = [-1, 9, i32::MAX][self.rng.random_range(0..3)];
        if self.rng.random() {
            compare.result = invalid
        } else {
            compare.target = invalid
        }
        pb::TxnRequest { compare: vec![compare], ..Default::default() }
    }

    /// Returns a key and a range end that select one key, several keys, all keys from the first on, or none.
    fn key_range(&mut self) -> (Bytes, Bytes) {
        let key = self.key();
        let end = match self.rng.random_range(0..10) {
            0..4 => Bytes::new(),
            4 => Bytes::from_static(b"\0"),
            5 => self.key(),
            _ => {
                let from = key.last().copied().unwrap_or(b'a');
                Bytes::from(vec![b'k', from.saturating_add(self.rng.random_range(1..8))])
            }
        };
        (key, end)
    }

    fn key(&mut self) -> Bytes {
        match self.rng.random_range(0..200) {
            0 => Bytes::new(),
            1 => Bytes::from_static(b"\0"),
            2 => Bytes::from_static(b"\xff\xff"),
            _ => Bytes::from(vec![b'k', b'a' + self.rng.random_range(0..KEYS)]),
        }
    }

    fn value(&mut self) -> Bytes {
        let length = self.rng.random_range(0..4);
        (0..length).map(|_| b'0' + self.rng.random_range(0..3)).collect()
    }

    fn lease(&mut self) -> i64 {
        let id = self.rng.random_range(1..=LEASE_ID_COUNT);
        self.or_edge_case(id)
    }

    fn past_revision(&mut self) -> i64 {
        let revision = self.recent_revision();
        self.or_edge_case(revision)
    }

    fn recent_revision(&mut self) -> i64 {
        self.revision - self.rng.random_range(0..60)
    }

    /// Returns one of an enum's `count` values or, rarely, an invalid one.
    fn enum_value(&mut self, count: i32) -> i32 {
        if self.rng.random_bool(EDGE_CASE_PROBABILITY / 4.0) {
            return [-1, count, 99, i32::MAX][self.rng.random_range(0..4)];
        }
        self.rng.random_range(0..count)
    }

    fn or_edge_case(&mut self, value: i64) -> i64 {
        if !self.rng.random_bool(EDGE_CASE_PROBABILITY) {
            return value;
        }
        let edge_cases = [0, 1, -1, i64::MIN, i64::MAX, i64::from(i32::MAX) + 1, self.revision + 1, -value];
        edge_cases[self.rng.random_range(0..edge_cases.len())]
    }
}
