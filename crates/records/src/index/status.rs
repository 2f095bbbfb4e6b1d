//! Decides whether the indexes are complete.

use crate::keys::{IndexStatusKey, NodeKey};
use crate::record::Capability;
use crate::refusal::Rejection;
use crate::view::View;

/// True if no registered process writes records without their entries. Scope: the nodes.
pub fn all_maintain_indexes(view: &View) -> Result<bool, Rejection> {
    Ok(view.all::<NodeKey>()?.iter().all(|(_, node)| node.capabilities().contains(Capability::INDEXES)))
}

/// True if a reader may rely on the indexes. Scope: [`crate::Scope::index_status`].
pub fn is_trusted(view: &View) -> Result<bool, Rejection> {
    Ok(view.readable(&IndexStatusKey::current())?.is_some() && all_maintain_indexes(view)?)
}
