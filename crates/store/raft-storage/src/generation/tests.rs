//! Tests the storage of *generations*, the immutable checkpoints of the state. One suite runs on both backends (a
//! single file, and sled). The other tests corrupt each backend's files, cut the power, and load old formats.

use std::fs;
use std::sync::Arc;

use super::stream::BLOCK_BYTES;
use super::*;
use crate::disk::{MemDisk, MemDiskFaults};

const POSITION: Position = Position { term: 3, index: 70 };

fn record(i: u64) -> Record {
    (format!("key {i:08}").into_bytes(), vec![i as u8; (i % 300) as usize])
}

fn records(n: u64) -> Vec<Record> {
    (0..n).map(record).collect()
}

fn build(to: &dyn Generations, position: Position, records: &[Record]) -> Generation {
    to.build(position, b"members", &mut records.iter().cloned().map(Ok)).unwrap()
}

fn read(from: &dyn Generations, generation: &Generation) -> Result<Vec<Record>, GenerationError> {
    from.open(generation)?.collect()
}

fn listed(from: &dyn Generations) -> Vec<Generation> {
    from.list().unwrap().into_iter().map(Result::unwrap).collect()
}

/// Runs the checks that both backends must pass. Each call of `reopen` opens the same directory, as after a restart.
fn suite(reopen: &dyn Fn() -> Box<dyn Generations>) {
    let generations = reopen();
    assert!(generations.list().unwrap().is_empty());
    check_round_trips(&*generations);
    let newest = listed(&*generations).remove(0);
    drop(generations);

    let generations = reopen();
    assert_eq!(listed(&*generations)[0], newest, "after a restart");
    check_failed_builds_leave_no_generation(&*generations);
    check_prune_and_remove(&*generations);
}

fn check_round_trips(generations: &dyn Generations) {
    let huge = vec![
        (b"a".to_vec(), vec![1; 10 * BLOCK_BYTES]),
        (vec![b'b'; 3 * BLOCK_BYTES], vec![]),
        (b"c".to_vec(), vec![2; BLOCK_BYTES]),
    ];
    for content in [vec![], records(1), records(2000), huge, vec![(vec![], vec![])]] {
        let built = build(generations, POSITION, &content);
        assert_eq!((built.position, built.records), (POSITION, content.len() as u64));
        assert_eq!(built.extra, b"members");
        assert_eq!(listed(generations)[0], built);
        assert_eq!(read(generations, &built).unwrap(), content);
        generations.verify(&built).unwrap();
        // Two readers can be open at once.
        let mut first = generations.open(&built).unwrap();
        assert_eq!(first.next().transpose().unwrap(), content.first().cloned());
        assert_eq!(read(generations, &built).unwrap(), content);
    }
}

fn check_failed_builds_leave_no_generation(generations: &dyn Generations) {
    let before = listed(generations);
    let mut broken = records(500).into_iter().map(Ok).chain([Err(io::ErrorKind::ConnectionReset.into())]);
    let result = generations.build(POSITION, &[], &mut broken);
    assert!(matches!(result, Err(GenerationError::Source(_))));
    let twice = [record(0), record(1), record(1)];
    let result = generations.build(POSITION, &[], &mut twice.into_iter().map(Ok));
    assert!(matches!(result, Err(GenerationError::NotSorted(2))));
    assert_eq!(listed(generations), before);
    assert!(generations.remove("../elsewhere").is_err());
}

fn check_prune_and_remove(generations: &dyn Generations) {
    let older = build(generations, POSITION, &records(10));
    // Two generations may have the same position: a replica builds one right after it has received one.
    let newer = build(generations, POSITION, &records(10));
    assert!(newer.number > older.number);
    let stream = generations.open(&older).unwrap();
    generations.prune(2).unwrap();
    assert_eq!(listed(generations), [newer.clone(), older.clone()]);
    generations.remove(&newer.name).unwrap();
    assert_eq!(listed(generations), [older]);
    // A reader that was opened before the pruning still works.
    assert_eq!(stream.count(), 10);
}

