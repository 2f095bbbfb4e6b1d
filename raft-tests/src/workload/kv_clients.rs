//! Runs clients that put, delete, read and compare-and-set a few hot keys.
//!
//! Every written value is unique, so a read identifies its write. Only a compare-and-set is retried if its outcome is
//! unknown. The retry has the same compare and a new value, so at most one of the attempts succeeds.
//! `Client` records every call in the history, which the checkers verify later. `Client::count` only keeps statistics.

use std::time::Duration;

use bytes::Bytes;
use kv_client::{Kv, KvError, Revisioned};
use kv_types::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, KeyRange, Op, PutRequest, RangeReply,
    RangeRequest, Revision, SortOrder, SortTarget, Txn, TxnReply,
};

use super::env::Client;

pub(crate) const PREFIX: &str = "k/";
const MAX_ATTEMPTS: usize = 3; // The limit for a compare-and-set whose outcome is unknown.
const MAX_PADDING: usize = 6_000; // The bytes that are added to an occasional large value.

/// Settings of the key-value clients.
#[derive(Debug, Clone, Copy)]
pub struct KvOptions {
    /// Number of keys. Fewer keys cause more conflicts.
    pub keys: usize,
    /// Mean pause between two calls of a client.
    pub pause: Duration,
}

pub(crate) struct KvClient {
    client: Client,
    options: KvOptions,
    write_count: u64,
}

impl KvClient {
    pub(crate) fn new(client: Client, options: KvOptions) -> Self {
        Self { client, options, write_count: 0 }
    }

    pub(crate) async fn run(mut self) {
        let env = self.client.env.clone();
        env.until_over(async {
            loop {
                self.client.pause(self.options.pause).await;
                self.step().await;
            }
        })
        .await;
    }

    async fn step(&mut self) {
        match self.client.rng.below(100) {
            0..20 => self.put().await,
            20..28 => self.delete().await,
            28..55 => self.read().await,
            55..62 => self.read_at_revision().await,
            62..82 => self.compare_and_set().await,
            82..92 => self.write_txn().await,
            _ => self.read_txn().await,
        }
    }

    fn key(&mut self) -> Bytes {
        format!("{PREFIX}{}", self.client.rng.below(self.options.keys)).into()
    }

    fn value(&mut self) -> Bytes {
        self.write_count += 1;
        let mut value = format!("{}.{}", self.client.id, self.write_count);
        if self.client.rng.one_in(40) {
            value.push_str(&"x".repeat(self.client.rng.below(MAX_PADDING)));
        }
        value.into()
    }

    async fn put(&mut self) {
        let (key, value) = (self.key(), self.value());
        let request = PutRequest { key, value, prev_kv: self.client.rng.one_in(3), ..PutRequest::default() };
        self.client.count("put");
        if let Ok(reply) = self.client.kv.put(request).await {
            self.client.env.observe_revision(reply.revision);
        }
    }

    async fn delete(&mut self) {
        let range = match self.client.rng.below(8) {
            0 => KeyRange::prefix(PREFIX),
            1 => KeyRange::between(self.key(), self.key()),
            _ => KeyRange::one(self.key()),
        };
        self.client.count("delete");
        let request = DeleteRangeRequest { range, prev_kv: self.client.rng.one_in(2) };
        if let Ok(reply) = self.client.kv.delete_range(request).await {
            self.client.env.observe_revision(reply.revision);
        }
    }

    async fn range(&mut self, request: RangeRequest) -> Option<Revisioned<RangeReply>> {
        let reply = self.client.kv.range(request).await.ok()?;
        self.client.env.observe_revision(reply.revision);
        Some(reply)
    }

    async fn read(&mut self) {
        let single = self.client.rng.one_in(2);
        let mut request = if single { RangeRequest::get(self.key()) } else { RangeRequest::prefix(PREFIX) };
        match self.client.rng.below(10) {
            0 => request.limit = 1 + self.client.rng.below(3) as i64,
            1 => request.keys_only = true,
            2 => request.count_only = true,
            3 => (request.sort_order, request.sort_target) = (SortOrder::Descend, SortTarget::Mod),
            _ => {}
        }
        request.serializable = self.client.rng.one_in(3);
        self.client.count(if request.serializable { "read serializable" } else { "read" });
        self.range(request).await;
    }

    /// Reads at a recent revision, or at the next one, which may not exist yet.
    async fn read_at_revision(&mut self) {
        let lag = self.client.rng.below(40) as Revision - 1;
        let request = RangeRequest {
            revision: (self.client.env.newest_revision() - lag).max(1),
            serializable: self.client.rng.one_in(2),
            ..RangeRequest::prefix(PREFIX)
        };
        self.client.count("read at a revision");
        self.range(request).await;
    }

