//! Exports a pinned state as checkpoint records, in bounded steps.

use std::collections::BTreeMap;
use std::ops::Bound;

use kv_types::{LeaseId, codec};
use serde::Serialize;

use super::Record;
use super::layout::{
    AUTH, HEADER, HeaderV1, INCREMENTAL_LAYOUT_VERSION, LAYOUT_VERSION, LeaseV1, OriginV1, ROLE, TRAILER,
    TrailerV1, USER, VersionV1, alarm_key, lease_key, name_key, origin_key, version_key,
};
use crate::core::{Core, EntryPosition, Scalars, combine_hashes};
use crate::dedup::{Dedup, Registered};
use crate::hash::{Sum, of_lease, of_version};
use crate::lease::Lease;
use crate::snapshot::Snapshot;
use crate::tree::Tree;
use crate::tree_key::TreeKey;
use crate::values::{self, Access, LoadError, or_panic};
use crate::version::Content;

/// The state pinned at one log entry, and the progress of its export.
pub struct Frozen {
    applied: Option<EntryPosition>,
    scalars: Scalars,
    keys: Snapshot,
    leases: Tree<LeaseId, Lease>,
    origins: BTreeMap<u64, Registered>,
    /// The running hash at the pinned entry.
    hash: u64,
    next: Cursor,
    trailer: TrailerV1,
    key_sum: Sum,
    lease_sum: Sum,
    is_sound: Option<bool>,
    layout: u16,
    /// False if stored values are replaced with zeros.
    reads_values: bool,
}

/// The section at which the export continues.
enum Cursor {
    Header,
    /// The origins of members with a higher id than this.
    Origins(Bound<u64>),
    /// The leases with a higher id than this.
    Leases(Option<LeaseId>),
    /// The versions from this key on, skipping the given number that are already exported.
    Keys(Option<TreeKey>, usize),
    Trailer,
    Done,
}

/// The records of one step, and its remaining byte budget.
struct Chunk {
    records: Vec<Record>,
    left: usize,
}

impl Chunk {
    fn push(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.left = self.left.saturating_sub(key.len() + value.len());
        self.records.push((key, value));
    }

    fn is_full(&self) -> bool {
        self.left == 0
    }
}

impl Frozen {
    pub(super) fn of(core: &Core) -> Self {
        let dedup = core.dedup.for_checkpoint();
        Self {
            applied: core.applied,
            scalars: Scalars::of(core),
            keys: core.keys.now.clone(),
            leases: core.leases.table(),
            hash: core.hash_with(&dedup),
            origins: dedup.into_members(),
            next: Cursor::Header,
            trailer: TrailerV1::default(),
            key_sum: Sum::default(),
            lease_sum: Sum::default(),
            is_sound: None,
            layout: LAYOUT_VERSION,
            reads_values: true,
        }
    }

    /// Pins everything but the versions, which are verified separately.
    pub(super) fn without_versions(core: &Core) -> Self {
        let mut frozen =
            Self { layout: INCREMENTAL_LAYOUT_VERSION, key_sum: core.keys.hash(), ..Self::of(core) };
        frozen.keys.tree = Tree::new();
        frozen.keys.source = None;
        frozen
    }

    /// Exports zeros in place of stored values, which gives the size of an export without I/O.
    #[must_use]
    pub fn for_measuring(self) -> Self {
        Self { reads_values: false, ..self }
    }

    /// The entry the state is pinned at.
    pub fn applied(&self) -> Option<EntryPosition> {
        self.applied
    }

    /// Injected bug: claims that the state is pinned at a different entry.
    #[cfg(feature = "positive-controls")]
    pub fn pretend_at(&mut self, at: EntryPosition) {
        self.applied = Some(at);
    }

    /// Returns the state's hash at the pinned entry.
    pub fn state_hash(&self) -> u64 {
        self.hash
    }

    /// Returns whether the hash of the exported records equals the state's hash, or `None` until the export ends.
    /// `Some(false)` indicates memory corruption or a bug, and importing such a checkpoint fails.
    pub fn is_sound(&self) -> Option<bool> {
        self.is_sound
    }

    /// Returns the next records in key order: about `max_bytes`, and at least one. The result is empty once the export
    /// is complete. It needs no lock. Blocks on
    /// [stored values](crate#stored-values).
    pub fn step(&mut self, max_bytes: usize) -> Vec<Record> {
        or_panic(self.try_step(max_bytes))
    }

    /// Like [`Frozen::step`], but fails if a value is unreadable. The export cannot continue after that.
    pub fn try_step(&mut self, max_bytes: usize) -> Result<Vec<Record>, LoadError> {
        let mut out = Chunk { records: Vec::new(), left: max_bytes.max(1) };
        while !out.is_full() {
            self.next = match std::mem::replace(&mut self.next, Cursor::Done) {
                Cursor::Header => self.header(&mut out),
                Cursor::Origins(after) => self.origins(after, &mut out),
                Cursor::Leases(after) => self.leases(after, &mut out),
                Cursor::Keys(from, skip) => self.keys(from, skip, &mut out)?,
                Cursor::Trailer => self.trailer(&mut out),
                Cursor::Done => break,
            };
        }
        Ok(out.records)
    }

