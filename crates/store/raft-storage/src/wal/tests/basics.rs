//! Tests the write-ahead log's normal operation, and its errors for invalid calls and for a failing or full disk.

use super::*;
use crate::disk::{Appender, MemDiskFaults, RealDisk};

fn numbered(range: Range<u64>) -> Vec<LogEntry> {
    range.map(|i| entry(i, 1 + i / 10, format!("payload {i}"))).collect()
}

#[test]
fn appended_entries_are_readable_before_a_sync_after_it_and_after_a_reopen() {
    let disk = MemDisk::new();
    let (wal, recovered) = open(&disk, small_options(1024)).unwrap();
    assert!(recovered.created && recovered.last.is_none());
    wal.append(numbered(0..100)).unwrap();
    wal.save_vote(Vote { term: 3, node_id: 9, committed: true }).unwrap();
    wal.save_committed(Some(Position { term: 2, index: 17 })).unwrap();
    assert_eq!(wal.read(0..100).unwrap(), numbered(0..100));
    let report = wal.sync().unwrap();
    assert_eq!(report.records, 102);
    assert_eq!(wal.sync().unwrap(), SyncReport::default());
    assert_eq!(wal.read(0..100).unwrap(), numbered(0..100));
    let before = Model::of(&wal);
    drop(wal);

    let (wal, recovered) = open(&disk, small_options(1024)).unwrap();
    assert!(!recovered.created && recovered.torn_tail.is_none());
    assert_eq!(recovered.first_index, Some(0));
    assert_eq!(recovered.last, Some(Position { term: 10, index: 99 }));
    assert_eq!(recovered.vote, Some(Vote { term: 3, node_id: 9, committed: true }));
    assert_eq!(recovered.committed, Some(Position { term: 2, index: 17 }));
    assert_eq!(Model::of(&wal), before);
    wal.append(numbered(100..101)).unwrap();
    wal.sync().unwrap();
}

#[test]
fn an_append_with_a_non_consecutive_index_is_rejected() {
    let (wal, _) = open(&MemDisk::new(), small_options(1024)).unwrap();
    wal.append(numbered(5..7)).unwrap();
    for bad in [0, 5, 6, 8] {
        let result = wal.append(numbered(bad..bad + 1));
        assert!(matches!(result, Err(WalError::NotNext { last: 6, .. })), "{bad}: {result:?}");
    }
    let gap = wal.append([entry(7, 1, "a"), entry(9, 1, "b")]);
    assert!(matches!(gap, Err(WalError::NotNext { found: 9, last: 7 })));
    assert_eq!(wal.last().unwrap().index, 6, "a rejected append adds no entry");
    for range in [4..6, 6..8, 7..8, 0..1] {
        assert!(matches!(wal.read(range.clone()), Err(WalError::NoSuchEntry { .. })), "{range:?}");
    }
    assert_eq!(wal.read(6..6).unwrap(), []);
}

#[test]
fn truncations_and_purges_survive_a_reopen() {
    let disk = MemDisk::new();
    let (wal, _) = open(&disk, small_options(1024)).unwrap();
    wal.append(numbered(0..20)).unwrap();
    wal.sync().unwrap();
    wal.truncate_after(Some(14)).unwrap();
    wal.append([entry(15, 9, "other")]).unwrap();
    wal.purge(Position { term: 1, index: 4 }).unwrap();
    wal.purge(Position { term: 1, index: 2 }).unwrap();
    assert_eq!(wal.first_index(), Some(5));
    assert_eq!(wal.position(4), Some(Position { term: 1, index: 4 }));
    assert_eq!(wal.position(3), None);
    wal.sync().unwrap();
    let before = Model::of(&wal);
    assert_eq!(before.entries[&15].payload, "other");
    drop(wal);
    let (wal, recovered) = open(&disk, small_options(1024)).unwrap();
    assert_eq!(recovered.purged, Some(Position { term: 1, index: 4 }));
    assert_eq!(Model::of(&wal), before);

    // Empty the log, and then purge beyond its end, as after the installation of a checkpoint.
    wal.truncate_after(None).unwrap();
    assert_eq!((wal.first_index(), wal.last().unwrap().index), (None, 4));
    wal.purge(Position { term: 20, index: 1000 }).unwrap();
    assert_eq!(wal.last(), Some(Position { term: 20, index: 1000 }));
    assert!(wal.append(numbered(5..6)).is_err());
    wal.append([entry(1001, 20, "next")]).unwrap();
    wal.sync().unwrap();
    let before = Model::of(&wal);
    drop(wal);
    assert_eq!(Model::of(&open(&disk, small_options(1024)).unwrap().0), before);
}

