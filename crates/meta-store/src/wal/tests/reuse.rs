//! Files of purged segments that are used again: nothing of what was in them is taken for a record or for damage.

use super::damage::{TINY_RECORD_BYTES, files};
use super::*;

const SEGMENT: u64 = 4096;

/// A log whose last files were used before, and what it holds.
fn reused() -> (MemDisk, Model) {
    let disk = MemDisk::new();
    let (wal, _) = open(&disk, tiny(SEGMENT)).unwrap();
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

pub(super) fn is_reused(bytes: &[u8]) -> bool {
    bytes[8] == 2
}

#[test]
fn a_file_that_is_used_again_holds_what_was_written_since() {
    let (disk, whole) = reused();
    let files = files(&disk);
    let (path, last) = files.iter().rfind(|(path, _)| !path.to_string_lossy().ends_with("spare")).unwrap();
    assert!(is_reused(last), "{}", path.display());
    assert!(last[last.len() - 100..].iter().any(|byte| *byte != 0), "there are remains");
    let (wal, recovered) = open(&disk, tiny(SEGMENT)).unwrap();
    assert_eq!((Model::of(&wal), recovered.torn_tail), (whole.clone(), None));
    // It goes on in the middle of a file with remains, and the next open finds all of it.
    let next = whole.next_index();
    for index in next..next + 30 {
        wal.append([entry(index, 2, "more")]).unwrap();
        wal.sync().unwrap();
    }
    let longer = Model::of(&wal);
    drop(wal);
    let (wal, recovered) = open(&disk.crash(0), tiny(SEGMENT)).unwrap();
    assert_eq!((Model::of(&wal), recovered.torn_tail), (longer, None));
}

/// Each bit of the files, the remains and their checksums among them: refused, or nothing is lost but the last record.
#[test]
fn campaign_every_bit_of_files_that_are_used_again() {
    let (disk, whole) = reused();
    let last = whole.entries.keys().next_back().copied();
    // The small campaign flips one bit of each byte.
    let bits = testkit::campaign_size(1, 8);
    let mut short = 0;
    for (path, good) in files(&disk).into_iter().filter(|(_, bytes)| is_reused(bytes)) {
        for bit in (0..good.len() * 8).filter(|bit| bit % 8 < bits) {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            let disk = disk.crash(0);
            disk.put(&path, bad);
            let Ok((wal, _)) = open(&disk, tiny(SEGMENT)) else { continue };
            let mut expected = whole.clone();
            if wal.last().map(|last| last.index) != last {
                expected.entries.pop_last();
                short += 1;
            }
            assert_eq!(Model::of(&wal), expected, "bit {bit} of {}", path.display());
        }
    }
    assert_eq!(short, TINY_RECORD_BYTES * bits);
}

/// What is read from a segment that is purged meanwhile is still what was written.
#[test]
fn a_reader_keeps_its_file() {
    let disk = MemDisk::new();
    let (wal, _) = open(&disk, WalOptions { cache_bytes: 0, ..tiny(SEGMENT) }).unwrap();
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
fn no_more_files_are_kept_than_there_were() {
    let disk = MemDisk::new();
    let (wal, _) = open(&disk, tiny(SEGMENT)).unwrap();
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
    assert!(most <= 9, "{most} files for 150 records of 144 bytes, 21 in each that is used again");
}
