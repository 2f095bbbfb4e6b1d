//! Tests the conversions of a full checkpoint and of renamed tables, on the recorded bytes of those formats.

use raft_storage::generation::Record;
use raft_storage::table::Kind;
use raft_storage::{MemDisk, MemDiskFaults, Position, Wal, WalOptions};

use super::*;
use crate::bootstrap::recover::{OnDisk, from_disk};
use crate::checkpoint::extra::encode_extra;

/// More disk operations than a conversion takes.
const MAX_OPERATIONS: u64 = 200;

fn unhex(text: &str) -> Vec<u8> {
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap()).collect()
}

fn old_records() -> impl Iterator<Item = Record> {
    include_str!("../../../../state-machine/testdata/checkpoint-v1.hex").lines().map(|line| {
        let (key, value) = line.split_once(' ').unwrap();
        (unhex(key), unhex(value))
    })
}

fn open(disk: &MemDisk) -> (Wal, Storage) {
    let options = WalOptions { segment_bytes: 64 * 1024, prewrite_bytes: 0, ..WalOptions::default() };
    let (wal, _) = Wal::open(Arc::new(disk.clone()), Path::new("/log"), options).unwrap();
    (wal, Storage::on(Arc::new(disk.clone())))
}

fn disk_with_a_full_checkpoint() -> MemDisk {
    let disk = MemDisk::new();
    let at = Core::import(old_records()).unwrap().applied().unwrap();
    let position = Position { term: at.term, index: at.index };
    let extra = encode_extra(&StoredMembership::default());
    let (_, storage) = open(&disk);
    storage.generations.build(position, &extra, &mut old_records().map(Ok)).unwrap();
    disk
}

/// Recovers from `disk`, asserts that the state is the recorded one, and returns the generation that it came from.
fn assert_recovers(disk: &MemDisk) -> Generation {
    let (wal, storage) = open(disk);
    let OnDisk::Start(start) = from_disk(&wal, &storage).unwrap() else {
        panic!("the checkpoint is unusable")
    };
    let old = Core::import(old_records()).unwrap();
    assert_eq!((start.core.applied(), start.core.state_hash()), (old.applied(), old.state_hash()));
    let (compact_revision, max_events) = (old.compact_revision(), 99);
    assert_eq!(start.core.history(compact_revision, max_events), old.history(compact_revision, max_events));
    let (generation, _) = start.newest.unwrap();
    assert!(storage.tables_of(&generation).unwrap().is_some(), "the checkpoint has tables");
    generation
}

#[test]
fn a_full_checkpoint_is_converted_once() {
    let disk = disk_with_a_full_checkpoint();
    let converted = assert_recovers(&disk);
    assert_eq!(assert_recovers(&disk).name, converted.name);
}

#[test]
fn a_power_failure_at_any_step_of_the_conversion_loses_nothing() {
    for step in 0..MAX_OPERATIONS {
        let disk = disk_with_a_full_checkpoint();
        let (wal, storage) = open(&disk);
        disk.set_faults(MemDiskFaults {
            power_off_at: Some(disk.operations() + step),
            ..MemDiskFaults::default()
        });
        let is_complete = from_disk(&wal, &storage).is_ok() && !disk.is_off();
        for seed in 0..4 {
            assert_recovers(&disk.crash(seed));
        }
        if is_complete {
            return;
        }
    }
    panic!("the conversion never completed");
}

#[test]
fn a_full_disk_fails_the_start_and_keeps_the_full_checkpoint() {
    let disk = disk_with_a_full_checkpoint();
    let (wal, storage) = open(&disk);
    disk.set_faults(MemDiskFaults { capacity_bytes: Some(disk.used_bytes()), ..MemDiskFaults::default() });
    assert!(matches!(from_disk(&wal, &storage), Err(CheckpointError::Conversion(_))));
    drop((wal, storage));
    disk.set_faults(MemDiskFaults::default());
    assert_recovers(&disk);
}

/// Returns the file of a table with three records.
fn old_table() -> Vec<u8> {
    let recorded = include_str!("../../../../raft-storage/testdata/table-v1.hex");
    unhex(recorded.lines().find_map(|line| line.strip_prefix("table ")).unwrap())
}

#[test]
fn a_table_that_was_set_aside_is_renamed_back() {
    let disk = MemDisk::new();
    let dir = Path::new("/tables");
    disk.put(&dir.join("values-0000000000000001.damaged"), old_table());

    let tables = open_tables(Arc::new(disk.clone()), dir).unwrap();

    let table = tables.open(TableName { kind: Kind::Values, number: 1 }).unwrap();
    assert_eq!(table.read(&[0, 1, 2]).unwrap().len(), 3);
    assert_eq!(disk.crash(0).list(dir).unwrap(), ["values-0000000000000001"]);
}

#[test]
fn a_file_that_was_set_aside_never_replaces_its_table() {
    let disk = MemDisk::new();
    let dir = Path::new("/tables");
    let path = dir.join("values-0000000000000001");
    disk.put(&path, old_table());
    disk.put(&path.with_extension("damaged"), b"damaged".to_vec());

    open_tables(Arc::new(disk.clone()), dir).unwrap();

    assert_eq!(disk.list(dir).unwrap(), ["values-0000000000000001"]);
    assert_eq!(disk.contents(&path).unwrap(), old_table());
}