#[test]
fn disk_generations_pass_the_suite() {
    let disk = std::cell::RefCell::new(MemDisk::new());
    suite(&|| {
        let crashed = disk.borrow().crash(1);
        disk.replace(crashed.clone());
        Box::new(DiskGenerations::open_dir(Arc::new(crashed), Path::new("/data/checkpoints")).unwrap())
    });
}

#[test]
fn sled_generations_pass_the_suite() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("checkpoints");
    suite(&|| Box::new(SledGenerations::open_dir(&dir, drop).unwrap()));
}

#[test]
fn open_removes_the_leftovers_of_interrupted_builds_and_reads() {
    let home = tempfile::tempdir().unwrap();
    let leftovers = ["generation-0000000000000007.building/sled", "generation-0000000000000006-0.reading"];
    for name in leftovers {
        fs::create_dir_all(home.path().join(name)).unwrap();
    }
    fs::create_dir(home.path().join("somebody-elses")).unwrap();
    let generations = SledGenerations::open_dir(home.path(), drop).unwrap();
    assert!(generations.list().unwrap().is_empty());
    assert_eq!(tree::names(home.path()).unwrap(), ["somebody-elses"]);
}

/// Asserts that listing or reading the newest generation fails, and that `older` is still intact.
fn check_damaged(generations: &dyn Generations, older: &Generation, content: &[Record], what: &str) {
    let mut found = generations.list().unwrap();
    let newest = found.remove(0);
    let bad = match &newest {
        Err(bad) => bad.name.clone(),
        Ok(newest) => {
            let error = read(generations, newest).expect_err(what);
            assert!(!matches!(error, GenerationError::Source(_) | GenerationError::NotSorted(_)));
            newest.name.clone()
        }
    };
    assert_ne!(bad, older.name);
    let fallback = found.pop().unwrap().unwrap();
    assert_eq!(&fallback, older, "{what}");
    assert_eq!(read(generations, &fallback).unwrap(), content, "{what}");
}

#[test]
fn any_damaged_bit_of_a_disk_generation_is_reported() {
    let disk = MemDisk::new();
    let dir = Path::new("/checkpoints");
    let generations = DiskGenerations::open_dir(Arc::new(disk.clone()), dir).unwrap();
    let content = records(20);
    let older = build(&generations, POSITION, &content);
    let newer = build(&generations, POSITION, &content);
    let path = dir.join(&newer.name);
    let good = disk.contents(&path).unwrap();
    for bit in 0..good.len() * 8 {
        let mut bad = good.clone();
        bad[bit / 8] ^= 1 << (bit % 8);
        disk.put(&path, bad);
        check_damaged(&generations, &older, &content, &format!("bit {bit}"));
    }
    for len in 0..good.len() {
        disk.put(&path, good[..len].to_vec());
        check_damaged(&generations, &older, &content, &format!("cut to {len}"));
    }
    disk.put(&path, [good.clone(), vec![0]].concat());
    check_damaged(&generations, &older, &content, "an extra byte");
    disk.put(&path, good.clone());
    disk.put(&dir.join("generation-0000000000000009"), good);
    check_damaged(&generations, &older, &content, "renamed");
}

/// Writes the file `PLACES`, the index of block offsets that releases up to feature level 4 wrote.
fn write_block_index(dir: &Path, content: &[Record]) {
    let file = fs::read(dir.join("sled/db")).unwrap();
    let mut gaps = Vec::new();
    let mut at = 0;
    let mut locate = |_, block: Vec<u8>| {
        let gap = file[at..].windows(block.len()).position(|found| found == block).unwrap();
        gaps.push(gap as u32);
        at += gap + block.len();
        Ok(())
    };
    let mut encoder = stream::RecordEncoder::default();
    content.iter().for_each(|record| encoder.push(record.clone(), &mut locate).unwrap());
    encoder.finish(&mut locate).unwrap();
    fs::write(dir.join("PLACES"), codec::encode(1, &gaps).unwrap()).unwrap();
}

