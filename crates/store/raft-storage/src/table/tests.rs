//! Tests *tables*, the immutable files of records that incremental checkpoints share, on an in-memory disk. A record's
//! id is a revision and a position within it. A table's *directory* is its index of records, and a `Selection` says
//! which records of a table are live.

use super::*;
use crate::disk::{MemDisk, MemDiskFaults};

const DIR: &str = "/tables";

fn open(disk: &MemDisk) -> Arc<Tables> {
    Arc::new(Tables::open_dir(Arc::new(disk.clone()), Path::new(DIR)).unwrap())
}

fn payload(revision: i64) -> Vec<u8> {
    vec![revision as u8; 10 + revision as usize % 7]
}

/// Writes one record for each revision, and starts a new table after about `table_bytes`.
fn write(
    tables: &Arc<Tables>,
    revisions: impl IntoIterator<Item = i64>,
    table_bytes: u64,
) -> Result<TableSet, TableError> {
    let mut writer = TableWriter::new(tables.clone(), Kind::Values, table_bytes);
    for revision in revisions {
        writer.push((revision, 1), &payload(revision))?;
        if revision % 3 == 0 {
            writer.flush()?;
        }
    }
    Ok(writer.finish()?.into_iter().map(Selection::all).collect())
}

fn read_all(table: &Table) -> Result<Vec<bytes::Bytes>, TableError> {
    table.read(&(0..table.ids().len()).collect::<Vec<_>>())
}

fn names(set: &TableSet) -> BTreeSet<TableName> {
    set.selections().iter().map(|selection| selection.table().name()).collect()
}

#[test]
fn records_are_found_in_overlapping_tables_until_they_are_removed() {
    let tables = open(&MemDisk::new());
    let mut set = write(&tables, (0..100).step_by(2).chain((1..100).step_by(2)), 500).unwrap();
    assert!(set.selections().len() > 4);
    set.remove(&(0..50).map(|revision| (revision, 1)).collect::<Vec<_>>());
    set.retain(&(0..90).map(|revision| (revision, 1)).collect::<Vec<_>>());
    for revision in 0..101 {
        let found = set.find((revision, 1)).map(|(table, index)| table.read(&[index]).unwrap().concat());
        assert_eq!(found, (50..90).contains(&revision).then(|| payload(revision)), "{revision}");
    }
}

#[test]
fn the_format_is_frozen() {
    let disk = MemDisk::new();
    let set = write(&open(&disk), 1..4, 1000).unwrap();
    let written = disk.contents(&Path::new(DIR).join("values-0000000000000001")).unwrap();
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let found = format!("table {}\nselection {}\n", hex(&written), hex(&set.selections()[0].encode()));
    assert_eq!(found, include_str!("../../testdata/table-v1.hex"));
}

#[test]
fn every_flipped_bit_and_every_truncation_is_reported() {
    let disk = MemDisk::new();
    let set = write(&open(&disk), 1..4, 1000).unwrap();
    let name = set.selections()[0].table().name();
    let encoded = set.selections()[0].encode();
    let path = Path::new(DIR).join(name.to_string());
    let good = disk.contents(&path).unwrap();
    let flipped = (0..good.len() * 8).map(|bit| {
        let mut bad = good.clone();
        bad[bit / 8] ^= 1 << (bit % 8);
        bad
    });
    for bad in flipped.chain((0..good.len()).map(|len| good[..len].to_vec())) {
        disk.put(&path, bad);
        let read = Selection::open(&open(&disk), name, &encoded).and_then(|found| read_all(found.table()));
        assert!(matches!(read, Err(TableError::Damaged { .. })), "{read:?}");
    }
}

#[test]
fn a_power_failure_leaves_only_complete_tables() {
    for operation in 0..60 {
        let disk = MemDisk::new();
        let tables = open(&disk);
        disk.set_faults(MemDiskFaults {
            power_off_at: Some(disk.operations() + operation),
            ..Default::default()
        });
        let written = write(&tables, 1..20, 200);
        let disk = disk.crash(operation);
        let found = open(&disk).reusable(Kind::Values);
        assert_eq!(found.len(), disk.list(Path::new(DIR)).unwrap().len());
        let records: usize = found.iter().map(|table| read_all(table).unwrap().len()).sum();
        assert!(written.is_err() || records == 19, "operation {operation}");
    }
}