#[test]
fn purged_segments_are_unlinked_and_the_rest_still_opens() {
    let disk = MemDisk::new();
    let (wal, _) = open(&disk, small_options(1024)).unwrap();
    wal.save_vote(Vote { term: 5, node_id: 2, committed: false }).unwrap();
    for index in 0..200 {
        wal.append([entry(index, 5, vec![index as u8; 40])]).unwrap();
        wal.sync().unwrap();
    }
    let before = segments(&disk);
    assert!(before > 10, "{before} segments");
    wal.purge(Position { term: 5, index: 150 }).unwrap();
    assert_eq!(segments(&disk), before, "no segment is deleted before the purge is durable");
    wal.sync().unwrap();
    assert!(segments(&disk) < before / 2);
    let before = Model::of(&wal);
    drop(wal);
    let (wal, recovered) = open(&disk, small_options(1024)).unwrap();
    assert_eq!(recovered.vote, Some(Vote { term: 5, node_id: 2, committed: false }));
    assert_eq!(recovered.first_index, Some(151));
    assert_eq!(Model::of(&wal), before);
}

#[test]
fn payloads_evicted_from_the_cache_are_read_from_disk() {
    let (wal, _) = open(&MemDisk::new(), small_options(4096)).unwrap();
    let entries: Vec<_> = (0..50).map(|i| entry(i, 1, vec![i as u8; 100])).collect();
    wal.append(entries.clone()).unwrap();
    assert_eq!(wal.read(0..50).unwrap(), entries);
    wal.sync().unwrap();
    assert_eq!(wal.read(0..50).unwrap(), entries);
    assert_eq!(wal.read(47..50).unwrap(), entries[47..]);
    let some = wal.read_limited(10..50, 1000).unwrap();
    assert!((2..10).contains(&some.len()) && some[..] == entries[10..10 + some.len()]);
    assert_eq!(wal.read_limited(10..50, 0).unwrap(), entries[10..11], "a read returns at least one entry");
}

#[test]
fn a_batch_larger_than_a_segment_gets_its_own_segment() {
    let disk = MemDisk::new();
    let (wal, _) = open(&disk, small_options(1024)).unwrap();
    let entries: Vec<_> = (0..4).map(|i| entry(i, 1, vec![i as u8; 3000])).collect();
    wal.append(entries.clone()).unwrap();
    wal.sync().unwrap();
    wal.append([entry(4, 1, "small")]).unwrap();
    wal.sync().unwrap();
    drop(wal);
    let (wal, _) = open(&disk, small_options(1024)).unwrap();
    assert_eq!(wal.read(0..4).unwrap(), entries);
    let huge = wal.append([entry(5, 1, vec![0; MAX_ENCODED_BYTES])]);
    assert!(matches!(huge, Err(WalError::TooLarge { .. })));
}

#[test]
fn bytes_after_sums_the_record_sizes_after_an_index() {
    let (wal, _) = open(&MemDisk::new(), small_options(1 << 20)).unwrap();
    assert_eq!(wal.bytes_after(0), 0);
    // With its header and padding, each record takes 1,040 bytes.
    wal.append((1..=10).map(|i| entry(i, 1, vec![0; 1003]))).unwrap();
    assert_eq!(wal.bytes_after(0), 10 * 1040);
    assert_eq!(wal.bytes_after(4), 6 * 1040);
    assert_eq!(wal.bytes_after(10), 0);
    wal.purge(Position { term: 1, index: 7 }).unwrap();
    assert_eq!(wal.bytes_after(7), 3 * 1040);
    assert_eq!(wal.bytes_after(9), 1040);
}