    /// Reads a key, then writes it if it is unchanged. The counters "won" and "lost" say whether the compare succeeded.
    async fn compare_and_set(&mut self) {
        let key = self.key();
        let Some(read) = self.range(RangeRequest::get(key.clone())).await else { return };
        let precondition = match read.value.kvs.first() {
            Some(kv) => Compare::unchanged(key.clone(), kv.mod_revision),
            None => Compare::absent(key.clone()),
        };
        for attempt in 0..MAX_ATTEMPTS {
            self.client.count(if attempt == 0 { "compare-and-set" } else { "compare-and-set again" });
            let txn = Txn {
                compare: vec![precondition.clone()],
                success: vec![Op::put(key.clone(), self.value())],
                failure: vec![Op::get(key.clone())],
            };
            match self.txn(txn).await {
                Err(KvError::Unknown(_)) => self.client.pause(self.options.pause).await,
                Ok(reply) if reply.value.succeeded => return self.client.count("compare-and-set won"),
                Ok(_) => return self.client.count("compare-and-set lost"),
                Err(_) => return,
            }
        }
    }

    async fn txn(&mut self, txn: Txn) -> Result<Revisioned<TxnReply>, KvError> {
        let reply = self.client.kv.txn(txn).await?;
        self.client.env.observe_revision(reply.revision);
        Ok(reply)
    }

    /// Runs a transaction that reads, puts and deletes several keys in either branch.
    async fn write_txn(&mut self) {
        let (from, to) = (self.key(), self.key());
        let extra_key: Bytes = format!("{PREFIX}{}", self.options.keys).into(); // `key()` never returns it.
        if from == to {
            return;
        }
        let (to_value, extra_value, else_value) = (self.value(), self.value(), self.value());
        let compare = match self.client.rng.below(4) {
            0 => Compare::exists(from.clone()),
            1 => Compare::empty_prefix(format!("{PREFIX}none")), // Always true.
            2 => self.modified_before_newest(from.clone()),
            _ => Compare::absent(to.clone()),
        };
        let txn = Txn {
            compare: vec![compare],
            success: vec![
                Op::get(from.clone()),
                Op::delete(from),
                Op::put(to.clone(), to_value),
                Op::put(extra_key.clone(), extra_value),
                Op::Range(RangeRequest::prefix(PREFIX)),
            ],
            failure: vec![
                Op::Range(RangeRequest::prefix(PREFIX)),
                Op::put(to, else_value),
                Op::delete(extra_key),
            ],
        };
        let txn = if self.client.rng.one_in(4) { self.nested(txn) } else { txn };
        self.client.count("txn");
        let _ = self.txn(txn).await;
    }

    /// Wraps a transaction in another one that writes before and after it.
    fn nested(&mut self, inner: Txn) -> Txn {
        self.client.count("nested txn");
        let (before, after) = (self.value(), self.value());
        let key = self.key();
        let compare = vec![self.modified_before_newest(key)];
        let success = vec![
            Op::put(format!("{PREFIX}nested"), before),
            Op::Txn(inner),
            Op::put(format!("{PREFIX}nested-after"), after),
        ];
        Txn { compare, success, failure: vec![Op::Range(RangeRequest::prefix(PREFIX))] }
    }

    fn modified_before_newest(&mut self, key: Bytes) -> Compare {
        let target = CompareTarget::ModRevision(self.client.env.newest_revision());
        Compare { range: KeyRange::one(key), result: CompareResult::Less, target }
    }

    async fn read_txn(&mut self) {
        let serializable = self.client.rng.one_in(4);
        let ranges = [RangeRequest::get(self.key()), RangeRequest::prefix(PREFIX)];
        let success = ranges.into_iter().map(|range| Op::Range(RangeRequest { serializable, ..range }));
        let txn = Txn { success: success.collect(), ..Txn::default() };
        self.client.count("txn that reads");
        let _ = self.txn(txn).await;
    }
}

/// Compacts periodically, usually a little behind the newest revision.
pub(crate) async fn compact(mut client: Client, interval: Duration) {
    let env = client.env.clone();
    env.until_over(async {
        loop {
            client.pause(interval).await;
            let lag = [0, 5, 20, 60][client.rng.below(4)];
            let revision = (client.env.newest_revision() - lag).max(1);
            client.count("compact");
            // A rejection is expected if the store is already compacted further.
            let _ = client.kv.compact(revision).await;
        }
    })
    .await;
}
