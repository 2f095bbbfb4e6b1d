//! Names the replicas and dispatchers that keep rejecting requests for lack of capacity.
//!
//! The reasons name no caller, because every viewer sees them.

use super::reasons::bounded;
use super::{Observed, Reason, ReasonKind};
use crate::keys::NodeKey;
use crate::rejection::Rejection;
use crate::view::View;

/// Returns a reason for each overloaded process. Without a view it knows only the replicas. Scope: the nodes.
pub fn overloaded(observed: &Observed, view: Option<&View>) -> Result<Vec<Reason>, Rejection> {
    let replicas = observed.replicas.iter().filter_map(|replica| {
        let work = replica.rejected_work.as_deref()?;
        Some(describe("replica", &replica.name, work, "give the replicas faster disks or more CPU"))
    });
    let live = view.map(View::all::<NodeKey>).transpose()?.unwrap_or_default();
    let dispatchers = live.iter().filter_map(|(key, node)| {
        Some(describe("dispatcher", &key.node, node.rejected_work.as_deref()?, "add a dispatcher"))
    });
    Ok(bounded(ReasonKind::Overloaded, replicas.chain(dispatchers), "processes are overloaded"))
}

fn describe(role: &str, name: &str, work: &str, remedy: &str) -> (String, String) {
    let text = format!(
        "{role} {name} is overloaded and rejects some {work}: slow down the busiest callers, which its log names, or {remedy}"
    );
    (name.to_owned(), text)
}