#[test]
fn a_failed_sync_stops_the_log_permanently() {
    for later_syncs_fail in [true, false] {
        let disk = MemDisk::new();
        let (wal, _) = open(&disk, small_options(1 << 16)).unwrap();
        wal.append([entry(0, 1, "kept")]).unwrap();
        wal.sync().unwrap();
        let faults = MemDiskFaults {
            fail_sync_at: Some(disk.syncs()),
            fail_syncs_after: later_syncs_fail,
            ..MemDiskFaults::default()
        };
        disk.set_faults(faults);
        wal.append([entry(1, 1, "lost")]).unwrap();
        assert!(matches!(wal.sync(), Err(WalError::Io { what: "sync", .. })));
        let operations = disk.operations();
        assert!(matches!(wal.sync(), Err(WalError::Stopped(_))));
        assert!(matches!(wal.append([entry(2, 1, "x")]), Err(WalError::Stopped(_))));
        assert!(matches!(
            wal.save_vote(Vote { term: 1, node_id: 1, committed: false }),
            Err(WalError::Stopped(_))
        ));
        assert!(matches!(wal.purge(Position { term: 1, index: 0 }), Err(WalError::Stopped(_))));
        assert!(matches!(wal.read(0..1), Err(WalError::Stopped(_))));
        assert_eq!(disk.operations(), operations, "nothing more is written");
        let (wal, _) = open(&disk.crash(1), small_options(1 << 16)).unwrap();
        assert_eq!(wal.read(0..1).unwrap(), [entry(0, 1, "kept")]);
    }
}

#[test]
fn a_full_disk_stops_the_log_and_loses_nothing() {
    let disk = MemDisk::new();
    let (wal, _) = open(&disk, small_options(1024)).unwrap();
    disk.set_faults(MemDiskFaults { capacity_bytes: Some(2500), ..MemDiskFaults::default() });
    let mut acknowledged = 0;
    let error = loop {
        wal.append([entry(acknowledged, 1, vec![1; 50])]).unwrap();
        match wal.sync() {
            Ok(_) => acknowledged += 1,
            Err(e) => break e,
        }
    };
    assert!(error.to_string().contains("reserve space"), "{error}");
    assert!(acknowledged > 5);
    disk.set_faults(MemDiskFaults::default());
    let (wal, recovered) = open(&disk, small_options(1024)).unwrap();
    assert_eq!(recovered.last.unwrap().index, acknowledged - 1);
    assert_eq!(segments(&disk), 2, "the unfinished segment is gone");
    wal.append([entry(acknowledged, 1, "there is room again")]).unwrap();
    wal.sync().unwrap();
}

#[test]
fn appends_syncs_and_reads_run_concurrently_on_a_real_disk() {
    let home = tempfile::tempdir().unwrap();
    let options = WalOptions { segment_bytes: 16 << 10, cache_bytes: 4096, ..WalOptions::default() };
    let (wal, _) = Wal::open(Arc::new(RealDisk), &home.path().join("wal"), options.clone()).unwrap();
    let payload = |i: u64| vec![i as u8; 60 + (i % 90) as usize];
    std::thread::scope(|scope| {
        // The other threads also end if the writer panics.
        let writer = Arc::new(scope.spawn(|| {
            for i in 0..2000 {
                wal.append([entry(i, 1, payload(i))]).unwrap();
            }
        }));
        let (wal, appending) = (&wal, writer.clone());
        scope.spawn(move || {
            while !appending.is_finished() {
                wal.sync().unwrap();
            }
        });
        let mut next = 0;
        while next < 2000 {
            let is_written = writer.is_finished();
            let from = next;
            if let Some(last) = wal.last() {
                for found in wal.read_limited(next..last.index + 1, 5000).unwrap() {
                    assert_eq!(found, entry(next, 1, payload(next)));
                    next += 1;
                }
            }
            assert!(next > from || !is_written, "the writer has ended, and entry {next} is missing");
        }
    });
    wal.sync().unwrap();
    wal.purge(Position { term: 1, index: 1000 }).unwrap();
    wal.sync().unwrap();
    let before = Model::of(&wal);
    drop(wal);
    let (wal, _) = Wal::open(Arc::new(RealDisk), &home.path().join("wal"), options).unwrap();
    assert_eq!(Model::of(&wal), before);
}

