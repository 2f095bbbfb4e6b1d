//! Tests incremental checkpoints, which save only the key versions that changed since the last checkpoint. The state
//! machine (`Core`) evicts saved values from memory, and loads them on demand. A version is *stored* if its value is
//! evicted. A checkpoint's *records* hold all state other than the versions. `SavedCheckpoint` simulates the disk.

use std::collections::BTreeMap;
use std::sync::Arc;

use kv_types::{Command, Op, PutRequest, RangeRequest, Txn};
use state_machine::{Access, Core, Frozen, KeyChanges, LoadError, Record, ValueSource, Version, VersionId};

use crate::checkpoints::{hex, sample, unhex};
use crate::rig::TestStore;

/// The first key byte of a checkpoint record that holds a version of a key.
pub(crate) const VERSION_TAG: u8 = 0x13;

/// The stored values of one checkpoint. `cached` returns only the values of every third revision, so that the tests cover
/// both a hit in the value cache and a load from disk.
#[derive(Clone, Default)]
struct StoredValues {
    by_id: BTreeMap<VersionId, Vec<u8>>,
}

impl ValueSource for StoredValues {
    fn cached(&self, stored: &Version) -> Option<Version> {
        let (revision, _) = stored.id();
        let version = self.load(stored, Access::Random).ok();
        if revision % 3 == 0 { version } else { None }
    }

    fn load(&self, stored: &Version, _: Access) -> Result<Version, LoadError> {
        let version = self.by_id.get(&stored.id()).and_then(|value| stored.with_value(value));
        version.ok_or_else(|| LoadError::Unreadable("no such value".into()))
    }
}

/// A saved incremental checkpoint. Every non-empty value is stored in `values`, separately from its key version.
#[derive(Default)]
pub(crate) struct SavedCheckpoint {
    records: Vec<Record>,
    versions: BTreeMap<VersionId, Vec<u8>>,
    values: StoredValues,
}

impl SavedCheckpoint {
    /// Completes the checkpoint that `core` began earlier, and evicts the saved values from `core`'s memory.
    pub(crate) fn save(&mut self, core: &mut Core, (mut frozen, changes): (Frozen, KeyChanges)) {
        let delta = changes.delta().unwrap();
        if delta.is_complete {
            // This delta lists every version, so only the values that it still refers to are kept.
            self.versions.clear();
            self.values
                .by_id
                .retain(|id, _| delta.added.iter().any(|version| version.is_stored() && version.id() == *id));
        }
        for id in &delta.dropped {
            self.versions.remove(id);
            self.values.by_id.remove(id);
        }
        let mut evicted = Vec::new();
        for mut version in delta.added {
            if !version.content().value.is_empty() {
                self.values.by_id.insert(version.id(), version.content().value.to_vec());
                version = version.to_stored();
                evicted.push(version.clone());
            }
            assert!(self.versions.insert(version.id(), version.as_ref().to_vec()).is_none(), "written twice");
        }
        self.records = frozen.step(usize::MAX);
        assert_eq!(frozen.is_sound(), Some(true));
        core.mark_saved(Some(Arc::new(self.values.clone())));
        evicted.iter().for_each(|stored| core.evict(stored));
    }

    /// Loads the state from this checkpoint. Returns `None` if nothing has been saved yet.
    pub(crate) fn load(&self) -> Option<Core> {
        if self.records.is_empty() {
            return None;
        }
        let versions: Vec<_> = self.versions.values().map(|bytes| Version::decode(bytes).unwrap()).collect();
        assert_eq!(versions.iter().filter(|version| version.is_stored()).count(), self.values.by_id.len());
        Some(Core::import_incremental(&self.records, versions, Some(Arc::new(self.values.clone()))).unwrap())
    }

    pub(crate) fn versions(&self) -> usize {
        self.versions.len()
    }
}

fn save(core: &mut Core) -> SavedCheckpoint {
    let mut saved = SavedCheckpoint::default();
    let frozen = core.freeze_increment();
    saved.save(core, frozen);
    saved
}