    fn header(&self, out: &mut Chunk) -> Cursor {
        let scalars = &self.scalars;
        let header = HeaderV1 {
            applied: self.applied.map(|at| (at.index, at.term)),
            revision: scalars.revision,
            compact_revision: scalars.compact_revision,
            lease_time_ms: scalars.lease_time_ms,
            cluster: scalars.cluster.as_ref().map(|c| (c.cluster_id, c.name.clone(), c.feature_level)),
        };
        let header = codec::encode(self.layout, &header).expect("a header is far below the codec's limit");
        out.push(vec![HEADER], header);
        Cursor::Origins(Bound::Unbounded)
    }

    fn origins(&mut self, after: Bound<u64>, out: &mut Chunk) -> Cursor {
        let Some((member, registered)) = self.origins.range((after, Bound::Unbounded)).next() else {
            return Cursor::Leases(None);
        };
        let record = OriginV1 {
            boot: registered.boot,
            low_water: registered.low_water,
            applied: runs(registered.applied.iter().copied()),
            retired: registered.retired.iter().copied().collect(),
        };
        out.push(origin_key(*member), body(&record));
        self.trailer.origins += 1;
        Cursor::Origins(Bound::Excluded(*member))
    }

    fn leases(&mut self, after: Option<LeaseId>, out: &mut Chunk) -> Cursor {
        let mut last = after;
        for (id, lease) in self.leases.ascend(after.as_ref()).filter(|(id, _)| Some(**id) != after) {
            if out.is_full() {
                return Cursor::Leases(last);
            }
            let record = LeaseV1 { ttl_s: lease.ttl_s, expiry_ms: lease.expiry_ms };
            out.push(lease_key(*id), body(&record));
            self.lease_sum.add(of_lease(*id, lease.ttl_s, lease.expiry_ms));
            self.trailer.leases += 1;
            last = Some(*id);
        }
        Cursor::Keys(None, 0)
    }

    fn keys(&mut self, from: Option<TreeKey>, skip: usize, out: &mut Chunk) -> Result<Cursor, LoadError> {
        let mut skip = skip;
        for (key, versions) in self.keys.tree.ascend(from.as_ref()) {
            let retained = versions.retained(self.keys.compact_revision);
            for (n, version) in retained.iter().enumerate().skip(skip) {
                if out.is_full() {
                    return Ok(Cursor::Keys(Some(key.clone()), n));
                }
                let record = if version.is_stored() && !self.reads_values {
                    let content = version.content();
                    body(&record_of(&Content { value: &vec![0; content.value_len()], ..content }))
                } else {
                    body(&record_of(&values::load(&self.keys.source, version, Access::Scan)?.content()))
                };
                out.push(version_key(key, version.mod_revision()), record);
                self.trailer.versions += 1;
            }
            // Only a key's current version contributes to the hash, and it has now been exported.
            let current = versions.current();
            current.into_iter().for_each(|version| self.key_sum.add(of_version(&version.content())));
            skip = 0;
        }
        // There are few alarms, so they are exported in one step.
        self.scalars.alarms.iter().for_each(|alarm| out.push(alarm_key(*alarm), Vec::new()));
        self.auth(out);
        Ok(Cursor::Trailer)
    }

    /// Exports all users and roles in one step, because they are few compared with keys.
    fn auth(&self, out: &mut Chunk) {
        let auth = &self.scalars.auth;
        if auth.digest().is_some() {
            out.push(vec![AUTH], body(&auth.settings));
            auth.users.iter().for_each(|(name, user)| out.push(name_key(USER, name), body(user)));
            auth.roles.iter().for_each(|(name, role)| out.push(name_key(ROLE, name), body(role)));
        }
    }

    fn trailer(&mut self, out: &mut Chunk) -> Cursor {
        let origins = Dedup::restore(std::mem::take(&mut self.origins));
        let sums = [self.key_sum.value(), self.lease_sum.value(), origins.hash().value()];
        self.is_sound = Some(combine_hashes(sums, &self.scalars) == self.hash);
        self.trailer.hash = self.hash;
        out.push(vec![TRAILER], body(&self.trailer));
        Cursor::Done
    }
}

fn record_of<'a>(content: &Content<'a>) -> VersionV1<'a> {
    let Content { value, create_revision, version, lease, sub, .. } = *content;
    VersionV1 { value, create_revision, version, lease, sub }
}

fn body<T: Serialize>(record: &T) -> Vec<u8> {
    // A record holds at most one value or one window of numbers, both far below the codec's limit.
    codec::encode_body(record).expect("a record is below the codec's limit")
}

/// Compresses ascending numbers into inclusive `(first, last)` ranges.
fn runs(numbers: impl Iterator<Item = u64>) -> Vec<(u64, u64)> {
    let mut runs: Vec<(u64, u64)> = Vec::new();
    for number in numbers {
        match runs.last_mut() {
            Some((_, last)) if *last + 1 == number => *last = number,
            _ => runs.push((number, number)),
        }
    }
    runs
}
