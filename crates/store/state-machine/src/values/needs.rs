//! Finds the stored values that decide what a command does: those that are compared, and those that a put keeps.
//!
//! A compare can cover any number of keys. Each value is therefore reduced, as it is read, to its rank among the
//! operands that it may be compared with.
//!
//! If a value is unreadable, its digest still decides whether it equals an operand. That is the test which a value that
//! was read must pass too.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use bytes::Bytes;
use kv_types::{Command, CompareResult, CompareTarget, KeyRange, Op, PutRequest, Txn};

use super::{Access, LoadError, Source, access_for, in_memory, load};
use crate::snapshot::Snapshot;
use crate::version::{Content, Version, VersionId};

/// What is known about the stored values of one batch or one transaction. It must not be used for another.
#[derive(Default)]
pub struct Loaded {
    /// The distinct operands of all value compares, in ascending order.
    operands: Vec<Bytes>,
    /// The result of searching for each compared value in `operands`.
    ranks: BTreeMap<VersionId, Result<usize, usize>>,
    kept: BTreeMap<VersionId, Version>,
}

/// How a command uses a value. `Ordered` comes first, so that a rank from a digest never stands in for one that it needs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Use {
    Ordered,
    Equated,
    Kept,
}

impl Loaded {
    /// Compares a version's value with an operand.
    pub(crate) fn compare(&self, version: &Version, operand: &Bytes) -> Ordering {
        if !version.is_stored() {
            return version.content().value.cmp(operand);
        }
        let operand = self.operands.partition_point(|other| other < operand);
        match *self.ranks.get(&version.id()).expect("a compared value is loaded first") {
            Ok(equal) => equal.cmp(&operand),
            Err(next) if next <= operand => Ordering::Less,
            Err(_) => Ordering::Greater,
        }
    }

    /// Returns the value of a stored version that a put keeps.
    pub(crate) fn kept(&self, stored: &Version) -> &[u8] {
        self.kept.get(&stored.id()).expect("a kept value is loaded first").content().value
    }

    fn has(&self, id: VersionId, usage: Use) -> bool {
        match usage {
            Use::Ordered | Use::Equated => self.ranks.contains_key(&id),
            Use::Kept => self.kept.contains_key(&id),
        }
    }

    fn add(&mut self, version: Version, usage: Use) {
        match usage {
            Use::Ordered | Use::Equated => {
                let value = version.content().value;
                self.ranks.insert(version.id(), self.operands.binary_search_by(|other| other[..].cmp(value)));
            }
            Use::Kept => drop(self.kept.insert(version.id(), version)),
        }
    }

    /// Ranks an unreadable value well enough to tell whether it equals an operand.
    fn add_by_digest(&mut self, stored: &Version) {
        let equal = self.operands.iter().position(|operand| stored.with_value(operand).is_some());
        self.ranks.insert(stored.id(), equal.ok_or(0));
    }
}

/// Stored values that must be read before a batch or a transaction can run.
pub struct Needs {
    missing: BTreeMap<(VersionId, Use), Version>,
    source: Source,
}

impl Needs {
    /// Reads the values into `loaded`. Blocks.
    pub fn load(self, loaded: &mut Loaded) -> Result<(), LoadError> {
        let bytes = self.missing.values().map(|version| version.content().size()).sum();
        // The limit does not apply: a committed entry cannot be rejected, and compared values are not kept.
        let access = access_for(bytes).unwrap_or(Access::Scan);
        for ((id, usage), version) in self.missing {
            if loaded.has(id, usage) {
                continue;
            }
            match load(&self.source, &version, access) {
                Err(_) if usage == Use::Equated => loaded.add_by_digest(&version),
                read => loaded.add(read?, usage),
            }
        }
        Ok(())
    }

