//! Defines the values that a process has for the config keys that act on the whole cluster.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::stored::UnknownFields;

/// The cluster-wide settings of one process. Dispatchers and nodes keep them in their record; a replica sends them with
/// its status.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// Each key's value, as it can be written in the config.
    pub values: BTreeMap<String, String>,
    /// For the keys that decide what is deleted, a number that is larger for a value that deletes less.
    pub caution: BTreeMap<String, u64>,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: UnknownFields,
}

impl Settings {
    /// Replaces each value for which `other` has a more cautious one.
    pub fn raise_to(&mut self, other: &Self) {
        for (key, own) in &mut self.caution {
            if let (Some(caution), Some(value)) = (other.caution.get(key), other.values.get(key))
                && *caution > *own
            {
                *own = *caution;
                self.values.insert(key.clone(), value.clone());
            }
        }
    }

    /// Keeps only the keys that decide what is deleted.
    pub(super) fn of_deletions(mut self) -> Self {
        self.values.retain(|key, _| self.caution.contains_key(key));
        self
    }

    pub(in crate::record) fn has_nothing_to_store(&self) -> bool {
        *self == Self::default() && self.extra.is_empty()
    }
}
