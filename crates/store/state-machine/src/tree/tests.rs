//! Compares the copy-on-write B-tree with `BTreeMap`. Each item has a weight, and a key's *rank* is the total weight of
//! the items before it.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::{Key, Node, Tree, Weigh};

/// Weighs 0 or 1 like a deleted or a live key.
#[derive(Debug, Clone, PartialEq, Default)]
struct Item(u32);

impl Weigh for Item {
    fn weight(&self) -> u64 {
        u64::from(!self.0.is_multiple_of(3))
    }
}

impl Key for u16 {}

type Naive = BTreeMap<u16, Item>;

/// Asserts that the tree and the map agree on the total weight, and on lookups, ranks and scans at the key `probe`.
fn check(tree: &Tree<u16, Item>, naive: &Naive, probe: u16) {
    let weight = |items: &mut dyn Iterator<Item = &Item>| items.map(Weigh::weight).sum::<u64>();
    assert_eq!(tree.weight(), weight(&mut naive.values()));
    assert_eq!(tree.rank(&probe), weight(&mut naive.range(..probe).map(|(_, v)| v)));
    assert_eq!(tree.get(&probe), naive.get(&probe));
    assert!(tree.ascend(Some(&probe)).eq(naive.range(probe..)));
    assert!(tree.descend(Some(&probe)).eq(naive.range(..probe).rev()));
    let live = naive.range(probe..).filter(|(_, v)| v.weight() > 0);
    assert!(tree.ascend(Some(&probe)).weighted().eq(live));
}

#[derive(Debug, Clone)]
enum Step {
    Insert(u16, u32),
    Modify(u16, u32),
    Remove(u16),
    RemoveRange(u16, u16),
    Snapshot,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let key = 0..900u16;
    let step = prop_oneof![
        8 => (key.clone(), any::<u32>()).prop_map(|(k, v)| Step::Insert(k, v)),
        2 => (key.clone(), any::<u32>()).prop_map(|(k, v)| Step::Modify(k, v)),
        4 => key.clone().prop_map(Step::Remove),
        1 => (key, 1..200u16).prop_map(|(k, n)| Step::RemoveRange(k, n)),
        1 => Just(Step::Snapshot),
    ];
    proptest::collection::vec(step, 1..1200)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    fn the_tree_matches_a_btreemap_and_its_clones_do_not_change(steps in steps()) {
        let mut tree = Tree::new();
        let mut naive = Naive::new();
        let mut snapshots = Vec::new();
        for (n, step) in steps.into_iter().enumerate() {
            match step {
                Step::Insert(k, v) => {
                    let old = tree.alter(&k, |_, item| std::mem::replace(item, Item(v)));
                    assert_eq!(old, naive.insert(k, Item(v)).unwrap_or_default());
                }
                Step::Modify(k, v) => {
                    let exists = tree.modify(&k, |_, item| item.0 = v).is_some();
                    assert_eq!(exists, naive.get_mut(&k).map(|item| item.0 = v).is_some());
                }
                Step::Remove(k) => assert_eq!(tree.remove(&k), naive.remove(&k)),
                Step::RemoveRange(k, n) => {
                    for k in k..k + n {
                        assert_eq!(tree.remove(&k), naive.remove(&k));
                    }
                }
                Step::Snapshot if snapshots.len() < 4 => snapshots.push((tree.clone(), naive.clone())),
                Step::Snapshot => {}
            }
            if n % 50 == 0 {
                check(&tree, &naive, (n as u16 * 37) % 900);
            }
        }
        check(&tree, &naive, 450);
        for (tree, naive) in &snapshots {
            check(tree, naive, 333);
        }
        let built = Tree::from_sorted(naive.iter().map(|(k, v)| (*k, v.clone())));
        check(&built, &naive, 77);
    }
}

/// Returns the total allocated capacity, in entries, of the leaves below `node`.
fn leaf_capacity(node: &Node<u16, Item>) -> usize {
    match node {
        Node::Leaf(entries) => entries.capacity(),
        Node::Branch(children) => children.iter().map(|child| leaf_capacity(&child.node)).sum(),
    }
}

/// Ascending inserts before an existing key are common: they happen under every key prefix but the last.
#[test]
fn ascending_inserts_before_an_existing_key_waste_little_leaf_capacity() {
    let mut tree = Tree::new();
    for key in [u16::MAX].into_iter().chain(0..10_000) {
        tree.alter(&key, |_, item| *item = Item(1));
    }
    assert!(leaf_capacity(&tree.root) < 11_000, "the capacity is {}", leaf_capacity(&tree.root));
}
