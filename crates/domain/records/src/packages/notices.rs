//! Tells a node that one of its packages has changed, so that no node has to watch all packages.
//!
//! Each node watches its own key, and one that all nodes share. The transaction that changes a package's record also
//! writes the package's id to the key of each node that it concerns. A watch delivers every value of a key, so one key
//! serves all packages. A notice only makes the node read the records, which it also does periodically.
//!
//! A node that is down misses its notices, and must later tell a removal from a loss of the records. So a removal also leaves
//! a *tombstone*, in one of 4,096 slots, where it stays until another removal replaces it. Without its tombstone, a copy
//! is only kept for longer.
//!
//! A notice is stored as a package request, under an id that no client can choose. Replicas let a node write for other
//! nodes only under `/icp/`.

use std::collections::BTreeSet;

use kv_client::{Stored, TypedKey as _};
use kv_types::KeyValue;

use crate::keys::{CopyKey, NodeKey, PackageKey, ReqKey, below, decode_segment};
use crate::names::PackageId;
use crate::plan::{Plan, TxnBuilder};
use crate::record::{Package, PackageOrigin, PackageState, Req, ReqOutcome};
use crate::rejection::Rejection;
use crate::view::{Scope, View};

/// The maximum number of nodes that get a notice of their own. For more, the shared key is written.
pub(super) const MAX_ADDRESSED: usize = 32;

/// Returns the key of a node's notices.
pub fn notice_key(node: &str) -> ReqKey {
    ReqKey { request: format!("~notice.{node}") }
}

/// Returns the key of the notices that every node gets.
pub fn shared_notice_key() -> ReqKey {
    ReqKey { request: "~notice".into() }
}

/// Returns the key that has the tombstone of an operation, or of another one with the same slot.
pub fn tombstone_key(op: &str) -> ReqKey {
    ReqKey { request: format!("~notice-removed.{}", String::from_iter(op.chars().take(3))) }
}

/// True if the package of this operation is known to have been removed. Scope: its [`tombstone_key`].
pub fn has_tombstone(view: &View, op: &str) -> bool {
    matches!(view.get(&tombstone_key(op)), Ok(Some(tombstone)) if tombstone.op == op)
}

/// Returns the package that a notice names, or `None` for any other record.
pub fn noticed_package(kv: &KeyValue) -> Option<PackageId> {
    let is_notice = kv.key.starts_with(shared_notice_key().encode().as_bytes());
    is_notice.then(|| Stored::<Req>::read(kv).ok()).flatten().map(|notice| notice.value.package)
}

/// Returns the scope of [`drop_notices`].
pub fn notices_scope() -> Scope {
    Scope::nodes().and_prefix(&notice_key("").encode())
}

/// Deletes some of the notices of nodes that are not registered. Repeat it until it writes nothing.
pub fn drop_notices(view: &View) -> Result<Plan<()>, Rejection> {
    let (prefix, mut departed) = (notice_key("").encode(), Vec::new());
    for kv in view.snapshot().scan(prefix.as_bytes()) {
        let node = std::str::from_utf8(&kv.key[prefix.len()..]).ok().and_then(decode_segment);
        let Some(registration) = node.map(|node| NodeKey { node }) else { continue };
        if view.created_at(&registration)?.is_none() {
            departed.push(registration);
        }
    }
    let drop = |txn: TxnBuilder, key: &NodeKey| txn.if_absent(key).delete(&notice_key(&key.node));
    Ok(departed.iter().take(MAX_ADDRESSED).fold(TxnBuilder::new(), drop).returning(()))
}

impl TxnBuilder {
    /// Effect: put a package's record, and notify its nodes. Scope: [`crate::Scope::package`].
    pub(crate) fn put_package(self, view: &View, key: &PackageKey, record: &Package) -> Self {
        self.put(key, record).notify_all(view, key, record)
    }

    /// Effect: notify a package's targets, its holders, and its coordinators before and after this transaction.
    pub(super) fn notify_all(self, view: &View, key: &PackageKey, record: &Package) -> Self {
        let copies = below(CopyKey::PREFIX, &key.package);
        let mut nodes = nodes_with_copies(view, &key.package);
        nodes.extend(record.targets.iter().chain([&record.coordinator.node]).cloned());
        nodes.extend(view.readable(key).ok().flatten().map(|before| before.value.coordinator.node));
        // A node reads all its packages when it registers.
        nodes.retain(|node| !matches!(view.created_at(&NodeKey::new(node)), Ok(None)));
        if nodes.len() > MAX_ADDRESSED {
            return self.put(&shared_notice_key(), &notice(&key.package, &record.op));
        }
        // Any node may fetch a READY package, and must not miss a removal that was planned just before.
        let txn = self.when(record.state >= PackageState::Removing, |txn| {
            txn.if_none_created_since(&copies, view.revision())
        });
        nodes.iter().fold(txn, |txn, node| txn.notify(node, &key.package, &record.op))
    }

    /// Effect: put the tombstone of a package whose record is deleted. The files of runs are too many for the slots, so they get one
    /// only if a node is likely to have missed the removal.
    pub(super) fn put_tombstone(self, view: &View, package: &PackageId, record: &Package) -> Self {
        let is_away = |node: &String| matches!(view.created_at(&NodeKey::new(node)), Ok(None));
        let is_needed =
            record.origin != PackageOrigin::Private || record.aborted || record.targets.iter().any(is_away);
        self.when(is_needed && !record.keeps_files, |txn| {
            txn.put(&tombstone_key(&record.op), &notice(package, &record.op))
        })
    }

    /// Effect: notify one node.
    pub(super) fn notify(self, node: &str, package: &PackageId, op: &str) -> Self {
        self.put(&notice_key(node), &notice(package, op))
    }
}

/// Returns the nodes that have a record of a copy, readable or not.
pub(super) fn nodes_with_copies(view: &View, package: &PackageId) -> BTreeSet<String> {
    let holder = |kv: &KeyValue| Some(CopyKey::decode(std::str::from_utf8(&kv.key).ok()?)?.node);
    view.snapshot().scan(below(CopyKey::PREFIX, package).as_bytes()).filter_map(|kv| holder(kv)).collect()
}

fn notice(package: &PackageId, op: &str) -> Req {
    let (kind, extra) = (Req::NOTICE.into(), Default::default());
    Req { kind, package: package.clone(), op: op.into(), outcome: ReqOutcome::Ok, extra }
}
