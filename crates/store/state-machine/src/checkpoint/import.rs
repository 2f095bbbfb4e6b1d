//! Builds a state from checkpoint records, and validates them as they are read.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kv_types::codec::{self, CodecError};
use kv_types::limits::MAX_DEDUP_WINDOW;
use kv_types::{Alarm, LeaseId, Permission, Revision};
use serde::Deserialize;
use thiserror::Error;

use super::Record;
use super::layout::{
    ALARM, AUTH, HEADER, HeaderV1, INCREMENTAL_LAYOUT_VERSION, LAYOUT_VERSION, LEASE, LeaseV1, ORIGIN,
    OriginV1, ROLE, TRAILER, TrailerV1, USER, VERSION, VersionV1, parse_alarm, parse_lease, parse_name,
    parse_number, parse_version,
};
use super::sort::sorted;
use crate::auth::{Auth, Settings, User};
use crate::core::{ClusterInfo, Core, EntryPosition};
use crate::dedup::{Dedup, Registered};
use crate::history::{Change, Changes, History};
use crate::journal::Journal;
use crate::keyspace::{Counters, EVENT_OVERHEAD, Keyspace};
use crate::lease::{Attached, Lease, Leases};
use crate::snapshot::Snapshot;
use crate::tree::TreeBuilder;
use crate::tree_key::TreeKey;
use crate::values::{Source, Store};
use crate::version::{Content, Version};
use crate::versions::KeyVersions;

