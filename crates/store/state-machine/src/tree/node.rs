//! Implements search, and copy-on-write insertion, modification and removal, on the tree's nodes.

use std::sync::Arc;

use super::{Key, Weigh};

/// Maximum number of entries in a leaf, or children in a branch. It keeps the tree shallow, while copying a shared node
/// takes about a microsecond. A node briefly holds one more before it is split.
pub(super) const MAX: usize = 31;
/// A node with fewer entries is merged with its sibling.
const MIN: usize = MAX / 4;

/// A subtree, its weight, and a lower bound of its keys that is above every key of the child before it.
#[derive(Clone)]
pub(super) struct Child<K, V> {
    pub(super) first: K,
    pub(super) weight: u64,
    pub(super) node: Arc<Node<K, V>>,
}

#[derive(Clone)]
pub(super) enum Node<K, V> {
    Leaf(Vec<(K, V)>),
    Branch(Vec<Child<K, V>>),
}

/// The child that `key` belongs to.
pub(super) fn child_index<K: Ord, V>(children: &[Child<K, V>], key: &K) -> usize {
    children.partition_point(|child| child.first <= *key).saturating_sub(1)
}

fn weight_of<K, V: Weigh>(entries: &[(K, V)]) -> u64 {
    entries.iter().map(|(_, value)| value.weight()).sum()
}

impl<K: Key, V: Weigh + Clone> Node<K, V> {
    fn len(&self) -> usize {
        match self {
            Self::Leaf(entries) => entries.len(),
            Self::Branch(children) => children.len(),
        }
    }

    pub(super) fn weight(&self) -> u64 {
        match self {
            Self::Leaf(entries) => weight_of(entries),
            Self::Branch(children) => children.iter().map(|child| child.weight).sum(),
        }
    }

    pub(super) fn first(&self) -> Option<&K> {
        match self {
            Self::Leaf(entries) => entries.first().map(|(key, _)| key),
            Self::Branch(children) => children.first().map(|child| &child.first),
        }
    }

    /// Builds a new root from the two halves of the old one.
    pub(super) fn grow(left: Arc<Self>, right: Child<K, V>) -> Self {
        // A root that was split holds entries; its bound only has to be below the right half's.
        let first = left.first().unwrap_or(&right.first).to_bound();
        let weight = left.weight();
        Self::Branch(vec![Child { first, weight, node: left }, right])
    }

    /// Returns the child of a branch that has exactly one.
    pub(super) fn only_child(&self) -> Option<Arc<Self>> {
        match self {
            Self::Branch(children) if children.len() == 1 => Some(Arc::clone(&children[0].node)),
            Self::Branch(_) | Self::Leaf(_) => None,
        }
    }

    pub(super) fn get(&self, key: &K) -> Option<&V> {
        let mut node = self;
        loop {
            match node {
                Self::Leaf(entries) => {
                    let at = entries.binary_search_by(|(k, _)| k.cmp(key)).ok()?;
                    return Some(&entries[at].1);
                }
                Self::Branch(children) => node = &children[child_index(children, key)].node,
            }
        }
    }

    pub(super) fn rank(&self, key: &K) -> u64 {
        let mut node = self;
        let mut below = 0;
        loop {
            match node {
                Self::Leaf(entries) => {
                    let at = entries.partition_point(|(k, _)| k < key);
                    return below + weight_of(&entries[..at]);
                }
                Self::Branch(children) => {
                    let at = child_index(children, key);
                    below += children[..at].iter().map(|child| child.weight).sum::<u64>();
                    node = &children[at].node;
                }
            }
        }
    }

    /// Splits an overfull node and returns the right part. `grown` is the index of the newest entry. If it is the last,
    /// keys are probably arriving in order, so the left part is left full.
    fn split(&mut self, grown: usize) -> Option<Child<K, V>> {
        if self.len() <= MAX {
            return None;
        }
        let at = if grown + 1 == self.len() { grown } else { self.len() / 2 };
        let right = match self {
            Self::Leaf(entries) => Self::Leaf(split_off(entries, at)),
            Self::Branch(children) => Self::Branch(split_off(children, at)),
        };
        let first = right.first()?.to_bound();
        Some(Child { first, weight: right.weight(), node: Arc::new(right) })
    }

    fn append(&mut self, right: Self) {
        match (self, right) {
            (Self::Leaf(left), Self::Leaf(mut right)) => left.append(&mut right),
            (Self::Branch(left), Self::Branch(mut right)) => left.append(&mut right),
            _ => unreachable!("siblings have the same height"),
        }
    }
}