/// A purge frees space, but its own record must be written first. That must work even if the last segment is full and
/// the disk has no space for another.
#[test]
fn the_log_keeps_running_on_a_full_disk_if_it_is_purged() {
    let disk = MemDisk::new();
    let (wal, _) = open(&disk, small_options(1024)).unwrap();
    let capacity_bytes = Some(disk.used_bytes());
    disk.set_faults(MemDiskFaults { capacity_bytes, ..MemDiskFaults::default() });
    for index in 0..40 {
        wal.append([entry(index, 1, vec![b'x'; 100])]).unwrap();
        wal.sync().unwrap_or_else(|error| panic!("entry {index}: {error}"));
        wal.purge(Position { term: 1, index }).unwrap();
    }
    assert!(disk.rejections() > 0, "the disk was full");
}

/// A direct I/O writer that fails with the given error. `InvalidInput` is the error of a device with larger sectors.
struct FailingAppender(std::io::ErrorKind);

impl Appender for FailingAppender {
    fn append(&mut self, _: &[u8], _: u64, _: u64) -> std::io::Result<()> {
        Err(self.0.into())
    }
}

#[test]
fn the_log_falls_back_to_buffered_writes_if_direct_io_is_unsupported() {
    let disk = MemDisk::new();
    let (wal, _) = open(&disk, small_options(64 << 10)).unwrap();
    for step in 0..3 {
        wal.writer.lock().write_with(Box::new(FailingAppender(std::io::ErrorKind::InvalidInput)));
        wal.append(numbered(step * 10..step * 10 + 10)).unwrap();
        wal.sync().unwrap();
    }
    drop(wal);
    let (wal, _) = open(&disk, small_options(64 << 10)).unwrap();
    assert_eq!(wal.read(0..30).unwrap(), numbered(0..30));
    wal.writer.lock().write_with(Box::new(FailingAppender(std::io::ErrorKind::StorageFull)));
    wal.append(numbered(30..31)).unwrap();
    assert!(wal.sync().is_err(), "any other error must fail the sync");
}

#[test]
fn adjacent_entries_are_loaded_with_one_read() {
    let (wal, _) = open(&MemDisk::new(), small_options(64 << 10)).unwrap();
    for index in 0..300 {
        wal.append([entry(index, 1, vec![index as u8; 400])]).unwrap();
        wal.save_committed(Some(Position { term: 1, index })).unwrap();
        wal.sync().unwrap();
    }
    let read = wal.read(0..100).unwrap();
    let record = Record::Entry { position: read[0].position, payload: read[0].payload.clone() }.encoded_len();
    let committed = Record::Committed(Some(read[0].position)).encoded_len();
    // Payloads from one read share a buffer, so their addresses are as far apart as their records in the file.
    let address = |entry: &LogEntry| entry.payload.as_ptr() as usize;
    for pair in read.windows(2) {
        assert_eq!(pair[1].payload, vec![pair[1].position.index as u8; 400]);
        assert_eq!(address(&pair[1]), address(&pair[0]) + record + committed, "{:?}", pair[1].position);
    }
    // A read also works across segments, and with a huge entry among small ones.
    wal.append([entry(300, 1, vec![1; 3 << 20]), entry(301, 1, vec![2; 400])]).unwrap();
    wal.append((302..310).map(|index| entry(index, 1, vec![3; 400]))).unwrap();
    wal.sync().unwrap();
    let lengths: Vec<_> = wal.read(0..310).unwrap().iter().map(|entry| entry.payload.len()).collect();
    assert_eq!(
        (lengths.len(), lengths[300], lengths.iter().sum::<usize>()),
        (310, 3 << 20, (3 << 20) + 309 * 400)
    );
}

/// An idle log fills its segment with zeros in advance, so that later batches need not.
#[test]
fn prewrite_fills_the_segment_with_zeros_to_its_end() {
    let disk = MemDisk::new();
    let (wal, _) = open(&disk, small_options(64 << 10)).unwrap();
    let before = disk.operations();
    while wal.prewrite().unwrap() {}
    // Each chunk of about 256 bytes takes two operations: a write and a sync.
    let chunks = (disk.operations() - before) / 2;
    assert!(chunks > 100, "only {chunks} chunks were written");
    assert!(!wal.prewrite().unwrap(), "the segment is already filled");
    for index in 1..=50 {
        wal.append([entry(index, 1, vec![7; 1000])]).unwrap();
        wal.sync().unwrap();
    }
    let intact = Model::of(&wal);
    drop(wal);
    let (wal, recovered) = open(&disk.crash(0), small_options(64 << 10)).unwrap();
    assert_eq!((Model::of(&wal), recovered.torn_tail), (intact, None));
}
