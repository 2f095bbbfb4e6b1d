//! Builds a bucket's B+tree bottom-up from ascending keys. Each level holds one open node, and writes it when it is full.

use super::pages::{Element, Kind, PAGE_BYTES, Pages};
use crate::bolt::PAGE_HEADER_BYTES;

/// A node ends only where at most 1/N of its pages stays unused, and otherwise grows by overflow pages. Without this,
/// values of just over 2 KiB would double the file's size, and could exceed etcd's quota.
const UNUSED_FRACTION: usize = 8;
/// bbolt's consistency check accepts a branch with one child, but bbolt panics when it later rebalances that child.
const MIN_CHILDREN: usize = 2;

pub(super) struct Tree {
    /// The flags of the leaves' elements.
    flags: u32,
    /// The open node of each level, from the leaves up.
    levels: Vec<Node>,
}

#[derive(Default)]
struct Node {
    elements: Vec<Element>,
    bytes: usize,
}

impl Node {
    fn push(&mut self, element: Element) {
        self.bytes += element.bytes();
        self.elements.push(element);
    }

    fn ends_before(&self, next: &Element) -> bool {
        let used = PAGE_HEADER_BYTES + self.bytes;
        let capacity = used.next_multiple_of(PAGE_BYTES);
        used + next.bytes() > capacity && capacity - used <= capacity / UNUSED_FRACTION
    }
}

impl Tree {
    pub(super) fn new(flags: u32) -> Self {
        Self { flags, levels: vec![Node::default()] }
    }

    /// Adds a key, which must be greater than all earlier ones.
    pub(super) fn push(&mut self, key: Vec<u8>, value: Vec<u8>, pages: &mut Pages) {
        self.add(0, Element { key, value, child: 0 }, pages);
    }

    /// Writes the open nodes, and returns the root's page. The tree is then empty again.
    pub(super) fn finish(&mut self, pages: &mut Pages) -> u64 {
        let mut level = 0;
        while level + 1 < self.levels.len() {
            self.close(level, pages);
            level += 1;
        }
        let root = pages.write(self.kind(level), &self.levels[level].elements);
        *self = Self::new(self.flags);
        root
    }

    fn add(&mut self, level: usize, element: Element, pages: &mut Pages) {
        if level == self.levels.len() {
            self.levels.push(Node::default());
        }
        let node = &mut self.levels[level];
        if node.ends_before(&element) && (level == 0 || node.elements.len() > MIN_CHILDREN) {
            // `element` may be the last of its level, so a new branch also takes over the previous child.
            let moved = if level == 0 { None } else { node.elements.pop() };
            self.close(level, pages);
            moved.into_iter().for_each(|moved| self.levels[level].push(moved));
        }
        self.levels[level].push(element);
    }

    /// Writes the open node of a level, which is not empty, and adds it to its parent.
    fn close(&mut self, level: usize, pages: &mut Pages) {
        let mut elements = std::mem::take(&mut self.levels[level]).elements;
        let child = pages.write(self.kind(level), &elements);
        let key = elements.swap_remove(0).key;
        self.add(level + 1, Element { key, value: Vec::new(), child }, pages);
    }

    fn kind(&self, level: usize) -> Kind {
        if level == 0 { Kind::Leaf(self.flags) } else { Kind::Branch }
    }
}
