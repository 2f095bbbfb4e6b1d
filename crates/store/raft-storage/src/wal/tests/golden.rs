//! Tests the log's format against golden files. Every released format must still load, and the writer must still
//! produce the same bytes. A new format version adds a file to `testdata/` and keeps the old ones.

use super::damage::files;
use super::format::{LogState, SegmentHeader};
use super::stale_sectors::StaleSectors;
use super::*;

const WAL_V1: &[u8] = include_bytes!("../../../testdata/wal-v1.log");
const WAL_V2: &[u8] = include_bytes!("../../../testdata/wal-v2.log");

/// Writes records of every kind, in three syncs.
fn golden_log(disk: &MemDisk) -> Wal {
    let (wal, _) = open(disk, WalOptions { salt: 0x0123_4567_89AB_CDEF, ..small_options(1024) }).unwrap();
    wal.save_vote(Vote { term: 2, node_id: 0xA1, committed: false }).unwrap();
    wal.sync().unwrap();
    wal.append([entry(1, 2, "one"), entry(2, 2, ""), entry(3, 2, vec![0xFF; 21])]).unwrap();
    wal.append([entry(4, 2, "replaced")]).unwrap();
    wal.save_vote(Vote { term: 3, node_id: 0xA2, committed: true }).unwrap();
    wal.sync().unwrap();
    wal.truncate_after(Some(3)).unwrap();
    wal.append([entry(4, 3, "four")]).unwrap();
    wal.save_committed(Some(Position { term: 3, index: 4 })).unwrap();
    wal.purge(Position { term: 2, index: 1 }).unwrap();
    wal.sync().unwrap();
    wal
}

#[test]
fn version_1_loads() {
    let disk = MemDisk::new();
    disk.put(&dir().join("wal-0000000000000001.log"), WAL_V1.to_vec());
    let (wal, recovered) = open(&disk, small_options(1024)).unwrap();
    assert_eq!(recovered.torn_tail, None);
    assert_eq!(recovered.vote, Some(Vote { term: 3, node_id: 0xA2, committed: true }));
    assert_eq!(recovered.committed, Some(Position { term: 3, index: 4 }));
    assert_eq!(recovered.purged, Some(Position { term: 2, index: 1 }));
    let expected = [entry(2, 2, ""), entry(3, 2, vec![0xFF; 21]), entry(4, 3, "four")];
    assert_eq!(wal.read(2..5).unwrap(), expected);
}

#[test]
fn a_new_segment_matches_the_version_1_golden_file() {
    let disk = MemDisk::new();
    golden_log(&disk);
    let written = disk.contents(&dir().join("wal-0000000000000001.log")).unwrap();
    assert_eq!(written, WAL_V1);
}

/// Returns the only remaining segment of a log that has recycled its files.
fn reused_log() -> (PathBuf, Vec<u8>) {
    let disk = MemDisk::new();
    let (wal, _) = open(&disk, WalOptions { salt: 0x0123_4567_89AB_CDEF, ..small_options(2048) }).unwrap();
    wal.reuse_segments();
    for index in 1..=58 {
        wal.append([entry(index, 1, vec![index as u8; 60])]).unwrap();
        wal.sync().unwrap();
        if index % 5 == 0 {
            wal.purge(Position { term: 1, index }).unwrap();
        }
    }
    let mut segments = files(&disk);
    segments.retain(|(path, _)| path.extension().is_some_and(|extension| extension == "log"));
    assert_eq!(segments.len(), 1);
    segments.remove(0)
}

#[test]
fn a_recycled_segment_matches_the_version_2_golden_file_and_loads() {
    let (path, written) = reused_log();
    assert_eq!(written, WAL_V2);
    let disk = MemDisk::new();
    disk.put(&path, WAL_V2.to_vec());
    let (wal, recovered) = open(&disk, small_options(2048)).unwrap();
    assert_eq!((recovered.purged, recovered.torn_tail), (Some(Position { term: 1, index: 55 }), None));
    assert_eq!(wal.read(56..59).unwrap(), [56, 57, 58].map(|index| entry(index, 1, vec![index as u8; 60])));
}

#[test]
fn a_segment_header_round_trips_and_detects_every_flipped_bit() {
    let position = |index| Some(Position { term: 9, index });
    let before = LogState {
        vote: Some(Vote { term: 1, node_id: 2, committed: true }),
        committed: position(3),
        purged: position(4),
        last_index: Some(5),
    };
    for before in [before, LogState::default()] {
        let stale = StaleSectors { sectors: 9, crc: 10 };
        let header = SegmentHeader { sequence: 6, salt: 7, previous_end: 8, before, stale };
        let bytes = header.encode();
        assert_eq!(SegmentHeader::decode(&bytes).unwrap(), header);
        for bit in 0..bytes.len() * 8 {
            let mut bad = bytes.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(SegmentHeader::decode(&bad).is_err(), "bit {bit}");
        }
    }
}
