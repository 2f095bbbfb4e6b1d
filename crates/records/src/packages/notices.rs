//! Tells a node that one of its packages has changed, so that no node has to watch all packages.
//!
//! Each node watches its own key, and one that all nodes share. The transaction that changes a package's record also
//! writes the package's id to the key of each node that it concerns. A watch delivers every value of a key, so one key
//! serves all packages. A notice only makes the node read the records, which it also does periodically.
//!
//! A notice is stored as a package request, under an id that no client can choose. Replicas let a node write for other
//! nodes only under `/icp/`, and `metactl doctor` of 0.4.0 reports any new kind of key there as damage.

use std::collections::BTreeSet;

use meta_client::{Stored, TypedKey as _};
use meta_types::KeyValue;

use crate::keys::{CopyKey, NodeKey, ReqKey, UnitKey, below};
use crate::names::UnitId;
use crate::plan::{Plan, Steps};
use crate::record::{Req, ReqOutcome, Unit, UnitState};
use crate::refusal::Rejection;
use crate::view::View;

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

/// Returns the package that a notice names, or `None` for any other record.
pub fn noticed_package(kv: &KeyValue) -> Option<UnitId> {
    let is_notice = kv.key.starts_with(shared_notice_key().encode().as_bytes());
    is_notice.then(|| Stored::<Req>::read(kv).ok()).flatten().map(|notice| notice.value.unit)
}

/// Deletes the notice of a node that is not registered. Scope: the node's registration and its notice.
pub fn drop_notice(view: &View, node: &str) -> Result<Plan<()>, Rejection> {
    let (registration, notice) = (NodeKey { node: node.into() }, notice_key(node));
    if view.created_at(&registration)?.is_some() || view.created_at(&notice)?.is_none() {
        return Ok(Plan::already(()));
    }
    Ok(Steps::new().absent(&registration).delete(&notice).answer(()))
}

impl Steps {
    /// Effect: put a package's record, and notify its nodes. Scope: [`crate::Scope::package`].
    pub(crate) fn put_unit(self, view: &View, key: &UnitKey, record: &Unit) -> Self {
        self.put(key, record).notify_all(view, key, record)
    }

    /// Effect: notify a package's targets, its holders, and its coordinators before and after this transaction.
    pub(super) fn notify_all(self, view: &View, key: &UnitKey, record: &Unit) -> Self {
        let copies = below(CopyKey::PREFIX, &key.unit);
        let holder = |kv: &KeyValue| Some(CopyKey::decode(std::str::from_utf8(&kv.key).ok()?)?.node);
        let mut nodes: BTreeSet<String> =
            view.snapshot().scan(copies.as_bytes()).filter_map(|kv| holder(kv)).collect();
        nodes.extend(record.targets.iter().chain([&record.coordinator.node]).cloned());
        nodes.extend(view.readable(key).ok().flatten().map(|before| before.value.coordinator.node));
        // A node reads all its packages when it registers.
        nodes.retain(|node| !matches!(view.created_at(&NodeKey::new(node)), Ok(None)));
        if nodes.len() > MAX_ADDRESSED {
            return self.put(&shared_notice_key(), &notice(&key.unit, &record.op));
        }
        // Any node may fetch a READY package, and must not miss a removal that was planned just before.
        let steps = self.when(record.state >= UnitState::Removing, |steps| {
            steps.none_created_since(&copies, view.revision())
        });
        nodes.iter().fold(steps, |steps, node| steps.notify(node, &key.unit, &record.op))
    }

    /// Effect: notify one node.
    pub(super) fn notify(self, node: &str, unit: &UnitId, op: &str) -> Self {
        self.put(&notice_key(node), &notice(unit, op))
    }
}

fn notice(unit: &UnitId, op: &str) -> Req {
    let (kind, extra) = ("notice".into(), Default::default());
    Req { kind, unit: unit.clone(), op: op.into(), outcome: ReqOutcome::Ok, extra }
}
