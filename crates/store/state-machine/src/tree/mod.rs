//! Implements a counted, persistent B-tree. A clone costs one pointer and is unaffected by later writes. The total
//! weight of any range is available in O(log n).
//!
//! Nodes are shared through `Arc` and copied on write, so a checkpoint or a long read can hold a consistent view while
//! writes continue. Each child records the weight of its subtree, so a walk can skip subtrees of weight 0 (keys that
//! are deleted but not yet compacted).

mod build;
mod node;
mod walk;

use std::sync::Arc;

pub(crate) use self::build::TreeBuilder;
use self::node::Node;
pub(crate) use self::walk::Walk;

/// The key of an entry.
pub(crate) trait Key: Ord + Clone {
    /// Returns an equal key for a branch, which keeps it after the entry has changed or is gone.
    fn to_bound(&self) -> Self {
        self.clone()
    }
}

/// Gives an entry the weight that it adds to the tree's counts.
pub(crate) trait Weigh {
    /// Returns the entry's weight. It may change only when the entry is modified through the tree.
    fn weight(&self) -> u64;
}

/// An ordered copy-on-write map that tracks the total weight of each subtree.
pub(crate) struct Tree<K, V> {
    root: Arc<Node<K, V>>,
    weight: u64,
}

impl<K, V> Clone for Tree<K, V> {
    fn clone(&self) -> Self {
        Self { root: Arc::clone(&self.root), weight: self.weight }
    }
}

impl<K: Key, V: Weigh + Clone> Tree<K, V> {
    /// Creates an empty map.
    pub(crate) fn new() -> Self {
        Self { root: Arc::new(Node::Leaf(Vec::new())), weight: 0 }
    }

    /// Builds a map in linear time. The keys must be strictly ascending, which is not checked.
    pub(crate) fn from_sorted(entries: impl Iterator<Item = (K, V)>) -> Self {
        let mut builder = TreeBuilder::default();
        entries.for_each(|(key, value)| builder.push(key, value));
        builder.finish()
    }

    /// The weight of all entries.
    pub(crate) fn weight(&self) -> u64 {
        self.weight
    }

    /// Looks up the value of `key`.
    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        self.root.get(key)
    }

    /// Modifies the value of `key`, inserting the default value first if there is none. `change` may replace the
    /// entry's key with an equal one.
    pub(crate) fn alter<R>(&mut self, key: &K, change: impl FnOnce(&mut K, &mut V) -> R) -> R
    where
        V: Default,
    {
        let altered = node::alter(&mut self.root, key, change);
        if let Some(right) = altered.split {
            let left = std::mem::replace(&mut self.root, Arc::new(Node::Leaf(Vec::new())));
            self.root = Arc::new(Node::grow(left, right));
        }
        self.weight = self.weight + altered.after - altered.before;
        altered.result
    }

    /// Like [`Self::alter`], but only if there is an entry.
    pub(crate) fn modify<R>(&mut self, key: &K, change: impl FnOnce(&mut K, &mut V) -> R) -> Option<R> {
        let (result, before, after) = node::modify(&mut self.root, key, change)?;
        self.weight = self.weight + after - before;
        Some(result)
    }

    /// Removes `key` and returns its value.
    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        let old = node::remove(&mut self.root, key)?;
        self.weight -= old.weight();
        while let Some(only) = self.root.only_child() {
            self.root = only;
        }
        Some(old)
    }

    /// The weight of all entries with a key below `key`.
    pub(crate) fn rank(&self, key: &K) -> u64 {
        self.root.rank(key)
    }

    /// Iterates in ascending order, starting at `from` (inclusive) or at the first key.
    pub(crate) fn ascend(&self, from: Option<&K>) -> Walk<'_, K, V> {
        Walk::ascending(&self.root, from)
    }

    /// Iterates in descending order, starting below `below` (exclusive) or at the last key.
    pub(crate) fn descend(&self, below: Option<&K>) -> Walk<'_, K, V> {
        Walk::descending(&self.root, below)
    }
}

#[cfg(test)]
mod tests;
