//! Tests that opening a corrupt log fails, instead of treating the corruption as the end of the log.
//!
//! The exception is the tail: a damaged last record looks like a torn write, and is dropped.

use super::*;

/// Writes `records` entries of one byte, `per_sync` in each sync. Returns the disk and the log's content.
fn tiny_log(records: u64, per_sync: u64, segment_bytes: u64) -> (MemDisk, Model) {
    let disk = MemDisk::new();
    let (wal, _) = open(&disk, small_options(segment_bytes)).unwrap();
    for index in 0..records {
        wal.append([entry(index, 1, vec![index as u8])]).unwrap();
        if (index + 1) % per_sync == 0 {
            wal.sync().unwrap();
        }
    }
    wal.sync().unwrap();
    let model = Model::of(&wal);
    (disk, model)
}

/// Returns the path and content of each segment file.
pub(super) fn files(disk: &MemDisk) -> Vec<(PathBuf, Vec<u8>)> {
    let names = disk.list(dir()).unwrap();
    let segments = names.iter().filter(|name| name.starts_with("wal-"));
    segments.map(|name| dir().join(name)).map(|path| (path.clone(), disk.contents(&path).unwrap())).collect()
}

/// The size of a record whose entry has a payload of one byte.
pub(super) const TINY_RECORD_BYTES: usize = 40;

/// Returns the offset at which a segment's records end. Records are aligned to 8 bytes.
fn written_end(bytes: &[u8]) -> usize {
    (bytes.iter().rposition(|b| *b != 0).unwrap() + 1).next_multiple_of(8)
}

/// Counts the outcomes of opening a damaged log.
#[derive(Debug, Default, PartialEq, Eq)]
struct Opens {
    /// The open failed with `Damaged`.
    rejected: usize,
    /// The log opened with all its records.
    complete: usize,
    /// The log opened without its last record.
    short: usize,
}

impl std::iter::Sum for Opens {
    fn sum<I: Iterator<Item = Self>>(opens: I) -> Self {
        opens.fold(Self::default(), |a, b| Self {
            rejected: a.rejected + b.rejected,
            complete: a.complete + b.complete,
            short: a.short + b.short,
        })
    }
}

/// Flips each bit of each segment in turn, and opens the log after each flip. Each thread works on its own copy of the
/// disk.
fn flip_every_bit(disk: &MemDisk, intact: &Model, segment_bytes: u64) -> Opens {
    const THREADS: usize = 4;
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..THREADS)
            .map(|thread| {
                let disk = disk.crash(0);
                scope.spawn(move || flip_bits(&disk, intact, segment_bytes, thread, THREADS))
            })
            .collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).sum()
    })
}

/// Does one thread's share of [`flip_every_bit`]: every `step`-th bit, starting at `from`.
fn flip_bits(disk: &MemDisk, intact: &Model, segment_bytes: u64, from: usize, step: usize) -> Opens {
    let mut opens = Opens::default();
    let files = files(disk);
    let last_file = files.len() - 1;
    for (number, (path, good)) in files.iter().enumerate() {
        let last_record = written_end(good) - TINY_RECORD_BYTES..written_end(good);
        for bit in (from..good.len() * 8).step_by(step) {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            disk.put(path, bad);
            match open(disk, small_options(segment_bytes)) {
                Err(WalError::Damaged { .. }) => opens.rejected += 1,
                Err(e) => panic!("bit {bit} of {}: {e}", path.display()),
                Ok((wal, _)) => {
                    let in_last = number == last_file && last_record.contains(&(bit / 8));
                    let mut expected = intact.clone();
                    if in_last && wal.last() != intact.entries.values().next_back().map(|e| e.position) {
                        expected.entries.pop_last();
                        opens.short += 1;
                    } else {
                        opens.complete += 1;
                    }
                    assert_eq!(Model::of(&wal), expected, "bit {bit} of {}", path.display());
                }
            }
        }
        disk.put(path, good.clone());
    }
    opens
}

