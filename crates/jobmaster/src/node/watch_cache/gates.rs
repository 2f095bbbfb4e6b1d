//! Decides whether a node may rely on what other processes write for it. Earlier releases write neither the index entries
//! of jobs nor the notices of packages.

use std::collections::BTreeSet;

use records::keys::{IndexStatusKey, NodeKey};
use records::record::Capability;
use records::{Changes, View};

/// What every registered process writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Trust {
    /// Equals [`records::index::is_trusted`].
    pub is_indexed: bool,
    pub has_notices: bool,
}

/// Parses only the registrations that have changed, because every node sees each change of every other.
#[derive(Default)]
pub(super) struct Gates {
    nodes: Changes<NodeKey>,
    without_indexes: BTreeSet<String>,
    without_notices: BTreeSet<String>,
}

impl Gates {
    pub fn update(&mut self, view: &View) -> Trust {
        for (NodeKey { node }, record) in self.nodes.since(view) {
            let capabilities = record.ok().flatten().map(|record| record.capabilities());
            for (lacking, capability) in [
                (&mut self.without_indexes, Capability::INDEXES),
                (&mut self.without_notices, Capability::PACKAGE_NOTICES),
            ] {
                if capabilities.as_ref().is_some_and(|it| !it.contains(capability)) {
                    lacking.insert(node.clone());
                } else {
                    lacking.remove(&node);
                }
            }
        }
        let is_complete = matches!(view.readable(&IndexStatusKey::current()), Ok(Some(_)));
        Trust {
            is_indexed: is_complete && self.without_indexes.is_empty(),
            has_notices: self.without_notices.is_empty(),
        }
    }
}
