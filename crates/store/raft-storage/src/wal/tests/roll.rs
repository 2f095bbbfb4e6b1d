//! Tests `roll_over`, which starts a new segment. A purge after it must erase the bytes of all earlier entries from the
//! disk.

use super::*;
use crate::disk::MemDiskFaults;

const SEGMENT: u64 = 4096;

fn has_secret(disk: &MemDisk) -> bool {
    let mut files = disk.list(dir()).unwrap().into_iter().filter_map(|name| disk.contents(&dir().join(name)));
    files.any(|bytes| bytes.windows(6).any(|bytes| bytes == b"secret"))
}

#[test]
fn no_file_keeps_a_purged_or_truncated_entry() {
    for segment_bytes in [SEGMENT, SEGMENT / 4] {
        let disk = MemDisk::new();
        let (wal, _) = open(&disk, small_options(SEGMENT)).unwrap();
        wal.reuse_segments();
        for index in 0..500 {
            wal.append([entry(index, 1, "secret")]).unwrap();
            if index % 100 == 99 {
                wal.purge(Position { term: 1, index: index - 60 }).unwrap();
            }
            wal.sync().unwrap();
        }
        wal.truncate_after(Some(490)).unwrap();
        wal.sync().unwrap();
        let before = Model::of(&wal);
        assert!(wal.roll_over(segment_bytes).unwrap() && wal.roll_over(segment_bytes).unwrap());
        assert_eq!(Model::of(&open(&disk.crash(0), small_options(SEGMENT)).unwrap().0), before);

        wal.purge(Position { term: 1, index: 490 }).unwrap();
        wal.sync().unwrap();
        assert!(!has_secret(&disk));
        for index in 491..700 {
            wal.append([entry(index, 2, "public")]).unwrap();
            wal.sync().unwrap();
        }
        assert_eq!(Model::of(&open(&disk.crash(0), small_options(SEGMENT)).unwrap().0), Model::of(&wal));
    }
}

#[test]
fn a_rollover_without_space_leaves_the_log_running() {
    let disk = MemDisk::new();
    let (wal, _) = open(&disk, small_options(SEGMENT)).unwrap();
    wal.release_reserve();
    disk.set_faults(MemDiskFaults { capacity_bytes: Some(disk.used_bytes()), ..MemDiskFaults::default() });
    assert!(!wal.roll_over(SEGMENT).unwrap());
    wal.append([entry(0, 1, "next")]).unwrap();
    wal.sync().unwrap();
    assert_eq!(Model::of(&open(&disk.crash(0), small_options(SEGMENT)).unwrap().0), Model::of(&wal));
}