/// Inserts into a node, growing its capacity in steps up to the node size. Doubling would leave half of it unused.
fn insert<T>(items: &mut Vec<T>, at: usize, item: T) {
    if items.len() == items.capacity() {
        let max_growth = (MAX + 1).saturating_sub(items.len()).max(1);
        items.reserve_exact((items.len() / 2).max(4).min(max_growth));
    }
    items.insert(at, item);
}

/// Splits off the items from `at` on. The left part is shrunk, because nearly sorted inserts would never fill it.
fn split_off<T>(items: &mut Vec<T>, at: usize) -> Vec<T> {
    let right = items.split_off(at);
    items.shrink_to_fit();
    right
}

/// The result of `alter` on a subtree.
pub(super) struct Altered<K, V, R> {
    pub(super) result: R,
    /// The entry's weight before the change; 0 if it was inserted.
    pub(super) before: u64,
    /// The entry's weight after the change.
    pub(super) after: u64,
    /// The right half, if the node was split.
    pub(super) split: Option<Child<K, V>>,
}

/// Modifies the value of `key`, inserting the default value first if there is none.
pub(super) fn alter<K: Key, V: Weigh + Clone + Default, R>(
    node: &mut Arc<Node<K, V>>,
    key: &K,
    change: impl FnOnce(&mut K, &mut V) -> R,
) -> Altered<K, V, R> {
    let node = Arc::make_mut(node);
    let (mut altered, grown) = match node {
        Node::Leaf(entries) => {
            let found = entries.binary_search_by(|(k, _)| k.cmp(key));
            let (at, before) = match found {
                Ok(at) => (at, entries[at].1.weight()),
                Err(at) => {
                    insert(entries, at, (key.clone(), V::default()));
                    (at, 0)
                }
            };
            let (key, value) = &mut entries[at];
            let result = change(key, value);
            (Altered { result, before, after: value.weight(), split: None }, at)
        }
        Node::Branch(children) => {
            let at = child_index(children, key);
            let child = &mut children[at];
            if *key < child.first {
                child.first = key.to_bound();
            }
            let mut altered = alter(&mut child.node, key, change);
            child.weight = child.weight + altered.after - altered.before;
            if let Some(right) = altered.split.take() {
                child.weight -= right.weight;
                insert(children, at + 1, right);
            }
            (altered, at + 1)
        }
    };
    altered.split = node.split(grown);
    altered
}

/// Modifies the value of `key` if it exists. Returns the result of `change`, and the old and new weight.
pub(super) fn modify<K: Key, V: Weigh + Clone, R>(
    node: &mut Arc<Node<K, V>>,
    key: &K,
    change: impl FnOnce(&mut K, &mut V) -> R,
) -> Option<(R, u64, u64)> {
    match Arc::make_mut(node) {
        Node::Leaf(entries) => {
            let at = entries.binary_search_by(|(k, _)| k.cmp(key)).ok()?;
            let (key, value) = &mut entries[at];
            let before = value.weight();
            let result = change(key, value);
            Some((result, before, value.weight()))
        }
        Node::Branch(children) => {
            let at = child_index(children, key);
            let child = &mut children[at];
            let (result, before, after) = modify(&mut child.node, key, change)?;
            child.weight = child.weight + after - before;
            Some((result, before, after))
        }
    }
}

/// Removes `key`. A node that becomes too small is merged with its sibling.
pub(super) fn remove<K: Key, V: Weigh + Clone>(node: &mut Arc<Node<K, V>>, key: &K) -> Option<V> {
    match Arc::make_mut(node) {
        Node::Leaf(entries) => {
            let at = entries.binary_search_by(|(k, _)| k.cmp(key)).ok()?;
            Some(entries.remove(at).1)
        }
        Node::Branch(children) => {
            let at = child_index(children, key);
            let child = &mut children[at];
            let old = remove(&mut child.node, key)?;
            child.weight -= old.weight();
            if child.node.len() < MIN && children.len() > 1 {
                join(children, at.saturating_sub(1));
            }
            Some(old)
        }
    }
}

/// Joins the children at `left` and `left + 1`, and splits the result evenly if it is overfull.
fn join<K: Key, V: Weigh + Clone>(children: &mut Vec<Child<K, V>>, left: usize) {
    let right = children.remove(left + 1);
    let target = &mut children[left];
    target.weight += right.weight;
    let node = Arc::make_mut(&mut target.node);
    node.append(Arc::try_unwrap(right.node).unwrap_or_else(|shared| (*shared).clone()));
    if let Some(split) = node.split(0) {
        target.weight -= split.weight;
        children.insert(left + 1, split);
    }
}
