//! Tests the bug that can be injected into the write-ahead log, a skipped `fsync`. A power cut must lose a synced entry
//! with the bug, and never without it.

use std::path::Path;
use std::sync::Arc;

use kv_types::controls::{Control, passed, set as inject_bug};
use raft_storage::{LogEntry, MemDisk, Position, Wal, WalOptions};

const POWER_CUTS: u64 = 40;

/// Appends and syncs one entry, and counts the simulated power cuts that lose it.
fn count_losses() -> usize {
    let options = || WalOptions { segment_bytes: 1 << 20, prewrite_bytes: 4096, cache_bytes: 512, salt: 7 };
    let disk = MemDisk::new();
    let (wal, _) =
        Wal::open(Arc::new(disk.clone()), Path::new("/wal"), options()).expect("an empty log opens");
    let entry = LogEntry { position: Position { term: 1, index: 1 }, payload: vec![7; 600].into() };
    wal.append([entry]).expect("the append succeeds");
    wal.sync().expect("the sync reports success");
    // `crash` returns a copy of the disk after a power cut. Its seed decides which unsynced data survives.
    let survives = |seed: u64| {
        let after = Wal::open(Arc::new(disk.crash(seed)), Path::new("/wal"), options());
        after.is_ok_and(|(wal, _)| wal.last().is_some_and(|last| last.index == 1))
    };
    (0..POWER_CUTS).filter(|seed| !survives(*seed)).count()
}

#[test]
fn a_skipped_fsync_loses_an_acknowledged_entry() {
    assert_eq!(count_losses(), 0);
    inject_bug(Some(Control::SkippedFsync));
    let lost = count_losses();
    let times_bug_was_reached = passed();
    assert!(times_bug_was_reached > 0, "the test did not reach the injected bug");
    inject_bug(None);
    assert!(lost > 0, "none of {POWER_CUTS} power cuts lost the entry");
}
