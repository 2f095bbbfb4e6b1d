//! Tests `Inspection`, which recovers a damaged log at startup. It must detect every loss of a synced entry, keep the
//! intact entries, and not mistake a power failure for damage.
//!
//! The *watermark* is a separate file that records the vote and how far the log was synced. A log that falls short of
//! it has a pending *refill*: the leader must resend the lost entries.

use super::damage::files;
use super::*;
use crate::disk::MemDiskFaults;

const WATERMARK_V1: &[u8] = include_bytes!("../../../testdata/watermark-v1");
const VOTE: Vote = Vote { term: 2, node_id: 7, committed: true };
const ENTRIES: u64 = 12;

fn data() -> &'static Path {
    Path::new("/data")
}

fn inspect(disk: &MemDisk, checkpoints: &[Position]) -> (Inspection, Watermark) {
    let watermark = Watermark::read(Arc::new(disk.clone()), data(), true).unwrap();
    (
        Inspection::of(Arc::new(disk.clone()), dir(), small_options(512), &watermark, checkpoints).unwrap(),
        watermark,
    )
}

/// Opens the log as a replica does.
fn start(disk: &MemDisk, checkpoints: &[Position]) -> Result<Wal, WalError> {
    let mut watermark = Watermark::read(Arc::new(disk.clone()), data(), true)?;
    let log = Inspection::of(Arc::new(disk.clone()), dir(), small_options(512), &watermark, checkpoints)?;
    let (wal, _) = log.open(&mut watermark)?;
    wal.keep_watermark(watermark)?;
    Ok(wal)
}

fn power_off_after(disk: &MemDisk, operations: u64) -> MemDiskFaults {
    MemDiskFaults { power_off_at: Some(disk.operations() + operations), ..MemDiskFaults::default() }
}

fn numbered(index: u64) -> LogEntry {
    entry(index, 2, format!("entry {index:02} of this log"))
}

/// Writes a log of several segments, with a sync after each entry.
fn written_log() -> (MemDisk, Wal) {
    let disk = MemDisk::new();
    let (wal, _) = open(&disk, small_options(512)).unwrap();
    wal.keep_watermark(Watermark::new(Arc::new(disk.clone()), data())).unwrap();
    wal.save_vote(VOTE).unwrap();
    for index in 0..ENTRIES {
        wal.append([numbered(index)]).unwrap();
        wal.sync().unwrap();
    }
    wal.sync_watermark().unwrap();
    assert!(segments(&disk) > 1);
    (disk, wal)
}

fn flip_entry(disk: &MemDisk, index: u64) {
    let payload = numbered(index).payload;
    for (path, mut bytes) in files(disk) {
        if let Some(at) = bytes.windows(payload.len()).position(|window| window == payload) {
            bytes[at] ^= 1;
            disk.put(&path, bytes);
        }
    }
}

/// Asserts that the log is complete or has a pending refill, also after a second start. It must have kept its vote, and
/// must contain no wrong entry.
fn assert_no_silent_loss(disk: &MemDisk, what: &str) {
    for _ in 0..2 {
        let wal = start(disk, &[]).unwrap();
        let found = Model::of(&wal);
        assert_eq!(found.vote, Some(VOTE), "{what}");
        assert!(found.entries.values().cloned().eq((0..found.entries.len() as u64).map(numbered)), "{what}");
        if found.entries.len() < ENTRIES as usize {
            let reached = wal.refill().and_then(|refill| refill.reached);
            assert_eq!(reached, Some(numbered(ENTRIES - 1).position), "{what}");
        }
    }
}

#[test]
fn no_damage_to_a_segment_loses_an_entry_unnoticed() {
    let (intact, _) = written_log();
    for (path, bytes) in files(&intact) {
        let disk = intact.crash(0);
        disk.lose(&path);
        assert_no_silent_loss(&disk, &format!("{path:?} missing"));
        for at in 0..bytes.len() {
            let (mut flipped, mut zeroed) = (bytes.clone(), bytes.clone());
            flipped[at] ^= 1 << (at % 8);
            zeroed[at..].fill(0);
            for (how, damaged) in [("flipped", flipped), ("zeroed", zeroed), ("cut", bytes[..at].to_vec())] {
                let disk = intact.crash(0);
                disk.put(&path, damaged);
                assert_no_silent_loss(&disk, &format!("{path:?} {how} at {at}"));
            }
        }
    }
}

