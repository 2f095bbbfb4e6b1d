//! Tests the link files that tie a separate log directory (`wal-dir`) to its data directory: their format, and power
//! failures or a full disk while they are written.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use raft_storage::{MemDisk, MemDiskFaults, WalOptions};

use super::*;

struct Counter(AtomicU64);

impl Rng for Counter {
    fn next_u64(&self) -> u64 {
        self.0.fetch_add(1, Ordering::Relaxed)
    }
}

static RNG: Counter = Counter(AtomicU64::new(1));

fn create_log(disk: &MemDisk) -> Result<(), String> {
    let options = WalOptions { segment_bytes: 4096, prewrite_bytes: 0, ..WalOptions::default() };
    Wal::open(Arc::new(disk.clone()), Path::new("/wal/log"), options)
        .map(drop)
        .map_err(|error| error.to_string())
}

/// Runs the startup steps that involve the two directories. `is_member` is true if the replica has already joined a
/// cluster.
fn start(disk: &MemDisk, is_member: bool) -> Result<(), String> {
    let dirs = Dirs { disk, data: Path::new("/data"), wal: Path::new("/wal") };
    disk.create_dir_all(dirs.data).unwrap();
    let locked = dirs.lock(is_member, &RNG).map_err(|error| error.to_string())?;
    create_log(disk)?;
    dirs.record_start(locked, &RNG).map(drop).map_err(|error| error.to_string())
}

#[test]
fn the_stored_format_is_frozen() {
    let link = Link { id: 7, starts: 3, other_dir: "/wal".to_owned() };
    let bytes = include_bytes!("../../../testdata/wal-dir-link-v1");
    assert_eq!(codec::decode::<Link>(VERSION, bytes).unwrap(), link);
    assert_eq!(codec::encode(VERSION, &link).unwrap(), bytes);
}

#[test]
fn a_start_that_loses_power_at_any_step_can_be_repeated() {
    // A new replica, a member whose log is not linked yet, and a member that has started with this `wal-dir` before.
    for (is_member, is_linked) in [(false, false), (true, false), (true, true)] {
        for step in 0.. {
            let disk = MemDisk::new();
            match (is_member, is_linked) {
                (_, true) => start(&disk, false).unwrap(),
                (true, false) => create_log(&disk).unwrap(),
                (false, false) => {}
            }
            disk.set_faults(MemDiskFaults {
                power_off_at: Some(disk.operations() + step),
                ..Default::default()
            });
            if start(&disk, is_member).is_ok() {
                assert!(step > 0);
                break;
            }
            assert!(disk.is_off(), "step {step}");
            for seed in 0..8 {
                let disk = disk.crash(seed);
                assert_eq!(start(&disk, is_member), Ok(()), "step {step}, seed {seed}");
                assert!(check_not_needed(&disk, Path::new("/data")).is_err());
            }
        }
    }
}

#[test]
fn a_member_starts_on_a_full_disk() {
    let disk = MemDisk::new();
    start(&disk, false).unwrap();
    disk.set_faults(MemDiskFaults { capacity_bytes: Some(disk.used_bytes()), ..Default::default() });
    start(&disk, true).unwrap();
}