    /// Like [`Needs::load`], but uses `substitute` in place of each unreadable value, and returns those that are
    /// compared by order. The state may then differ from that of other replicas, so this is only for a salvage. Blocks.
    pub fn load_or(self, loaded: &mut Loaded, substitute: &[u8]) -> Vec<Version> {
        let mut unreadable = Vec::new();
        for ((_, usage), version) in self.missing {
            match load(&self.source, &version, Access::Scan) {
                Ok(read) => loaded.add(read, usage),
                Err(_) if usage == Use::Equated => loaded.add_by_digest(&version),
                Err(_) => {
                    loaded.add(
                        Version::new(&Content { value: substitute, stored: None, ..version.content() }),
                        usage,
                    );
                    unreadable.extend((usage == Use::Ordered).then_some(version));
                }
            }
        }
        unreadable
    }

    /// True if an unreadable value could keep this command from being applied: it keeps a value, or compares one by order.
    pub fn can_block(command: &Command) -> bool {
        let mut uses = Uses::default();
        uses.command(command);
        !uses.kept.is_empty() || uses.compares.iter().any(|(.., usage)| *usage == Use::Ordered)
    }
}

/// The uses of values in commands, on whichever branch.
#[derive(Default)]
struct Uses<'a> {
    compares: Vec<(&'a KeyRange, &'a Bytes, Use)>,
    kept: Vec<&'a Bytes>,
}

impl<'a> Uses<'a> {
    fn command(&mut self, command: &'a Command) {
        match command {
            Command::Put(put) => self.put(put),
            Command::Txn(txn) => self.txn(txn),
            Command::AsUser { command, .. } => self.command(command),
            _ => {}
        }
    }

    fn put(&mut self, put: &'a PutRequest) {
        self.kept.extend(put.ignore_value.then_some(&put.key));
    }

    fn txn(&mut self, txn: &'a Txn) {
        for compare in &txn.compare {
            if let CompareTarget::Value(operand) = &compare.target {
                let usage = match compare.result {
                    CompareResult::Equal | CompareResult::NotEqual => Use::Equated,
                    CompareResult::Greater | CompareResult::Less => Use::Ordered,
                };
                self.compares.push((&compare.range, operand, usage));
            }
        }
        for op in txn.ops() {
            match op {
                Op::Put(put) => self.put(put),
                Op::Txn(inner) => self.txn(inner),
                Op::Range(_) | Op::DeleteRange(_) => {}
            }
        }
    }

    /// Adds cached values to `loaded`, and returns the others. What a batch itself writes is in memory, so the versions
    /// that are current before it cover all of its commands.
    fn needs(self, now: &Snapshot, loaded: &mut Loaded) -> Option<Needs> {
        loaded.operands = self.compares.iter().map(|(_, operand, _)| (*operand).clone()).collect();
        loaded.operands.sort();
        loaded.operands.dedup();
        let compared = self
            .compares
            .iter()
            .flat_map(|(range, _, usage)| now.live(range).map(|version| (version, *usage)));
        let kept = self.kept.iter().filter_map(|key| now.current(key));
        let used = compared.chain(kept.map(|version| (version, Use::Kept)));
        let mut missing = BTreeMap::new();
        for (version, usage) in used.filter(|(version, _)| version.is_stored()) {
            if !loaded.has(version.id(), usage) {
                match in_memory(&now.source, version) {
                    Some(cached) => loaded.add(cached, usage),
                    None => drop(missing.insert((version.id(), usage), version.clone())),
                }
            }
        }
        (!missing.is_empty()).then(|| Needs { missing, source: now.source.clone() })
    }
}

impl Snapshot {
    /// Returns the values that `txn` compares and that are neither in memory nor in `loaded`.
    pub fn needs(&self, txn: &Txn, loaded: &mut Loaded) -> Option<Needs> {
        self.source.as_ref()?;
        let mut uses = Uses::default();
        uses.txn(txn);
        uses.needs(self, loaded)
    }

    pub(crate) fn needs_of_commands<'a>(
        &self,
        commands: impl Iterator<Item = &'a Command>,
        loaded: &mut Loaded,
    ) -> Option<Needs> {
        let mut uses = Uses::default();
        commands.for_each(|command| uses.command(command));
        uses.needs(self, loaded)
    }
}
