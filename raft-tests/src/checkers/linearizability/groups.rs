//! Partitions actions into groups that share no key, so that each group can be checked on its own.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::actions::Action;

/// Keys that transactions connect, and the actions on them.
#[derive(Debug, Default)]
pub(crate) struct Group {
    pub keys: BTreeSet<Bytes>,
    pub actions: Vec<Action>,
}

/// Groups actions that share a key, directly or transitively, using union-find.
pub(crate) fn partition(actions: Vec<Action>) -> Vec<Group> {
    let mut key_ids: BTreeMap<Bytes, usize> = BTreeMap::new();
    let mut parents: Vec<usize> = Vec::new();
    for action in &actions {
        let mut first_root = None;
        for key in &action.keys {
            let key_id = *key_ids.entry(key.clone()).or_insert_with(|| {
                parents.push(parents.len());
                parents.len() - 1
            });
            let root = find_root(&mut parents, key_id);
            match first_root {
                None => first_root = Some(root),
                Some(first_root) => parents[root] = first_root,
            }
        }
    }
    let mut groups: BTreeMap<usize, Group> = BTreeMap::new();
    for action in actions {
        // An action without keys constrains nothing.
        let Some(key_id) = action.keys.first().map(|key| key_ids[key]) else { continue };
        let group = groups.entry(find_root(&mut parents, key_id)).or_default();
        group.keys.extend(action.keys.iter().cloned());
        group.actions.push(action);
    }
    groups.into_values().collect()
}

fn find_root(parents: &mut [usize], mut key_id: usize) -> usize {
    while parents[key_id] != key_id {
        parents[key_id] = parents[parents[key_id]];
        key_id = parents[key_id];
    }
    key_id
}
