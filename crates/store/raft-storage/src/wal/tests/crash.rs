//! Tests the log under power cuts and failed syncs. A random workload runs on a disk that loses power at its n-th
//! operation, for every n. Any subset of the unsynced data may survive. The log must then open and contain every
//! acknowledged record, followed by a prefix (possibly empty) of the records in flight. A failure prints its seeds.

use super::damage::files;
use super::reuse::is_reused;
use super::*;
use crate::disk::{MemDiskFaults, RealDisk};

/// A seeded linear congruential generator.
struct Random(u64);

impl Random {
    fn below(&mut self, n: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % n
    }
}

/// Generates batches of records that are valid in sequence, starting from the state `model`.
fn workload(random: &mut Random, mut model: Model, batches: usize) -> Vec<Vec<Record>> {
    let mut work = Vec::new();
    for _ in 0..batches {
        let mut batch = Vec::new();
        for _ in 0..1 + random.below(4) {
            let record = record(random, &model);
            model.apply(&record);
            batch.push(record);
        }
        work.push(batch);
    }
    work
}

fn record(random: &mut Random, model: &Model) -> Record {
    let next = model.next_index();
    let position = |index| Position { term: 1, index };
    match random.below(20) {
        0 | 1 => Record::Vote(Vote { term: random.below(9), node_id: 3, committed: random.below(2) == 0 }),
        2 => Record::Committed(Some(position(next - 1))),
        3 => Record::TruncateAfter(Some(next.saturating_sub(1 + random.below(4)))),
        4 | 5 => {
            let first = model.entries.keys().next().copied().unwrap_or(next);
            Record::Purge(position(first + random.below(8)))
        }
        kind => {
            let len = if kind < 9 { random.below(2500) } else { random.below(120) };
            // Some payloads are all zeros, which recovery must not mistake for a lost sector.
            let byte = if random.below(4) == 0 { 0 } else { random.below(256) as u8 };
            Record::Entry { position: position(next), payload: vec![byte; len as usize].into() }
        }
    }
}

/// Runs the workload until it ends or the disk fails. Returns the states that are valid after a crash, and whether the
/// workload completed.
fn run(wal: &Wal, work: &[Vec<Record>], mut model: Model) -> (Vec<Model>, bool) {
    wal.reuse_segments();
    for batch in work {
        let mut possible = vec![model.clone()];
        for record in batch {
            queue(wal, record).unwrap();
            model.apply(record);
            possible.push(model.clone());
        }
        assert_eq!(Model::of(wal), model, "records are readable before the sync");
        if wal.sync().is_err() {
            return (possible, false);
        }
        // After some batches, zero-fill the segment as an idle log would.
        if batch.len() % 2 == 0 && wal.prewrite().is_err() {
            return (vec![model], false);
        }
    }
    (vec![model], true)
}

fn cut_at(operation: u64) -> MemDiskFaults {
    MemDiskFaults { power_off_at: Some(operation), ..MemDiskFaults::default() }
}

/// Checks recovery from `crashed`, also with a second power cut at each of the first steps of that recovery.
fn check_recovery(crashed: &MemDisk, possible: &[Model], seeds: &str, crash_seed: u64) -> Model {
    for step in 0..8 {
        let again = crashed.crash(0);
        again.set_faults(cut_at(step));
        if open(&again, small_options(2048)).is_ok() {
            break;
        }
        check_open(&again.crash(crash_seed ^ step), possible, &format!("{seeds}, again at {step}"));
    }
    check_open(crashed, possible, seeds)
}

/// Opens the log, asserts that its content is one of `possible`, and returns that content.
fn check_open(disk: &MemDisk, possible: &[Model], seeds: &str) -> Model {
    let (wal, _) = open(disk, small_options(2048)).unwrap_or_else(|e| panic!("{seeds}: {e}"));
    let found = Model::of(&wal);
    assert!(possible.contains(&found), "{seeds}: found {found:#?}\n none of {possible:#?}");
    found
}

