//! Pins the state that clients can observe, and yields its versions in revision order while writes continue.
//!
//! The tree is ordered by key, and the event history neither reaches below the compact revision nor can be pinned. So
//! the versions are sorted one window at a time: each walk of the tree selects the oldest that are not yet yielded.

use std::sync::Arc;

use kv_types::{KeyValue, LeaseId, Revision};

use crate::auth::Auth;
use crate::core::Core;
use crate::hash::{Sum, of_lease, of_version};
use crate::lease::Lease;
use crate::snapshot::Snapshot;
use crate::tree::Tree;
use crate::values::{self, Access, LoadError};
use crate::version::Version;

/// Minimum number of versions that one walk selects. A window takes 80 bytes per version, so this takes 20 MiB.
const MIN_WINDOW: usize = 1 << 18;
/// The window of a large store is this fraction of its keys, so that the time does not grow quadratically.
const WINDOWS: u64 = 16;

/// The keys with their history, the leases, and the users and roles at one log entry.
pub struct Pinned {
    index: u64,
    keys: Snapshot,
    leases: Tree<LeaseId, Lease>,
    auth: Arc<Auth>,
    /// The running hashes of the keys and of the leases.
    hashes: [Sum; 2],
}

impl Core {
    /// Pins the state in O(1). Writers copy the nodes they modify until the pin and its iterators are dropped.
    pub fn pin(&self) -> Pinned {
        Pinned {
            index: self.applied.map_or(0, |at| at.index),
            keys: self.snapshot(),
            leases: self.leases.table(),
            auth: self.auth.clone(),
            hashes: [self.keys.hash(), self.leases.hash()],
        }
    }
}

impl Pinned {
    /// The index of the last applied log entry, or 0.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// The keyspace, with its revision and compact revision.
    pub fn keys(&self) -> &Snapshot {
        &self.keys
    }

    /// The users and roles.
    pub fn auth(&self) -> &Auth {
        &self.auth
    }

    /// Yields every version and tombstone that is not compacted, with its index among the changes of its revision, in
    /// strictly ascending order of both. A tombstone has `version` 0. A call of `next` may walk the whole keyspace,
    /// and blocks on stored values.
    pub fn versions(&self) -> impl Iterator<Item = Result<(KeyValue, u64), LoadError>> + Send + use<> {
        self.walk(self.window())
    }

    /// Like [`Pinned::versions`], with zeros in place of stored values. It gives their sizes without I/O.
    pub fn versions_for_measuring(&self) -> impl Iterator<Item = (KeyValue, u64)> + Send + use<> {
        Versions { reads_values: false, ..self.walk(self.window()) }.flatten()
    }

    /// Like [`Pinned::versions`], but sorts between `window` and twice as many versions at a time.
    pub fn versions_in_windows(
        &self,
        window: usize,
    ) -> impl Iterator<Item = Result<(KeyValue, u64), LoadError>> + Send + use<> {
        self.walk(window)
    }

    fn window(&self) -> usize {
        MIN_WINDOW.max((self.keys.tree.weight() / WINDOWS) as usize)
    }

    fn walk(&self, window: usize) -> Versions {
        Versions {
            reads_values: true,
            keys: self.keys.clone(),
            window: window.max(1),
            sorted: Vec::new().into_iter(),
            rest: Some((Revision::MIN, 0, 0)),
            last: None,
        }
    }

    /// Yields the id and the granted TTL in seconds of each lease, in the order of the ids as unsigned numbers.
    pub fn leases(&self) -> impl Iterator<Item = (LeaseId, i64)> + Send + use<> {
        let from = |first: LeaseId, last: LeaseId| {
            let (leases, mut next) = (self.leases.clone(), Some(first));
            std::iter::from_fn(move || {
                let (id, lease) = leases.ascend(Some(&next?)).next().filter(|(id, _)| **id <= last)?;
                next = id.checked_add(1);
                Some((*id, lease.ttl_s))
            })
        };
        from(0, LeaseId::MAX).chain(from(LeaseId::MIN, -1))
    }

    /// Recomputes the hashes of the whole state. False indicates memory corruption or a bug.
    pub fn is_sound(&self) -> bool {
        let (mut keys, mut leases) = (Sum::default(), Sum::default());
        let live = self.keys.tree.ascend(None).weighted().filter_map(|(_, versions)| versions.current());
        live.for_each(|version| keys.add(of_version(&version.content())));
        self.leases
            .ascend(None)
            .for_each(|(id, lease)| leases.add(of_lease(*id, lease.ttl_s, lease.expiry_ms)));
        [keys, leases] == self.hashes && self.auth.recomputed().digest() == self.auth.digest()
    }
}

/// A version's revision, its index in that revision, and its index in the walk. The last breaks ties: an earlier
/// release's restore gave all versions the index 0.
type Position = (Revision, u32, u64);

struct Versions {
    keys: Snapshot,
    reads_values: bool,
    window: usize,
    /// What remains of the current window.
    sorted: std::vec::IntoIter<Version>,
    /// The start of the next window, if there is one.
    rest: Option<Position>,
    /// The revision and index that were yielded last.
    last: Option<(Revision, u64)>,
}

impl Versions {
    /// Walks the tree, and selects the window that starts at `from`.
    fn select(&mut self, from: Position) {
        let compact_revision = self.keys.compact_revision;
        let all = self.keys.tree.ascend(None).flat_map(|(_, versions)| versions.retained(compact_revision));
        let mut found: Vec<(Position, &Version)> = Vec::with_capacity(2 * self.window);
        for (walked, version) in (0..).zip(all) {
            let content = version.content();
            let position = (content.mod_revision, content.sub, walked);
            if position < from || self.rest.is_some_and(|rest| position >= rest) {
                continue;
            }
            found.push((position, version));
            if found.len() == 2 * self.window {
                self.rest = Some(found.select_nth_unstable_by_key(self.window, |(at, _)| *at).1.0);
                found.truncate(self.window);
            }
        }
        found.sort_unstable_by_key(|(at, _)| *at);
        self.sorted =
            found.iter().map(|(_, version)| Version::clone(version)).collect::<Vec<_>>().into_iter();
    }
}

impl Iterator for Versions {
    type Item = Result<(KeyValue, u64), LoadError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.sorted.as_slice().is_empty() {
            let from = self.rest.take()?;
            self.select(from);
        }
        let version = self.sorted.next()?;
        let kv = if version.is_stored() && !self.reads_values {
            KeyValue { value: vec![0; version.content().value_len()].into(), ..version.to_key_value() }
        } else {
            match values::load(&self.keys.source, &version, Access::Scan) {
                Ok(version) => version.to_key_value(),
                Err(error) => return Some(Err(error)),
            }
        };
        let same_revision = self.last.filter(|(revision, _)| *revision == kv.mod_revision);
        let sub = u64::from(version.content().sub).max(same_revision.map_or(0, |(_, sub)| sub + 1));
        self.last = Some((kv.mod_revision, sub));
        Some(Ok((kv, sub)))
    }
}