#[test]
fn campaign_a_flipped_bit_in_any_synced_record_but_the_last_is_detected() {
    let records = testkit::campaign_size(100, 1000);
    let size = (format::SEGMENT_HEADER_BYTES + records as usize * TINY_RECORD_BYTES) as u64 + 64;
    let (disk, intact) = tiny_log(records, 1, size);
    assert_eq!(files(&disk).len(), 1);
    let Opens { rejected, complete, short } = flip_every_bit(&disk, &intact, size);
    assert_eq!(short, TINY_RECORD_BYTES * 8, "only a flip in the last record drops that record");
    assert_eq!(complete, 64 * 8, "a flip in the 64 unused bytes at the end is harmless");
    assert_eq!(rejected, (size as usize - 64 - TINY_RECORD_BYTES) * 8);
}

#[test]
fn a_flipped_bit_is_detected_among_the_records_of_a_single_sync() {
    let (disk, intact) = tiny_log(60, 60, 4096);
    let Opens { rejected, short, .. } = flip_every_bit(&disk, &intact, 4096);
    assert_eq!(
        short,
        TINY_RECORD_BYTES * 8,
        "only the last record may be dropped, even if no later sync follows"
    );
    assert_eq!(rejected, (format::SEGMENT_HEADER_BYTES + 59 * TINY_RECORD_BYTES) * 8);
}

#[test]
fn a_flipped_bit_is_detected_in_any_of_several_segments() {
    let (disk, intact) = tiny_log(60, 3, 1024);
    assert!(files(&disk).len() >= 5);
    let Opens { short, .. } = flip_every_bit(&disk, &intact, 1024);
    assert_eq!(short, TINY_RECORD_BYTES * 8);
}

#[test]
fn the_last_record_cut_at_every_byte_is_a_torn_tail() {
    let (disk, intact) = tiny_log(50, 1, 1 << 16);
    let (path, good) = files(&disk).remove(0);
    let end = written_end(&good);
    for cut in end - TINY_RECORD_BYTES..end {
        for shorten_file in [false, true] {
            let mut bad = good.clone();
            if shorten_file {
                bad.truncate(cut);
            } else {
                bad[cut..].fill(0);
            }
            disk.put(&path, bad);
            let (wal, _) = open(&disk, small_options(1 << 16)).unwrap();
            let mut expected = intact.clone();
            // The record survives if the cut removed only bytes that were zero anyway.
            if wal.last().unwrap().index == 48 {
                expected.entries.pop_last();
            }
            assert_eq!(Model::of(&wal), expected, "cut at {cut}");
            let next = expected.next_index();
            wal.append([entry(next, 2, "after the cut")]).unwrap();
            wal.sync().unwrap();
            expected.entries.insert(next, entry(next, 2, "after the cut"));
            drop(wal);
            let (wal, recovered) = open(&disk.crash(0), small_options(1 << 16)).unwrap();
            assert_eq!((Model::of(&wal), recovered.torn_tail), (expected, None), "cut at {cut}");
            // A truncated file has no free space, so the append created a second segment. Delete it for the next round.
            disk.lose(&dir().join("wal-0000000000000002.log"));
        }
    }
}

#[test]
fn a_zeroed_tail_shortens_the_log_but_zeros_elsewhere_are_damage() {
    let (disk, intact) = tiny_log(500, 1, 1 << 16);
    let (path, good) = files(&disk).remove(0);
    let end = written_end(&good);
    let mut bad = good.clone();
    bad[end - 4096..].fill(0);
    disk.put(&path, bad);
    let (wal, _) = open(&disk, small_options(1 << 16)).unwrap();
    let left = Model::of(&wal).entries;
    assert_eq!(left.len(), 500 - 4096usize.div_ceil(TINY_RECORD_BYTES));
    assert!(left.iter().all(|(index, entry)| intact.entries[index] == *entry));
    // Zeros that are followed by valid records are damage.
    let mut bad = good.clone();
    bad[end - 8192..end - 4096].fill(0);
    disk.put(&path, bad);
    let error = open(&disk, small_options(1 << 16)).err().unwrap().to_string();
    assert!(error.contains("wal-0000000000000001.log is damaged at offset"), "{error}");
}

