//! Models the deduplication of commands, by remembering every applied sequence number forever. An *origin* is one start
//! (*boot*) of one member, and numbers its own commands. Its *low-water mark* is the first number still in use.

use std::collections::{BTreeMap, BTreeSet};

use kv_types::{Origin, Rejection};

#[derive(Debug, Clone, Default)]
pub(super) struct Origins {
    boots: BTreeMap<u64, Vec<u64>>, // Each member's boots, oldest first.
    low_water_marks: BTreeMap<Origin, u64>,
    applied: BTreeSet<(Origin, u64)>, // With each applied sequence number.
}

impl Origins {
    fn is_current(&self, origin: Origin) -> bool {
        self.boots.get(&origin.member).and_then(|boots| boots.last()) == Some(&origin.boot)
    }

    /// Raises the origin's low-water mark. Commands with a lower sequence number are rejected from now on.
    pub(super) fn raise_low_water(&mut self, origin: Origin, low_water: u64) {
        if self.is_current(origin) {
            let mark = self.low_water_marks.entry(origin).or_default();
            *mark = low_water.max(*mark);
        }
    }

    /// Makes the origin its member's current boot. Fails if a later boot of the member has replaced the origin.
    pub(super) fn register(&mut self, origin: Origin, low_water: u64) -> Result<(), Rejection> {
        let boots = self.boots.entry(origin.member).or_default();
        match boots.iter().position(|boot| *boot == origin.boot) {
            Some(index) if index + 1 == boots.len() => Ok(()),
            Some(_) => Err(Rejection::OriginRetired),
            None => {
                boots.push(origin.boot);
                self.low_water_marks.insert(origin, low_water);
                Ok(())
            }
        }
    }

    /// Records a sequence number. Returns true if it is new, and false for a duplicate.
    pub(super) fn admit(&mut self, origin: Origin, seq: u64) -> Result<bool, Rejection> {
        if !self.is_current(origin) {
            return Err(Rejection::OriginRetired);
        }
        let is_below_mark = seq < self.low_water_marks.get(&origin).copied().unwrap_or(0);
        if is_below_mark {
            return Err(Rejection::BelowLowWater);
        }
        Ok(self.applied.insert((origin, seq)))
    }
}