/// With a block index, the reader bypasses sled. Damage outside the blocks is then harmless.
#[test]
fn a_damaged_generation_with_a_block_index_reads_correctly_or_fails() {
    let home = tempfile::tempdir().unwrap();
    let generations = SledGenerations::open_dir(home.path(), drop).unwrap();
    let content = records(300);
    let built = build(&generations, POSITION, &content);
    let dir = home.path().join(&built.name);
    write_block_index(&dir, &content);
    let mut reported = 0;
    for name in ["PLACES", "sled/db"] {
        let path = dir.join(name);
        let good = fs::read(&path).unwrap();
        for at in (0..good.len()).step_by((good.len() / 200).max(1)) {
            let mut bad = good.clone();
            bad[at] ^= 1 << (at % 8);
            for bad in [&bad, &good[..at]] {
                fs::write(&path, bad).unwrap();
                match read(&generations, &built) {
                    Ok(found) => assert!(found == content, "byte {at} of {name}"),
                    Err(error) => {
                        assert!(matches!(error, GenerationError::Damaged { .. }), "{error}");
                        reported += 1;
                    }
                }
            }
        }
        fs::write(&path, &good).unwrap();
    }
    assert!(reported > 0);
    fs::remove_file(dir.join("sled/conf")).unwrap();
    assert!(read(&generations, &built).unwrap() == content, "the blocks are read without opening sled");
}

#[test]
fn any_damaged_file_of_a_generation_that_sled_reads_is_reported() {
    let home = tempfile::tempdir().unwrap();
    let generations = SledGenerations::open_dir(home.path(), drop).unwrap();
    let content = records(300);
    let older = build(&generations, POSITION, &content);
    let newer = build(&generations, POSITION, &content);
    let dir = home.path().join(&newer.name);
    let snapshot_file =
        tree::names(&dir.join("sled")).unwrap().into_iter().find(|name| name.starts_with("snap."));
    for name in ["DESCRIPTION", "sled/db", "sled/conf", &format!("sled/{}", snapshot_file.unwrap())] {
        let path = dir.join(name);
        let good = fs::read(&path).unwrap();
        let step = (good.len() / 40).max(1);
        for at in (0..good.len()).step_by(step).chain([good.len() - 1]) {
            let mut bad = good.clone();
            bad[at] ^= 1 << (at % 8);
            fs::write(&path, bad).unwrap();
            check_damaged(&generations, &older, &content, &format!("byte {at} of {name}"));
            fs::write(&path, &good[..at]).unwrap();
            check_damaged(&generations, &older, &content, &format!("{name} cut to {at}"));
        }
        fs::remove_file(&path).unwrap();
        check_damaged(&generations, &older, &content, &format!("no {name}"));
        fs::write(&path, &good).unwrap();
    }
    generations.verify(&newer).unwrap();
    fs::remove_dir_all(dir.join("sled")).unwrap();
    check_damaged(&generations, &older, &content, "no sled directory");
}

#[test]
fn reading_does_not_modify_a_sled_generation() {
    let home = tempfile::tempdir().unwrap();
    let generations = SledGenerations::open_dir(home.path(), drop).unwrap();
    for count in [0, 1, 300, 3000, 7001] {
        let built = build(&generations, POSITION, &records(count));
        let sled_dir = home.path().join(&built.name).join("sled");
        let before = tree::sum_files(&sled_dir).unwrap();
        for _ in 0..3 {
            generations.verify(&built).unwrap();
        }
        assert_eq!(tree::sum_files(&sled_dir).unwrap(), before, "{count} records");
        assert_eq!(tree::names(&sled_dir.join("blobs")).unwrap(), Vec::<String>::new());
        generations.prune(1).unwrap();
        assert_eq!(tree::names(home.path()).unwrap(), [built.name]);
    }
}

#[test]
fn sled_writes_each_block_once() {
    let home = tempfile::tempdir().unwrap();
    let generations = SledGenerations::open_dir(home.path(), drop).unwrap();
    let built = build(&generations, POSITION, &records(50_000));
    let file = fs::metadata(home.path().join(&built.name).join("sled/db")).unwrap().len();
    // Allow 10% of overhead plus 1 MiB, because sled allocates in segments of 512 KiB.
    assert!(file < built.bytes * 11 / 10 + (1 << 20), "{file} bytes for {} of records", built.bytes);
}