#[test]
fn a_missing_misnamed_or_truncated_segment_is_rejected() {
    let (disk, intact) = tiny_log(60, 1, 1024);
    let files = files(&disk);
    for (path, good) in &files[..files.len() - 1] {
        disk.lose(path);
        assert!(
            matches!(open(&disk, small_options(1024)), Err(WalError::Damaged { .. })),
            "{}",
            path.display()
        );
        disk.put(path, good.clone());
    }
    // A segment has the content of another.
    disk.put(&files[1].0, files[2].1.clone());
    assert!(matches!(open(&disk, small_options(1024)), Err(WalError::Damaged { .. })));
    disk.put(&files[1].0, files[1].1.clone());
    // A segment that is not the last has lost its last record.
    let mut bad = files[1].1.clone();
    let end = written_end(&bad);
    bad[end - TINY_RECORD_BYTES..].fill(0);
    disk.put(&files[1].0, bad);
    let error = open(&disk, small_options(1024)).err().unwrap().to_string();
    assert!(error.contains("records are missing: the next segment"), "{error}");
    disk.put(&files[1].0, files[1].1.clone());
    assert_eq!(Model::of(&open(&disk, small_options(1024)).unwrap().0), intact);
}

#[test]
fn records_inside_a_payload_are_not_mistaken_for_log_records() {
    let (other, _) = tiny_log(20, 1, 4096);
    let copy = files(&other).remove(0).1;
    let disk = MemDisk::new();
    let (wal, _) = open(&disk, WalOptions { salt: 8, ..small_options(1 << 16) }).unwrap();
    wal.append([entry(0, 1, "first")]).unwrap();
    wal.sync().unwrap();
    // Embed another log's records in the payloads, at each of the eight possible alignments.
    for index in 1..9 {
        wal.append([entry(index, 1, copy[512 + index as usize..].to_vec())]).unwrap();
    }
    wal.sync().unwrap();
    let (path, good) = files(&disk).remove(0);
    let end = written_end(&good);
    // Tear the last record. The embedded records must not make this look like damage in the middle of the log.
    let mut bad = good.clone();
    bad[end - 8..].fill(0);
    disk.put(&path, bad);
    let (wal, recovered) = open(&disk, small_options(1 << 16)).unwrap();
    assert_eq!(wal.last().unwrap().index, 7);
    assert!(recovered.torn_tail.is_some());
}

#[test]
fn a_damaged_entry_is_noticed_when_it_is_read() {
    let disk = MemDisk::new();
    let (wal, _) = open(&disk, WalOptions { cache_bytes: 0, ..small_options(1 << 16) }).unwrap();
    wal.append((0..10).map(|i| entry(i, 1, vec![9; 100]))).unwrap();
    wal.sync().unwrap();
    let (path, mut bad) = files(&disk).remove(0);
    // Each record takes 144 bytes, so this byte is in the payload of entry 5.
    bad[format::SEGMENT_HEADER_BYTES + 5 * 144 + 60] ^= 4;
    disk.put(&path, bad);
    assert_eq!(wal.read(0..5).unwrap().len(), 5);
    let error = wal.read(5..6).unwrap_err().to_string();
    assert!(error.contains("entry 5 has a checksum mismatch"), "{error}");
}

#[test]
fn a_newer_format_is_rejected_with_both_version_numbers() {
    let (disk, _) = tiny_log(1, 1, 4096);
    let (path, good) = files(&disk).remove(0);
    let mut newer = good.clone();
    // Set the version in the header (byte 8), and recompute the header's checksum (bytes 12 to 15).
    newer[8] = 3;
    newer[12..16].fill(0);
    let crc = crc32c::crc32c(&newer[..512]).to_le_bytes();
    newer[12..16].copy_from_slice(&crc);
    disk.put(&path, newer);
    let error = open(&disk, small_options(4096)).err().unwrap().to_string();
    assert!(error.contains("version 3 (this binary reads up to 2)"), "{error}");
}
