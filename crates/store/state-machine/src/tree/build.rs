//! Bulk-loads a tree from sorted entries.

use std::mem;
use std::sync::Arc;

use super::node::{Child, MAX, Node};
use super::{Key, Tree, Weigh};

/// Number of entries in a bulk-loaded node, which leaves space for inserts. The last node of a level may have fewer.
/// A leaf of the keyspace then fills one of the allocator's size classes.
const BULK_LOAD_ENTRIES: usize = MAX - 5;

/// A tree under construction: the completed leaves and the entries of the next one. Each leaf is weighed while its
/// entries are still in the CPU cache.
pub(crate) struct TreeBuilder<K, V> {
    leaves: Vec<Child<K, V>>,
    entries: Vec<(K, V)>,
}

impl<K, V> Default for TreeBuilder<K, V> {
    fn default() -> Self {
        Self { leaves: Vec::new(), entries: Vec::new() }
    }
}

impl<K: Key, V: Weigh + Clone> TreeBuilder<K, V> {
    /// Appends an entry. Its key must be greater than all earlier keys, which is not checked.
    pub(crate) fn push(&mut self, key: K, value: V) {
        self.entries.reserve_exact(BULK_LOAD_ENTRIES - self.entries.len());
        self.entries.push((key, value));
        if self.entries.len() == BULK_LOAD_ENTRIES {
            self.end_leaf();
        }
    }

    fn end_leaf(&mut self) {
        let entries = mem::take(&mut self.entries);
        self.leaves.extend(child_of(Node::Leaf(entries)));
    }

    /// Builds the branch levels above the leaves and returns the tree.
    pub(crate) fn finish(mut self) -> Tree<K, V> {
        self.end_leaf();
        let mut level = self.leaves;
        while level.len() > 1 {
            let mut above = Vec::with_capacity(level.len().div_ceil(BULK_LOAD_ENTRIES));
            let mut rest = level.into_iter().peekable();
            while rest.peek().is_some() {
                above.extend(child_of(Node::Branch(rest.by_ref().take(BULK_LOAD_ENTRIES).collect())));
            }
            level = above;
        }
        match level.pop() {
            Some(root) => Tree { root: root.node, weight: root.weight },
            None => Tree::new(),
        }
    }
}

/// Wraps a node as a child of a branch. Returns `None` for an empty node.
fn child_of<K: Key, V: Weigh + Clone>(node: Node<K, V>) -> Option<Child<K, V>> {
    Some(Child { first: node.first()?.to_bound(), weight: node.weight(), node: Arc::new(node) })
}