#[test]
fn a_build_is_atomic_under_power_cuts() {
    let dir = Path::new("/checkpoints");
    let content = records(200);
    for operation in 0.. {
        let disk = MemDisk::new();
        let generations = DiskGenerations::open_dir(Arc::new(disk.clone()), dir).unwrap();
        let older = build(&generations, POSITION, &content[..50]);
        let power_off_at = Some(disk.operations() + operation);
        disk.set_faults(MemDiskFaults { power_off_at, ..MemDiskFaults::default() });
        let built = generations.build(POSITION, b"x", &mut content.iter().cloned().map(Ok));
        for seed in 0..8 {
            let crashed = disk.crash(seed);
            let generations = DiskGenerations::open_dir(Arc::new(crashed), dir).unwrap();
            let mut found = listed(&generations);
            for generation in &found {
                let expected = if generation.number == older.number { &content[..50] } else { &content[..] };
                assert_eq!(read(&generations, generation).unwrap(), expected, "cut at {operation}, {seed}");
            }
            assert_eq!(found.pop().unwrap(), older, "cut at {operation}, {seed}");
            assert!(built.is_err() || found.len() == 1, "a successful build must survive the power cut");
        }
        if built.is_ok() {
            return;
        }
    }
}

#[test]
fn until_error_stops_at_the_first_error_and_stores_it() {
    let good: RecordStream = Box::new([Ok(record(1)), Ok(record(2))].into_iter());
    let mut error = None;
    assert_eq!(until_error(good, &mut error).count(), 2);
    assert!(error.is_none());
    let damaged = GenerationError::damaged(Path::new("x"), "y");
    let bad: RecordStream = Box::new([Ok(record(1)), Err(damaged), Ok(record(2))].into_iter());
    assert_eq!(until_error(bad, &mut error).count(), 1);
    assert!(error.is_some());
}

const DISK_V1: &[u8] = include_bytes!("../../testdata/disk-generation-v1");
const SLED_V1: [(&str, &[u8]); 3] = [
    ("DESCRIPTION", include_bytes!("../../testdata/sled-generation-v1/DESCRIPTION")),
    ("sled/conf", include_bytes!("../../testdata/sled-generation-v1/sled/conf")),
    ("sled/db", include_bytes!("../../testdata/sled-generation-v1/sled/db")),
];
const GOLDEN_RECORDS: u64 = 60;

#[test]
fn a_disk_generation_matches_its_version_1_golden_file() {
    let disk = MemDisk::new();
    let path = Path::new("/checkpoints/generation-0000000000000001");
    disk.put(path, DISK_V1.to_vec());
    let generations = DiskGenerations::open_dir(Arc::new(disk.clone()), Path::new("/checkpoints")).unwrap();
    let golden = listed(&generations).remove(0);
    assert_eq!((golden.position, &golden.extra[..]), (POSITION, &b"members"[..]));
    assert_eq!(read(&generations, &golden).unwrap(), records(GOLDEN_RECORDS));
    generations.remove(&golden.name).unwrap();
    assert_eq!(build(&generations, POSITION, &records(GOLDEN_RECORDS)), golden);
    assert_eq!(disk.contents(path).unwrap(), DISK_V1);
}

#[test]
fn version_1_of_a_sled_generation_loads() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("generation-0000000000000001");
    fs::create_dir_all(dir.join("sled")).unwrap();
    for (name, bytes) in SLED_V1 {
        fs::write(dir.join(name), bytes).unwrap();
    }
    let generations = SledGenerations::open_dir(home.path(), drop).unwrap();
    let golden = listed(&generations).remove(0);
    assert_eq!((golden.position, &golden.extra[..]), (POSITION, &b"members"[..]));
    assert_eq!(read(&generations, &golden).unwrap(), records(GOLDEN_RECORDS));
    // The same records yield the same blocks, although sled's own files may differ.
    let again = build(&generations, POSITION, &records(GOLDEN_RECORDS));
    assert_eq!((again.checksum, again.blocks), (golden.checksum, golden.blocks));
}
