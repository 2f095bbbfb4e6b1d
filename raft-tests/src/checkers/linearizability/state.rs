//! Models a sequential key-value store. The linearizability search applies each action (a read or a write) to it.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use bytes::Bytes;
use kv_types::{
    Compare, DeleteRangeReply, DeleteRangeRequest, KeyRange, KeyValue, Op, OpReply, PutReply, PutRequest,
    RangeReply, RangeRequest, Revision, Txn, TxnReply,
};
use reference_model::holds;

use super::actions::{Action, Effect};

/// The live keys, and the incrementally maintained sum of their hashes.
#[derive(Debug, Clone, Default)]
pub(crate) struct State {
    keys: BTreeMap<Bytes, Arc<KeyValue>>,
    hash_sum: u64,
}

/// `DefaultHasher::new` has fixed keys, so the search is deterministic.
fn hash(kv: &KeyValue) -> u64 {
    let mut hasher = DefaultHasher::new();
    (&kv.key, &kv.value, kv.create_revision, kv.mod_revision, kv.version, kv.lease).hash(&mut hasher);
    hasher.finish()
}

impl State {
    /// The search uses this hash to skip states that it has visited, and ignores the risk of a collision.
    pub(crate) fn hash_sum(&self) -> u64 {
        self.hash_sum
    }

    fn insert(&mut self, kv: KeyValue) {
        self.remove(&kv.key.clone());
        self.hash_sum = self.hash_sum.wrapping_add(hash(&kv));
        self.keys.insert(kv.key.clone(), Arc::new(kv));
    }

    fn remove(&mut self, key: &Bytes) {
        if let Some(old) = self.keys.remove(key) {
            self.hash_sum = self.hash_sum.wrapping_sub(hash(&old));
        }
    }

    /// True if the action changes nothing and observed exactly this state.
    pub(crate) fn satisfies_read(&self, action: &Action) -> bool {
        match &action.effect {
            Effect::Read(key, observed) => self.keys.get(key) == observed.as_ref(),
            Effect::Delete { key, existed: Some(false) } => !self.keys.contains_key(key),
            _ => false,
        }
    }

    /// Returns the state after an action, or `None` if the action's observed result contradicts this state.
    pub(crate) fn apply(&self, action: &Action) -> Option<Self> {
        match &action.effect {
            Effect::Read(..) => self.satisfies_read(action).then(|| self.clone()),
            Effect::Put { request, revision, observed } => {
                let before = self.keys.get(&request.key);
                if observed.as_ref().is_some_and(|observed| observed.as_ref() != before) {
                    return None;
                }
                let mut after = self.clone();
                after.put(request, *revision)?;
                Some(after)
            }
            Effect::Delete { key, existed } => {
                let exists = self.keys.contains_key(key);
                if existed.is_some_and(|existed| existed != exists) {
                    return None;
                }
                let mut after = self.clone();
                after.remove(key);
                Some(after)
            }
            Effect::DeleteIfLeased { key, lease } => {
                let mut after = self.clone();
                if after.keys.get(key).is_some_and(|kv| kv.lease == *lease) {
                    after.remove(key);
                }
                Some(after)
            }
            Effect::Txn { txn, revision, observed } => {
                let mut after = self.clone();
                let reply = after.execute_txn(txn, *revision)?;
                observed.as_ref().is_none_or(|observed| replies_match(observed, &reply, txn)).then_some(after)
            }
        }
    }

    /// Returns `None` if the put keeps the value or the lease of a key that does not exist, which etcd rejects.
    fn put(&mut self, request: &PutRequest, revision: Revision) -> Option<PutReply> {
        let before = self.keys.get(&request.key).cloned();
        if before.is_none() && (request.ignore_value || request.ignore_lease) {
            return None;
        }
        let old = before.as_deref();
        let kv = KeyValue {
            key: request.key.clone(),
            value: old.filter(|_| request.ignore_value).map_or(&request.value, |old| &old.value).clone(),
            create_revision: old.map_or(revision, |old| old.create_revision),
            mod_revision: revision,
            version: old.map_or(0, |old| old.version) + 1,
            lease: old.filter(|_| request.ignore_lease).map_or(request.lease, |old| old.lease),
        };
        self.insert(kv);
        Some(PutReply { prev_kv: before.filter(|_| request.prev_kv) })
    }

    fn kvs_in<'a>(&'a self, range: &'a KeyRange) -> impl Iterator<Item = &'a Arc<KeyValue>> + 'a {
        self.keys.values().filter(|kv| range.contains(&kv.key))
    }

    fn delete(&mut self, request: &DeleteRangeRequest) -> DeleteRangeReply {
        let removed: Vec<Arc<KeyValue>> = self.kvs_in(&request.range).cloned().collect();
        removed.iter().for_each(|kv| self.remove(&kv.key));
        DeleteRangeReply {
            deleted: removed.len() as i64,
            prev_kvs: if request.prev_kv { removed } else { Vec::new() },
        }
    }

    /// Executes a transaction. The state covers every key that the transaction reads, so the reply is complete.
    fn execute_txn(&mut self, txn: &Txn, revision: Revision) -> Option<TxnReply> {
        let before = self.clone();
        self.execute_branch(txn, &before, revision)
    }

    fn compare_succeeds(&self, compare: &Compare) -> bool {
        let mut kvs = self.kvs_in(&compare.range).peekable();
        if kvs.peek().is_none() { holds(None, compare) } else { kvs.all(|kv| holds(Some(kv), compare)) }
    }

    /// Every compare, including nested ones, is evaluated against the state before the transaction.
    fn execute_branch(&mut self, txn: &Txn, before: &Self, revision: Revision) -> Option<TxnReply> {
        let succeeded = txn.compare.iter().all(|compare| before.compare_succeeds(compare));
        let mut replies = Vec::new();
        for op in txn.branch(succeeded) {
            replies.push(match op {
                Op::Range(request) => OpReply::Range(self.range(request)),
                Op::Put(request) => OpReply::Put(self.put(request, revision)?),
                Op::DeleteRange(request) => OpReply::DeleteRange(self.delete(request)),
                Op::Txn(inner) => OpReply::Txn(self.execute_branch(inner, before, revision)?),
            });
        }
        Some(TxnReply { succeeded, replies })
    }

    /// Reads the whole range, ignoring the request's options.
    fn range(&self, request: &RangeRequest) -> RangeReply {
        let kvs: Vec<Arc<KeyValue>> = self.kvs_in(&request.range).cloned().collect();
        RangeReply { count: kvs.len() as i64, more: false, kvs }
    }
}

/// True if the replies are equal. Ranges with options are skipped, because the model ignores options.
fn replies_match(observed: &TxnReply, reply: &TxnReply, txn: &Txn) -> bool {
    let is_plain = |request: &RangeRequest| {
        *request == RangeRequest { range: request.range.clone(), ..RangeRequest::default() }
    };
    let op_matches = |((observed, reply), op): ((&OpReply, &OpReply), &Op)| match (op, observed, reply) {
        (Op::Range(request), ..) => !is_plain(request) || observed == reply,
        (Op::Txn(inner), OpReply::Txn(observed), OpReply::Txn(reply)) => {
            replies_match(observed, reply, inner)
        }
        (Op::Put(_) | Op::DeleteRange(_) | Op::Txn(_), ..) => observed == reply,
    };
    observed.succeeded == reply.succeeded
        && observed.replies.len() == reply.replies.len()
        && observed.replies.iter().zip(&reply.replies).zip(txn.branch(reply.succeeded)).all(op_matches)
}