#[test]
fn format_2_matches_its_golden_file_and_loads() {
    let mut store = sample();
    let saved = save(&mut store.core);
    let records = saved.records.iter().map(|(key, value)| format!("{} {}\n", hex(key), hex(value)));
    let versions = saved
        .versions
        .iter()
        .map(|((revision, number), bytes)| format!("{revision}.{number:x} {}\n", hex(bytes)));
    let written: String = records.chain(versions).collect();
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/checkpoint-v2.hex");
    if std::env::var_os("WRITE_GOLDEN").is_some() {
        std::fs::write(path, &written).unwrap();
    }
    let golden = std::fs::read_to_string(path).unwrap();
    assert_eq!(written, golden, "layout version 2 is frozen: add a new version instead");

    // Load the golden file. The lines of versions start with `REVISION.NUMBER`; the other lines are records.
    let (versions, records): (Vec<_>, Vec<_>) =
        golden.lines().filter_map(|line| line.split_once(' ')).partition(|(key, _)| key.contains('.'));
    let records: Vec<_> = records.into_iter().map(|(key, value)| (unhex(key), unhex(value))).collect();
    let versions = versions.into_iter().map(|(_, bytes)| Version::decode(&unhex(bytes)).unwrap()).collect();
    let loaded = Core::import_incremental(&records, versions, Some(Arc::new(saved.values))).unwrap();
    assert_eq!(loaded.state_hash(), sample().core.state_hash());
    assert!(Core::import(records.into_iter()).is_err(), "records without versions must not load");
}

#[test]
fn an_unreadable_value_is_an_error_and_never_empty() {
    let mut store = TestStore::new();
    store
        .run(Command::Put(PutRequest { key: "k".into(), value: "v".into(), ..PutRequest::default() }))
        .unwrap();
    save(&mut store.core);
    store.core.mark_saved(Some(Arc::new(StoredValues::default()))); // The disk loses every value.

    assert!(store.core.lookup(&RangeRequest::get("k")).unwrap().load().is_err());
    assert!(store.core.freeze().try_step(usize::MAX).is_err());
    let keys_only = RangeRequest { keys_only: true, ..RangeRequest::get("k") };
    assert!(store.core.lookup(&keys_only).unwrap().in_memory().is_ok(), "listing keys needs no value");

    // A put that keeps the old value must load that value before it is applied, and that load fails.
    let keep_value = PutRequest { key: "k".into(), ignore_value: true, ..PutRequest::default() };
    let batch = store.batch(vec![Command::Put(keep_value)]);
    let mut loaded = Default::default();
    let needed_values = store.core.needs(&batch, &mut loaded).unwrap();
    assert!(needed_values.load(&mut loaded).is_err());

    // If only the response needs the value, the entry is applied without it, and loading the response fails.
    let get_and_delete = Txn { success: vec![Op::get("k"), Op::delete("k")], ..Txn::default() };
    let batch = store.batch(vec![Command::Txn(get_and_delete)]);
    assert!(store.core.needs(&batch, &mut loaded).is_none());
    let (mut applied, mut deferred) = store.core.apply_loaded(store.next_position(), batch, &loaded);
    let (_seq, missing_values) = deferred.remove(0);
    let (_seq, outcome) = &mut applied.outcomes[0];
    let response = outcome.result.as_mut().unwrap();
    assert!(missing_values.load(response).is_err());
}

/// Writes `keys` in one revision, and restores the state as from a backup. Earlier releases gave every restored version
/// the position 0 within its revision, so ids collided. This zeroes that position: the last four bytes of the record.
pub(crate) fn restored_by_an_earlier_release(keys: &[&'static str]) -> Core {
    let mut store = TestStore::new();
    let success = keys.iter().map(|key| Op::put(*key, *key)).collect();
    store.run(Command::Txn(Txn { success, ..Txn::default() })).unwrap();
    let cluster = state_machine::ClusterInfo { cluster_id: 1, name: "c".into(), feature_level: 4 };
    let position = store.next_position();
    let revision_bump = 10;
    let mut records = store.core.restored(cluster, position, revision_bump).freeze().step(usize::MAX);
    for (_, version) in records.iter_mut().filter(|(key, _)| key[0] == VERSION_TAG) {
        let position_offset = version.len() - 4;
        version[position_offset..].fill(0);
    }
    Core::import(records.into_iter()).unwrap()
}

#[test]
fn versions_that_an_earlier_release_restored_have_distinct_ids() {
    let mut core = restored_by_an_earlier_release(&["1", "2"]);
    let kvs = save(&mut core).load().unwrap().range(&RangeRequest::prefix("")).unwrap().kvs;
    assert_eq!(kvs.iter().map(|kv| &kv.value[..]).collect::<Vec<_>>(), [b"1", b"2"]);
}
