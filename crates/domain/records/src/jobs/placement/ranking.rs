//! Keeps nodes sorted by a key, and computes it again only for those whose load has changed.

use std::collections::{BTreeMap, BTreeSet};

/// The order in which the loads of nodes last changed. Nodes are numbered from 0.
#[derive(Debug, Default)]
pub(super) struct Versions {
    of_node: Vec<usize>,
    nodes: BTreeMap<usize, usize>,
    next: usize,
}

impl Versions {
    pub(crate) fn new(nodes: usize) -> Self {
        Self { of_node: (0..nodes).collect(), nodes: (0..nodes).zip(0..).collect(), next: nodes }
    }

    pub(crate) fn touch(&mut self, node: usize) {
        self.nodes.remove(&std::mem::replace(&mut self.of_node[node], self.next));
        self.nodes.insert(self.next, node);
        self.next += 1;
    }
}

/// The nodes that have a key, in its order.
#[derive(Debug)]
pub(super) struct Ranking<K> {
    /// The first version that is not applied yet.
    next: usize,
    keys: Vec<Option<K>>,
    order: BTreeSet<(K, usize)>,
}

impl<K> Default for Ranking<K> {
    fn default() -> Self {
        Self { next: 0, keys: Vec::new(), order: BTreeSet::new() }
    }
}

impl<K: Ord + Copy> Ranking<K> {
    /// Returns each key with its node. `key_of` must depend only on the node's load.
    pub(crate) fn current(
        &mut self,
        versions: &Versions,
        key_of: impl Fn(usize) -> Option<K>,
    ) -> &BTreeSet<(K, usize)> {
        self.keys.resize(versions.of_node.len(), None);
        for (_, &node) in versions.nodes.range(self.next..) {
            if let Some(old) = std::mem::replace(&mut self.keys[node], key_of(node)) {
                self.order.remove(&(old, node));
            }
            self.order.extend(self.keys[node].map(|key| (key, node)));
        }
        self.next = versions.next;
        &self.order
    }
}
