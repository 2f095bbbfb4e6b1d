//! Tests recycling the files of purged segments. The stale bytes in a recycled file must not be mistaken for records or
//! for damage.

use super::damage::{TINY_RECORD_BYTES, files};
use super::*;

const SEGMENT: u64 = 4096;

/// Writes a log whose last segments are recycled files. Returns the disk and the log's content.
fn reused() -> (MemDisk, Model) {
    let disk = MemDisk::new();
    let (wal, _) = open(&disk, small_options(SEGMENT)).unwrap();
    wal.reuse_segments();
    for index in 0..600 {
        wal.append([entry(index, 1, vec![index as u8 | 1])]).unwrap();
        if index % 100 == 0 && index > 0 {
            wal.purge(Position { term: 1, index: index - 60 }).unwrap();
        }
        wal.sync().unwrap();
    }
    let model = Model::of(&wal);
    (disk, model)
}

/// Returns whether a segment is a recycled file. Those have format version 2, in byte 8 of the header.
pub(super) fn is_reused(bytes: &[u8]) -> bool {
    bytes[8] == 2
}

#[test]
fn a_recycled_file_yields_only_its_new_records() {
    let (disk, intact) = reused();
    let files = files(&disk);
    let (path, last) = files.iter().rfind(|(path, _)| !path.to_string_lossy().ends_with("spare")).unwrap();
    assert!(is_reused(last), "{}", path.display());
    assert!(last[last.len() - 100..].iter().any(|byte| *byte != 0), "the file still has stale bytes");
    let (wal, recovered) = open(&disk, small_options(SEGMENT)).unwrap();
    assert_eq!((Model::of(&wal), recovered.torn_tail), (intact.clone(), None));
    // Append in the middle of a file with stale bytes. The next open must find all new entries.
    let next = intact.next_index();
    for index in next..next + 30 {
        wal.append([entry(index, 2, "more")]).unwrap();
        wal.sync().unwrap();
    }
    let longer = Model::of(&wal);
    drop(wal);
    let (wal, recovered) = open(&disk.crash(0), small_options(SEGMENT)).unwrap();
    assert_eq!((Model::of(&wal), recovered.torn_tail), (longer, None));
}

/// Flips each bit of the recycled files, including the stale bytes and their checksums. The open must either fail or
/// lose at most the last record.
#[test]
fn campaign_a_flipped_bit_in_a_recycled_file_silently_loses_at_most_the_last_record() {
    let (disk, intact) = reused();
    let last = intact.entries.keys().next_back().copied();
    // The small campaign flips one bit of each byte.
    let bits = testkit::campaign_size(1, 8);
    let mut short = 0;
    for (path, good) in files(&disk).into_iter().filter(|(_, bytes)| is_reused(bytes)) {
        for bit in (0..good.len() * 8).filter(|bit| bit % 8 < bits) {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            let disk = disk.crash(0);
            disk.put(&path, bad);
            let Ok((wal, _)) = open(&disk, small_options(SEGMENT)) else { continue };
            let mut expected = intact.clone();
            if wal.last().map(|last| last.index) != last {
                expected.entries.pop_last();
                short += 1;
            }
            assert_eq!(Model::of(&wal), expected, "bit {bit} of {}", path.display());
        }
    }
    assert_eq!(short, TINY_RECORD_BYTES * bits);
}

/// A read that located its entry before a purge must still get the original bytes.
#[test]
fn a_file_is_not_recycled_while_a_reader_uses_it() {
    let disk = MemDisk::new();
    let (wal, _) = open(&disk, WalOptions { cache_bytes: 0, ..small_options(SEGMENT) }).unwrap();
    wal.reuse_segments();
    let fill = |range: Range<u64>| {
        for index in range {
            wal.append([entry(index, 1, vec![7; 100])]).unwrap();
            wal.sync().unwrap();
        }
    };
    fill(0..60);
    let found = wal.index.read().find(0..1, usize::MAX).unwrap();
    wal.purge(Position { term: 1, index: 50 }).unwrap();
    fill(60..160);
    for found in found {
        assert_eq!(read::load(vec![found]).unwrap(), [entry(0, 1, vec![7; 100])]);
    }
}

#[test]
fn recycling_keeps_the_number_of_files_bounded() {
    let disk = MemDisk::new();
    let (wal, _) = open(&disk, small_options(SEGMENT)).unwrap();
    wal.reuse_segments();
    let mut most = 0;
    for index in 0..2000 {
        wal.append([entry(index, 1, vec![7; 100])]).unwrap();
        wal.sync().unwrap();
        if index % 100 == 99 {
            most = most.max(segments(&disk));
            wal.purge(Position { term: 1, index: index - 50 }).unwrap();
        }
    }
    // At most 150 records of 144 bytes are live, and a recycled file holds 21 of them.
    assert!(most <= 9, "the log had {most} files");
}