#[test]
fn a_table_is_deleted_only_after_its_last_reader() {
    let disk = MemDisk::new();
    let tables = open(&disk);
    let kept = names(&write(&tables, 1..4, 1000).unwrap());
    let reader = write(&tables, 4..8, 1000).unwrap();
    assert!(tables.remove_unused(&kept).unwrap());
    read_all(reader.selections()[0].table()).unwrap();
    drop(reader);
    assert!(!tables.remove_unused(&kept).unwrap());
    assert_eq!(disk.list(Path::new(DIR)).unwrap(), ["values-0000000000000001"]);
}

#[test]
fn a_merge_selects_the_emptiest_tables_within_its_byte_budget() {
    let tables = open(&MemDisk::new());
    let mut set = TableSet::default();
    // Four tables of 70 records each, with 70, 30, 10 and 50 live records.
    for (first, dead) in [(0, 0), (70, 40), (140, 60), (210, 20)] {
        set.extend(write(&tables, first..first + 70, 1 << 20).unwrap().selections().to_vec());
        set.remove(&(first..first + dead).map(|revision| (revision, 1)).collect::<Vec<_>>());
    }
    // Returns the live records of each table to merge. A table qualifies if at least 1/`one_in` of it is dead.
    let merged = |one_in, max_bytes| {
        let taken = set.clone().take_for_merge(one_in, 0, max_bytes);
        taken.iter().map(|selection| selection.live().count()).collect::<Vec<_>>()
    };
    assert_eq!(merged(2, u64::MAX), [10, 30]);
    assert_eq!(merged(16, u64::MAX), [10, 30, 50]);
    assert_eq!(merged(2, 1000), [10]);
}

#[test]
fn one_wrong_byte_damages_at_most_one_record_and_a_rewrite_restores_the_file() {
    let disk = MemDisk::new();
    let set = write(&open(&disk), 1..12, 1000).unwrap();
    let name = set.selections()[0].table().name();
    let encoded = set.selections()[0].encode();
    let path = Path::new(DIR).join(name.to_string());
    let good = disk.contents(&path).unwrap();
    for (at, error) in (0..good.len()).flat_map(|at| [(at, 1), (at, 0xa7)]) {
        let mut bad = good.clone();
        bad[at] ^= error;
        disk.put(&path, bad);
        let tables = open(&disk);
        let selection = Selection::open_tolerantly(&tables, name, &encoded).unwrap();
        let table = selection.table();
        let mut copies = BTreeMap::new();
        for (index, read) in table.read_intact(&(0..11).collect::<Vec<_>>()).unwrap().into_iter().enumerate()
        {
            if read.is_none() {
                copies.insert(table.ids()[index], table.read_corrected(index).unwrap().into());
            }
        }
        // The byte damaged either exactly one record or the directory.
        assert_eq!(copies.len() + usize::from(table.verify_directory().is_err()), 1, "byte {at}");
        tables.rewrite(&selection, &copies).unwrap();
        assert_eq!(disk.contents(&path).unwrap(), good, "byte {at}");
    }
}

#[test]
fn the_first_records_of_a_truncated_table_are_recovered_into_a_placeholder() {
    let disk = MemDisk::new();
    let name = write(&open(&disk), [1, 3, 4, 6], 1000).unwrap().selections()[0].table().name();
    let path = Path::new(DIR).join(name.to_string());
    // Truncate the file after its third record, which also removes its directory.
    disk.put(&path, disk.contents(&path).unwrap()[..70].to_vec());
    let tables = open(&disk);
    let records: Vec<_> = (1..7).map(|revision| ((revision, 1), payload(revision).len() as u32)).collect();
    let found: BTreeMap<_, _> = tables.scavenge(name, &records).into_iter().collect();
    assert!(found.keys().eq(&[(1, 1), (3, 1), (4, 1)]));

    // A placeholder table stands for the lost revisions 3 to 6. The rewrite fills in the two that were recovered.
    let placeholder = Selection::all(tables.placeholder(Kind::Values, &records[2..]));
    tables.rewrite(&placeholder, &found).unwrap();
    let reopened = open(&disk).open(placeholder.table().name()).unwrap();
    let expected = [Some(payload(3).into()), Some(payload(4).into()), None, None];
    assert_eq!(reopened.read_intact(&[0, 1, 2, 3]).unwrap(), expected);
}
