//! What it takes of memory to make a checkpoint. A program of its own, for it looks at the whole process.

use meta_store::{Generations, Position, SledGenerations};

const VALUE_BYTES: usize = 1 << 10;
const GENERATION_KIB: u64 = 320 << 10;

/// The most memory that this process has had so far, in KiB.
fn peak_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim().trim_end_matches(" kB").parse().unwrap()
}

/// A replica that has room for its state must not need that room twice.
#[test]
fn a_generation_is_never_in_memory_as_a_whole() {
    let dir = tempfile::tempdir().unwrap();
    let generations = SledGenerations::open_dir(dir.path()).unwrap();
    let mut records =
        (0..GENERATION_KIB).map(|number| Ok((number.to_be_bytes().to_vec(), vec![7; VALUE_BYTES])));
    let before = peak_kib();
    generations.build(Position { term: 1, index: 1 }, &[], &mut records).unwrap();
    let taken = peak_kib() - before;
    assert!(taken < GENERATION_KIB / 2, "{taken} KiB for a generation of {GENERATION_KIB}");
}