/// The reason that a checkpoint could not be loaded.
#[derive(Debug, Error, PartialEq, Eq)]
pub enum ImportError {
    /// A record cannot be decoded, or belongs to another layout version.
    #[error("failed to decode a checkpoint record: {0}")]
    Codec(#[from] CodecError),
    /// The records are incomplete or inconsistent.
    #[error("invalid checkpoint: {0}")]
    Broken(&'static str),
    /// The loaded state does not match the recorded hash.
    #[error("checkpoint hash mismatch: computed {found:#018x}, expected {recorded:#018x}")]
    Hash {
        /// The hash of the loaded state.
        found: u64,
        /// The hash in the checkpoint's trailer.
        recorded: u64,
    },
}

pub(super) fn import<K, V>(
    records: impl Iterator<Item = (K, V)>,
    store: &mut Store<'_>,
) -> Result<Core, ImportError>
where
    K: AsRef<[u8]>,
    V: AsRef<[u8]>,
{
    read(records, LAYOUT_VERSION, store)?.finish()
}

pub(super) fn import_incremental(
    records: &[Record],
    versions: Vec<Version>,
    source: Source,
) -> Result<Core, ImportError> {
    import_versions(records, versions, source, true)
}

pub(crate) fn import_remains(
    records: &[Record],
    versions: Vec<Version>,
    source: Source,
) -> Result<Core, ImportError> {
    import_versions(records, versions, source, false)
}

fn import_versions(
    records: &[Record],
    versions: Vec<Version>,
    source: Source,
    is_complete: bool,
) -> Result<Core, ImportError> {
    let mut import =
        read(records.iter().map(|(key, value)| (key, value)), INCREMENTAL_LAYOUT_VERSION, &mut |version| {
            version
        })?;
    import.is_complete = is_complete;
    let leases: BTreeSet<_> = import.leases.iter().filter(|_| !is_complete).map(|(id, _)| *id).collect();
    let mut journal = Journal::after(import.header.revision);
    if source.is_none() && versions.iter().any(Version::is_stored) {
        return Err(ImportError::Broken("the values are missing"));
    }
    for of_key in sorted(versions).chunk_by(|a, b| a.content().key == b.content().key) {
        if of_key.windows(2).any(|pair| pair[0].mod_revision() == pair[1].mod_revision()) {
            return Err(ImportError::Broken("a version appears twice"));
        }
        let mut all = KeyVersions::default();
        of_key.iter().for_each(|version| all.push(version.clone()));
        let is_revoked = |version: &Version| {
            let lease = version.content().lease;
            lease != 0 && !leases.contains(&lease)
        };
        if !is_complete && all.current().is_some_and(is_revoked) {
            continue;
        }
        // The checkpoint also holds the compacted versions that had not been swept yet.
        let compact_revision = import.header.compact_revision;
        all.compact(compact_revision, |dropped| journal.drop_version(dropped));
        all.retained(compact_revision).iter().try_for_each(|version| import.add(version.clone()))?;
    }
    let mut core = import.finish()?;
    core.keys.now.source = source;
    core.keys.journal = Some(journal);
    Ok(core)
}

fn read<K, V>(
    mut records: impl Iterator<Item = (K, V)>,
    layout: u16,
    store: &mut Store<'_>,
) -> Result<Import, ImportError>
where
    K: AsRef<[u8]>,
    V: AsRef<[u8]>,
{
    let header = match records.next() {
        Some((key, value)) if key.as_ref() == [HEADER] => codec::decode(layout, value.as_ref())?,
        _ => return Err(ImportError::Broken("the header is missing")),
    };
    let mut import = Import::new(header);
    let mut last = vec![HEADER];
    for (key, value) in records {
        let (key, value) = (key.as_ref(), value.as_ref());
        if key <= last.as_slice() {
            return Err(ImportError::Broken("records out of order"));
        }
        import.take(key, value, store)?;
        last.clear();
        last.extend_from_slice(key);
    }
    Ok(import)
}

/// The state of an import in progress.
struct Import {
    header: HeaderV1,
    origins: BTreeMap<u64, Registered>,
    leases: Vec<(LeaseId, Lease)>,
    keys: TreeBuilder<TreeKey, KeyVersions>,
    /// The key whose versions are being read.
    key: Option<(TreeKey, KeyVersions)>,
    /// The live keys that are attached to a lease.
    leased: Vec<Attached>,
    /// The changes of each revision from `first_change` on.
    changes: Vec<Changes>,
    first_change: Revision,
    counters: Counters,
    alarms: BTreeSet<Alarm>,
    auth: Option<Settings>,
    users: BTreeMap<String, User>,
    roles: BTreeMap<String, Vec<Permission>>,
    versions: u64,
    trailer: Option<TrailerV1>,
    /// False if versions are known to be missing, so that neither the history nor the hash can be right.
    is_complete: bool,
}

impl Import {
    fn new(header: HeaderV1) -> Self {
        // The first write takes revision 2.
        let first_change = header.compact_revision.max(2);
        let revisions = usize::try_from(header.revision + 1 - first_change).unwrap_or(0);
        Self {
            header,
            origins: BTreeMap::new(),
            leases: Vec::new(),
            keys: TreeBuilder::default(),
            key: None,
            leased: Vec::new(),
            changes: vec![Changes::new(); revisions],
            first_change,
            counters: Counters::default(),
            alarms: BTreeSet::new(),
            auth: None,
            users: BTreeMap::new(),
            roles: BTreeMap::new(),
            versions: 0,
            trailer: None,
            is_complete: true,
        }
    }

    fn take(&mut self, key: &[u8], value: &[u8], store: &mut Store<'_>) -> Result<(), ImportError> {
        const BAD_KEY: ImportError = ImportError::Broken("a record has an unknown key");
        let (section, rest) = key.split_first().ok_or(BAD_KEY)?;
        match *section {
            ORIGIN => self.origin(parse_number(rest).ok_or(BAD_KEY)?, codec::decode_body(value)?),
            LEASE => self.lease(parse_lease(rest).ok_or(BAD_KEY)?, decode(value)?),
            VERSION => {
                let (key, revision) = parse_version(rest).ok_or(BAD_KEY)?;
                self.version(&key, revision, decode(value)?, store)
            }
            ALARM => {
                self.alarms.insert(parse_alarm(rest).ok_or(BAD_KEY)?);
                Ok(())
            }
            AUTH if rest.is_empty() => {
                self.auth = Some(decode(value)?);
                Ok(())
            }
            USER => {
                self.users.insert(parse_name(rest).ok_or(BAD_KEY)?, decode(value)?);
                Ok(())
            }
            ROLE => {
                self.roles.insert(parse_name(rest).ok_or(BAD_KEY)?, decode(value)?);
                Ok(())
            }
            TRAILER if rest.is_empty() => {
                self.trailer = Some(decode(value)?);
                Ok(())
            }
            _ => Err(BAD_KEY),
        }
    }

    fn origin(&mut self, member: u64, record: OriginV1) -> Result<(), ImportError> {
        let OriginV1 { boot, low_water, applied, retired } = record;
        let count = applied
            .iter()
            .try_fold(0u64, |sum, (first, last)| sum.checked_add(last.checked_sub(*first)?.checked_add(1)?));
        if count.is_none_or(|count| count > MAX_DEDUP_WINDOW as u64) {
            return Err(ImportError::Broken("a deduplication record has too many sequence numbers"));
        }
        let applied = applied.into_iter().flat_map(|(first, last)| first..=last).collect();
        self.origins.insert(member, Registered { boot, low_water, applied, retired: retired.into() });
        Ok(())
    }

    fn lease(&mut self, id: LeaseId, record: LeaseV1) -> Result<(), ImportError> {
        self.leases.push((id, Lease { ttl_s: record.ttl_s, expiry_ms: record.expiry_ms }));
        Ok(())
    }

    fn version(
        &mut self,
        key: &[u8],
        revision: Revision,
        record: VersionV1<'_>,
        store: &mut Store<'_>,
    ) -> Result<(), ImportError> {
        let VersionV1 { value, create_revision, version, lease, sub } = record;
        let content = Content {
            key,
            value,
            create_revision,
            mod_revision: revision,
            version,
            lease,
            sub,
            stored: None,
        };
        self.versions += 1;
        self.add(store(Version::new(&content)))
    }

    /// Adds the next version, in the order of keys and then revisions.
    fn add(&mut self, version: Version) -> Result<(), ImportError> {
        let now = version.content();
        let (key, revision) = (now.key, now.mod_revision);
        if revision > self.header.revision {
            return Err(ImportError::Broken("a key's revision is newer than the checkpoint"));
        }
        if self.key.as_ref().is_some_and(|(last, _)| **last != *key) {
            self.end_key();
        }
        let before = self.key.as_ref().and_then(|(_, versions)| versions.current()).cloned();
        self.counters.count_version(&now, before.as_ref().map(Version::content).as_ref());
        match &mut self.key {
            Some((key, versions)) => {
                key.move_to(&version);
                versions.push(version.clone());
            }
            None => self.key = Some((TreeKey::of(&version), KeyVersions::new(version.clone()))),
        }
        let index = usize::try_from(revision - self.first_change).ok();
        if let Some(changes) = index.and_then(|index| self.changes.get_mut(index)) {
            changes.push(Change { now: version, before });
            self.counters.history_bytes += EVENT_OVERHEAD;
        }
        Ok(())
    }

    /// Adds the current key to the tree once all its versions are read.
    fn end_key(&mut self) {
        let Some((key, versions)) = self.key.take() else { return };
        self.leased.extend(versions.current().and_then(Attached::of));
        self.keys.push(key, versions);
    }

    fn history(
        mut changes: Vec<Changes>,
        first: Revision,
        compact_revision: Revision,
    ) -> Result<History, ImportError> {
        // A state restored from a snapshot starts at its compact revision, which has no events.
        let begins_empty = first == compact_revision && changes.first().is_some_and(|first| first.is_empty());
        for changes in changes.iter_mut().skip(begins_empty.into()) {
            let index = |change: &Change| change.now.content().sub as usize;
            changes.sort_by_cached_key(index);
            if changes.is_empty() || !changes.iter().map(index).eq(0..changes.len()) {
                return Err(ImportError::Broken("an event is missing in the history"));
            }
        }
        let mut history = History::new(first, changes);
        if begins_empty {
            history.pop();
        }
        Ok(history)
    }

    fn finish(mut self) -> Result<Core, ImportError> {
        self.end_key();
        let trailer = self.trailer.ok_or(ImportError::Broken("the trailer is missing"))?;
        let counts = (self.origins.len() as u64, self.leases.len() as u64, self.versions);
        if counts != (trailer.origins, trailer.leases, trailer.versions) {
            return Err(ImportError::Broken("records are missing"));
        }
        let HeaderV1 { applied, revision, compact_revision, lease_time_ms, cluster } = self.header;
        let history = if self.is_complete {
            Self::history(self.changes, self.first_change, compact_revision)?
        } else {
            History::default()
        };
        let exists = |key: &Attached| self.leases.binary_search_by_key(&key.lease, |(id, _)| *id).is_ok();
        if !self.leased.iter().all(exists) {
            return Err(ImportError::Broken("a key is attached to a lease that does not exist"));
        }
        let leases = Leases::restore(lease_time_ms, self.leases, self.leased);
        let now = Snapshot { tree: self.keys.finish(), revision, compact_revision, source: None };
        let core = Core {
            keys: Keyspace::restore(now, history, self.counters),
            leases,
            dedup: Dedup::restore(self.origins),
            cluster: cluster.map(|(cluster_id, name, feature_level)| ClusterInfo {
                cluster_id,
                name,
                feature_level,
            }),
            alarms: self.alarms,
            auth: Arc::new(match self.auth {
                Some(settings) => Auth::restore(settings, self.users, self.roles),
                None => Auth::default(),
            }),
            applied: applied.map(|(index, term)| EntryPosition { index, term }),
        };
        let (found, recorded) = (core.state_hash(), trailer.hash);
        if self.is_complete && found != recorded {
            Err(ImportError::Hash { found, recorded })
        } else {
            Ok(core)
        }
    }
}

fn decode<'a, T: Deserialize<'a>>(value: &'a [u8]) -> Result<T, ImportError> {
    Ok(codec::decode_body(value)?)
}
