//! Deduplicates commands, so that a command that is proposed twice is executed once.
//!
//! Each member has one registered origin (a boot). Sequence numbers below the origin's low-water mark are complete and
//! are rejected. Above it, the state records which ones were applied. A registration retires the member's previous
//! boot. Recently retired boots are remembered, so that a delayed copy of an old registration cannot revive one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use kv_types::controls::{Control, active};
use kv_types::limits::MAX_DEDUP_WINDOW;
use kv_types::{Origin, Rejection};

use crate::hash::{Digest, Kind, Sum};

/// Retired boots remembered per member.
pub(crate) const MAX_RETIRED_BOOTS: usize = 64;

/// The registered origin of one member.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Registered {
    pub(crate) boot: u64,
    pub(crate) low_water: u64,
    pub(crate) applied: BTreeSet<u64>,
    pub(crate) retired: VecDeque<u64>,
}

/// The decision whether to execute a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Admission {
    /// The command is new and must be executed.
    Fresh,
    /// The command was already applied. It has no effect and no outcome.
    Duplicate,
    /// The command must not be executed.
    Rejected(Rejection),
}

/// The deduplication table: each member's registered origin and its applied sequence numbers.
#[derive(Debug, Clone, Default)]
pub(crate) struct Dedup {
    members: BTreeMap<u64, Registered>,
    hash: Sum,
}

fn of_mark(origin: Origin, low_water: u64) -> u64 {
    Digest::new(Kind::Origin).word(origin.member).word(origin.boot).word(low_water).end()
}

fn of_applied(origin: Origin, seq: u64) -> u64 {
    Digest::new(Kind::AppliedSeq).word(origin.member).word(origin.boot).word(seq).end()
}

fn of_retired(member: u64, boot: u64) -> u64 {
    Digest::new(Kind::RetiredBoot).word(member).word(boot).end()
}

impl Dedup {
    /// Builds the table from the origins in a checkpoint.
    pub(crate) fn restore(members: BTreeMap<u64, Registered>) -> Self {
        let mut hash = Sum::default();
        for (&member, registered) in &members {
            let origin = Origin { member, boot: registered.boot };
            hash.add(of_mark(origin, registered.low_water));
            registered.applied.iter().for_each(|seq| hash.add(of_applied(origin, *seq)));
            registered.retired.iter().for_each(|boot| hash.add(of_retired(member, *boot)));
        }
        Self { members, hash }
    }

    pub(crate) fn members(&self) -> &BTreeMap<u64, Registered> {
        &self.members
    }

    pub(crate) fn into_members(self) -> BTreeMap<u64, Registered> {
        self.members
    }

    /// Returns the copy of the table that a checkpoint stores.
    pub(crate) fn for_checkpoint(&self) -> Self {
        // Injected bug: keep the origins, but drop their applied sequence numbers.
        if active(Control::DedupForgottenInCheckpoint) {
            let mut members = self.members.clone();
            members.values_mut().for_each(|registered| registered.applied.clear());
            return Self::restore(members);
        }
        self.clone()
    }

    pub(crate) fn hash(&self) -> Sum {
        self.hash
    }

    fn registered(&mut self, origin: Origin) -> Option<&mut Registered> {
        self.members.get_mut(&origin.member).filter(|registered| registered.boot == origin.boot)
    }

    /// Registers an origin and retires the member's previous boot. Registering the current origin changes nothing.
    pub(crate) fn register(&mut self, origin: Origin, low_water: u64) -> Result<(), Rejection> {
        let mut retired = VecDeque::new();
        if let Some(old) = self.members.get(&origin.member) {
            if old.boot == origin.boot {
                return Ok(());
            }
            if old.retired.contains(&origin.boot) {
                return Err(Rejection::OriginRetired);
            }
        }
        if let Some(old) = self.members.remove(&origin.member) {
            let before = Origin { member: origin.member, boot: old.boot };
            self.hash.remove(of_mark(before, old.low_water));
            old.applied.iter().for_each(|seq| self.hash.remove(of_applied(before, *seq)));
            retired = old.retired;
            retired.push_back(old.boot);
            self.hash.add(of_retired(origin.member, old.boot));
            if retired.len() > MAX_RETIRED_BOOTS
                && let Some(forgotten) = retired.pop_front()
            {
                self.hash.remove(of_retired(origin.member, forgotten));
            }
        }
        self.hash.add(of_mark(origin, low_water));
        let registered = Registered { boot: origin.boot, low_water, applied: BTreeSet::new(), retired };
        self.members.insert(origin.member, registered);
        Ok(())
    }

    /// Raises the low-water mark of a registered origin and forgets the numbers below it.
    pub(crate) fn raise(&mut self, origin: Origin, low_water: u64) {
        let Some(registered) = self.registered(origin).filter(|registered| registered.low_water < low_water)
        else {
            return;
        };
        let kept = registered.applied.split_off(&low_water);
        let settled = std::mem::replace(&mut registered.applied, kept);
        let before = std::mem::replace(&mut registered.low_water, low_water);
        self.hash.remove(of_mark(origin, before));
        self.hash.add(of_mark(origin, low_water));
        settled.iter().for_each(|seq| self.hash.remove(of_applied(origin, *seq)));
    }

    /// Checks a sequence number and, if it is new, records it as applied.
    pub(crate) fn admit(&mut self, origin: Origin, seq: u64) -> Admission {
        let Some(registered) = self.registered(origin) else {
            return Admission::Rejected(Rejection::OriginRetired);
        };
        if registered.applied.contains(&seq) {
            return Admission::Duplicate;
        }
        if seq < registered.low_water {
            return Admission::Rejected(Rejection::BelowLowWater);
        }
        registered.applied.insert(seq);
        // A proposer that respects its in-flight limit never fills the window. If it does fill, raise the low-water
        // mark: rejecting a command is safe, but executing it twice is not.
        let full = registered.applied.len() > MAX_DEDUP_WINDOW;
        let lowest = registered.applied.first().copied();
        self.hash.add(of_applied(origin, seq));
        if let (true, Some(lowest)) = (full, lowest) {
            self.raise(origin, lowest + 1);
        }
        Admission::Fresh
    }
}