/// Cuts the power at every operation of one workload. Returns true if the log recycled a segment file.
fn crash_everywhere(seed: u64) -> bool {
    let work = workload(&mut Random(seed), Model::default(), 25);
    let mut operation = 0;
    loop {
        let disk = MemDisk::with_faults(cut_at(operation));
        let opened = open(&disk, small_options(2048));
        let (possible, done) = match &opened {
            Ok((wal, _)) => run(wal, &work, Model::default()),
            Err(_) => (vec![Model::default()], false),
        };
        for crash_seed in 0..6 {
            let seeds = format!("workload {seed}, power off at {operation}, crash {crash_seed}");
            let crashed = disk.crash(crash_seed);
            let found = check_recovery(&crashed, &possible, &seeds, crash_seed);
            // Continue on the recovered log. Its new records must survive another power cut.
            let more = workload(&mut Random(seed ^ operation), found.clone(), 3);
            let (wal, _) = open(&crashed, small_options(2048)).unwrap();
            let (after, finished) = run(&wal, &more, found);
            assert!(finished);
            check_open(&crashed.crash(crash_seed + 1), &after, &format!("{seeds}, then more"));
        }
        if done {
            return files(&disk).iter().any(|(_, bytes)| is_reused(bytes));
        }
        operation += 1;
    }
}

#[test]
fn a_power_cut_at_any_operation_loses_no_acknowledged_record() {
    let reused = (0..6).filter(|seed| crash_everywhere(*seed)).count();
    assert!(reused >= 3, "only {reused} of the logs recycled a file");
}

/// After a failed sync, the process restarts and reads unsynced records from the page cache. Those records, and the
/// ones that it acknowledges later, must survive a power cut.
#[test]
fn records_recovered_after_a_failed_sync_are_made_durable() {
    for seed in 200..210 {
        let work = workload(&mut Random(seed), Model::default(), 12);
        for at in 3.. {
            let faults =
                MemDiskFaults { fail_sync_at: Some(at), fail_syncs_after: true, ..MemDiskFaults::default() };
            let disk = MemDisk::with_faults(faults);
            let Ok((wal, _)) = open(&disk, small_options(2048)) else { continue };
            let (_, done) = run(&wal, &work, Model::default());
            drop(wal);
            if done {
                break;
            }
            disk.set_faults(MemDiskFaults::default());
            let (wal, _) = open(&disk, small_options(2048)).unwrap();
            let found = Model::of(&wal);
            let more = workload(&mut Random(seed ^ at), found.clone(), 2);
            for crash_seed in 0..4 {
                let seeds = format!("{seed}, sync {at}, crash {crash_seed}");
                check_open(&disk.crash(crash_seed), std::slice::from_ref(&found), &seeds);
            }
            let (after, finished) = run(&wal, &more, found);
            assert!(finished);
            for crash_seed in 0..4 {
                let seeds = format!("{seed}, sync {at}, more, crash {crash_seed}");
                check_open(&disk.crash(crash_seed), &after, &seeds);
            }
        }
    }
}

#[test]
fn a_sync_that_failed_acknowledges_nothing() {
    for seed in 100..110 {
        let work = workload(&mut Random(seed), Model::default(), 25);
        for at in 0.. {
            let faults = MemDiskFaults { fail_sync_at: Some(at), ..MemDiskFaults::default() };
            let disk = MemDisk::with_faults(faults);
            let Ok((wal, _)) = open(&disk, small_options(2048)) else { continue };
            let (possible, done) = run(&wal, &work, Model::default());
            for crash_seed in 0..4 {
                check_open(
                    &disk.crash(crash_seed),
                    &possible,
                    &format!("{seed}, sync {at}, crash {crash_seed}"),
                );
            }
            if done {
                break;
            }
        }
    }
}

/// Runs the same workloads on real files, with direct I/O where the file system supports it.
#[test]
fn recycled_segments_keep_their_records_on_a_real_disk() {
    let mut reused = 0;
    for seed in 0..6 {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path().join("wal");
        let mut model = Model::default();
        for start in 0..4 {
            let (wal, _) = Wal::open(Arc::new(RealDisk), &dir, small_options(2048)).unwrap();
            assert_eq!(Model::of(&wal), model, "workload {seed}, start {start}");
            let work = workload(&mut Random(seed * 4 + start), model.clone(), 25);
            let (mut possible, done) = run(&wal, &work, model);
            assert!(done);
            model = possible.pop().unwrap();
        }
        let files = std::fs::read_dir(&dir).unwrap().map(|file| std::fs::read(file.unwrap().path()).unwrap());
        reused += files.filter(|bytes| is_reused(bytes)).count();
    }
    assert!(reused > 0, "none of the logs recycled a file");
}