#[test]
fn a_power_failure_needs_no_refill() {
    for (operations, seed) in (0..12).flat_map(|operations| (0..8).map(move |seed| (operations, seed))) {
        let (disk, wal) = written_log();
        disk.set_faults(power_off_after(&disk, operations));
        let synced = (ENTRIES..ENTRIES + 8)
            .take_while(|index| wal.append([numbered(*index)]).and_then(|()| wal.sync()).is_ok())
            .count();
        let wal = start(&disk.crash(seed), &[]).unwrap();
        assert_eq!(wal.refill(), None, "after {operations} operations, seed {seed}");
        assert!(Model::of(&wal).entries.len() >= ENTRIES as usize + synced);
    }
}

#[test]
fn a_vote_that_reached_only_the_watermark_is_kept() {
    let (disk, wal) = written_log();
    let vote = Vote { term: 3, node_id: 8, committed: false };
    wal.mark_vote(vote).unwrap();
    // This sync writes the log's old vote, which must not overwrite the newer one in the watermark.
    wal.append([numbered(ENTRIES)]).unwrap();
    wal.sync().unwrap();
    wal.sync_watermark().unwrap();
    let wal = start(&disk.crash(0), &[]).unwrap();
    assert_eq!((wal.vote(), wal.refill()), (Some(vote), None));
}

#[test]
fn a_power_cut_while_a_damaged_log_is_rewritten_loses_no_further_entry() {
    let (damaged, _) = written_log();
    flip_entry(&damaged, 9);
    for operations in 0..1000 {
        let disk = damaged.crash(0);
        disk.set_faults(power_off_after(&disk, operations));
        let is_done = start(&disk, &[]).is_ok();
        let disk = disk.crash(operations);
        assert_no_silent_loss(&disk, &format!("after {operations} operations"));
        assert_eq!(start(&disk, &[]).unwrap().last(), Some(numbered(8).position));
        if is_done {
            return;
        }
    }
    panic!("the rewrite never ends");
}

#[test]
fn a_checkpoint_after_the_damage_keeps_the_later_entries() {
    let (disk, _) = written_log();
    flip_entry(&disk, 3);
    assert_eq!(inspect(&disk, &[]).0.lost(), Some(3..=ENTRIES - 1));
    let checkpoint = numbered(5).position;
    assert_eq!(inspect(&disk, &[checkpoint]).0.lost(), None);
    let wal = start(&disk, &[checkpoint]).unwrap();
    assert_eq!(wal.purged(), Some(checkpoint));
    assert_eq!(wal.read(6..ENTRIES).unwrap(), (6..ENTRIES).map(numbered).collect::<Vec<_>>());
}

#[test]
fn bridge_replaces_only_the_lost_entries_with_placeholders() {
    let (disk, _) = written_log();
    [3, 4, 8].into_iter().for_each(|index| flip_entry(&disk, index));
    let (mut log, mut watermark) = inspect(&disk, &[]);
    assert_eq!(log.bridge(&Bytes::from_static(b"lost")), [3..=4, 8..=8]);
    let (wal, _) = log.open(&mut watermark).unwrap();
    let expected = |index| if [3, 4, 8].contains(&index) { entry(index, 2, "lost") } else { numbered(index) };
    assert_eq!(wal.read(0..ENTRIES).unwrap(), (0..ENTRIES).map(expected).collect::<Vec<_>>());
}

#[test]
fn a_pending_refill_survives_restarts_until_end_refill() {
    let (disk, _) = written_log();
    disk.lose(&Watermark::path_in(data()));
    assert!(start(&disk, &[]).unwrap().refill().is_some());
    let wal = start(&disk, &[]).unwrap();
    assert!(wal.refill().is_some());
    wal.end_refill().unwrap();
    assert_eq!(start(&disk.crash(0), &[]).unwrap().refill(), None);
}

#[test]
fn version_1_of_the_watermark_is_written_and_loads() {
    let (disk, _) = written_log();
    flip_entry(&disk, 9);
    start(&disk, &[]).unwrap();
    let path = Watermark::path_in(data());
    assert_eq!(disk.contents(&path).unwrap(), WATERMARK_V1);
    let disk = MemDisk::new();
    disk.put(&path, WATERMARK_V1.to_vec());
    assert_no_silent_loss(&disk, "no log");
}
