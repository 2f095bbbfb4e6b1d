//! Tests the peak memory use of writing a checkpoint (a *generation*). This is a separate test binary, because it
//! measures the whole process.

use raft_storage::{Generations, Position, SledGenerations};

const VALUE_BYTES: usize = 1 << 10;
const RECORDS: u64 = 320 << 10;
/// Each record has a value of 1 KiB.
const GENERATION_KIB: u64 = RECORDS;

/// Returns the peak resident memory of this process so far, in KiB.
fn peak_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim().trim_end_matches(" kB").parse().unwrap()
}

/// Writing a checkpoint must not double the memory that a replica needs for its state.
#[test]
fn writing_a_checkpoint_does_not_buffer_it_in_memory() {
    let dir = tempfile::tempdir().unwrap();
    let generations = SledGenerations::open_dir(dir.path(), drop).unwrap();
    let mut records = (0..RECORDS).map(|number| Ok((number.to_be_bytes().to_vec(), vec![7; VALUE_BYTES])));
    let before = peak_kib();
    let no_metadata = &[];
    generations.build(Position { term: 1, index: 1 }, no_metadata, &mut records).unwrap();
    let growth = peak_kib() - before;
    assert!(
        growth < GENERATION_KIB / 2,
        "peak memory grew by {growth} KiB for a checkpoint of {GENERATION_KIB} KiB"
    );
}
