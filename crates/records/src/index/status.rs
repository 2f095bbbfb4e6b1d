//! Decides whether the indexes are complete.

use meta_client::{Extra, Record};
use meta_types::Revision;
use serde::{Deserialize, Serialize};

use crate::keys::{IndexStatusKey, NodeKey};
use crate::record::Capability;
use crate::refusal::Rejection;
use crate::view::View;

/// `/job-index-status/v1`: exists while every job and run has its index entries.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct IndexStatus {
    /// The revision up to which a dispatcher has compared the entries with the records.
    pub verified: Revision,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Record for IndexStatus {}

/// True if no registered process writes records without their entries. Scope: the nodes.
pub fn all_maintain_indexes(view: &View) -> Result<bool, Rejection> {
    Ok(view.all::<NodeKey>()?.iter().all(|(_, node)| node.capabilities().contains(Capability::INDEXES)))
}

/// True if a reader may rely on the indexes. Scope: [`crate::Scope::index_status`].
pub fn is_trusted(view: &View) -> Result<bool, Rejection> {
    Ok(view.readable(&IndexStatusKey::current())?.is_some() && all_maintain_indexes(view)?)
}
