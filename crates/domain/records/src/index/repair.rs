//! Plans the repair of index entries, and publishes or withdraws the status that makes readers trust them.

use std::collections::{BTreeMap, BTreeSet};

use kv_types::Revision;

use super::IndexStatus;
use super::entries::{RawKey, Subject};
use crate::keys::IndexStatusKey;
use crate::plan::{Plan, TxnBuilder};
use crate::record::IndexEntry;
use crate::rejection::Rejection;
use crate::view::View;

/// Makes entries match their records, and returns the number of records whose entries it changed.
///
/// `keys` are keys of jobs, runs or entries. For the record of each, it puts the entries that are missing or have
/// another lease. It deletes the live entry and the entries among `keys` unless the record calls for them. An unreadable
/// record keeps its entries. Scope: those records and entries, at most 128 keys.
pub fn repair(view: &View, keys: &[String]) -> Result<Plan<u64>, Rejection> {
    let (mut txn, mut repaired) = (TxnBuilder::new(), 0);
    for (subject, suspects) in by_subject(keys) {
        let Some(entries) = subject.entries(view)? else { continue };
        let mut changes = TxnBuilder::new();
        for (key, lease) in &entries {
            let is_present = view.created_at(key)?.is_some();
            if !is_present || view.snapshot().get(key.0.as_bytes()).is_some_and(|kv| kv.lease != *lease) {
                changes =
                    changes.if_unchanged_since(view, key).put_leased(key, &IndexEntry::default(), *lease);
            }
        }
        for key in suspects.iter().filter(|key| !entries.contains_key(key)) {
            if view.created_at(key)?.is_some() {
                changes = changes.if_unchanged_since(view, key).delete(key);
            }
        }
        if !changes.is_empty() {
            txn = txn.if_unchanged_since(view, &subject.record_key()).and(changes);
            repaired += 1;
        }
    }
    Ok(txn.returning(repaired))
}

/// Groups keys by their record, with the entries that may be stale: those among `keys`, and the live entry.
pub(super) fn by_subject(keys: &[String]) -> BTreeMap<Subject, BTreeSet<RawKey>> {
    let mut subjects = BTreeMap::new();
    for key in keys {
        let Some(subject) = Subject::of(key) else { continue };
        let (record, live) = (subject.record_key(), subject.live_key());
        let suspects = subjects.entry(subject).or_insert_with(|| BTreeSet::from([live]));
        if record.0 != *key {
            suspects.insert(RawKey(key.clone()));
        }
    }
    subjects
}

/// Declares the indexes complete, after the caller has checked every record that was written up to `verified`.
/// Scope: [`crate::Scope::index_status`].
pub fn publish(view: &View, verified: Revision) -> Result<Plan<()>, Rejection> {
    let key = IndexStatusKey::current();
    let stored = if view.is_damaged(&key)? { None } else { view.get(&key)? };
    if stored.as_ref().is_some_and(|stored| stored.verified == verified) {
        return Ok(Plan::already(()));
    }
    let status = IndexStatus { verified, extra: stored.map(|stored| stored.value.extra).unwrap_or_default() };
    Ok(TxnBuilder::new().if_unchanged_since(view, &key).put(&key, &status).returning(()))
}

/// Deletes the status, so that readers stop trusting the indexes until they are rebuilt. Returns true if it existed.
/// Scope: [`crate::Scope::index_status`].
pub(super) fn withdraw(view: &View) -> Result<Plan<bool>, Rejection> {
    let key = IndexStatusKey::current();
    if view.created_at(&key)?.is_none() {
        return Ok(Plan::already(false));
    }
    Ok(TxnBuilder::new().if_unchanged_since(view, &key).delete(&key).returning(true))
}
