//! Tests how a job's output is truncated, read, searched by time, and linked for log shippers.
//!
//! A stream is stored in segment files. Once it exceeds its limit, the writer keeps the head and the most recent
//! segments.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use jobmaster::guard::logs::{self, LogWriter};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use records::history::{output_scope, stored_output};
use records::record::RestartStrategy;

use crate::common::{Cluster, deploy, spec};

/// Returns the offset and the content of each file of stdout, in order.
fn segments(dir: &Path) -> Vec<(usize, Vec<u8>)> {
    let files = fs::read_dir(dir).unwrap().flatten().filter_map(|file| {
        let suffix = file.file_name().to_str()?.strip_prefix("stdout")?.trim_start_matches('.').to_owned();
        Some((suffix.parse().unwrap_or(0), fs::read(file.path()).unwrap()))
    });
    let mut files = Vec::from_iter(files);
    files.sort();
    files
}

/// Returns lines of random letters. For some seeds, a few are longer than the limit.
fn random_lines(rng: &mut StdRng, limit: usize) -> Vec<u8> {
    let longest = [limit / 20, limit / 4, limit * 2][rng.random_range(0..3)].max(1);
    let (mut all, size) = (Vec::new(), rng.random_range(0..limit * 4));
    while all.len() < size {
        let length = rng.random_range(1..=longest) >> rng.random_range(0..6);
        all.extend((1..length).map(|_| rng.random_range(b'a'..=b'z')));
        all.push(b'\n');
    }
    all
}

/// Checks the segment files after the first `written` bytes of `all` were written: they respect the limit, are cut
/// between lines, and have at most one gap.
fn check_files(dir: &Path, all: &[u8], written: usize, limit: usize) {
    let files = segments(dir);
    assert_eq!(segments(&dir.join("shipped")), files);
    let kept: usize = files.iter().map(|(_, bytes)| bytes.len()).sum();
    assert!(kept <= limit, "{kept} bytes are kept");
    assert!(written > limit || kept == written, "output within the limit is dropped");
    let line_length_at = |at: usize| {
        let before = all[..at].iter().rev().take_while(|byte| **byte != b'\n').count();
        before + all[at..].iter().take_while(|byte| **byte != b'\n').count() + 1
    };
    for (start, bytes) in &files {
        assert_eq!(bytes[..], all[*start..start + bytes.len()]);
        for cut in [*start, start + bytes.len()].into_iter().filter(|cut| (1..written).contains(cut)) {
            assert!(all[cut - 1] == b'\n' || line_length_at(cut) > limit / 4, "a line is cut at {cut}");
        }
    }
    assert_eq!((files[0].0, files.last().map(|(start, bytes)| start + bytes.len())), (0, Some(written)));
    let recent = files.get(1).map_or(0, |(start, _)| written - start);
    assert_eq!(files[0].1.len() + recent, kept, "there is a second gap");
    // The head and the segment that was dropped last each have at most one line more than their sizes.
    let longest = all.split(|byte| *byte == b'\n').map(|line| line.len() + 1).max().unwrap().min(limit / 4);
    assert!(kept == written || recent + 2 * longest + 2 >= limit * 13 / 16, "{recent} recent bytes are kept");
}

/// Reads from offset `at`, and checks that the bytes match the offset that the read reports. Returns the range that was
/// read.
fn follow(dir: &Path, all: &[u8], at: usize, limit: usize) -> (usize, usize) {
    let chunk = logs::read(dir, "stdout", at as i64, limit).unwrap();
    let (start, end) = (chunk.offset as usize, chunk.offset as usize + chunk.bytes.len());
    assert!(start >= at && end <= chunk.end as usize, "a read from {at} has {start}..{end}");
    assert_eq!(chunk.bytes, all[start..end]);
    (start, end)
}

#[test]
fn campaign_output_is_bounded_recent_and_cut_between_lines() {
    let seeds = testkit::seed().map_or(0..testkit::campaign_size(150, 600), |seed| seed..seed + 1);
    for seed in seeds {
        println!("repeat with SEED={seed}");
        let (dir, mut rng) = (tempfile::tempdir().unwrap(), StdRng::seed_from_u64(seed));
        let limit = 4 + (rng.random_range(0..4000) >> rng.random_range(0..5));
        let all = random_lines(&mut rng, limit);
        fs::create_dir(dir.path().join("shipped")).unwrap();
        let mut log = LogWriter::open(dir.path(), "stdout", limit as u64);
        let (mut written, mut at) = (0, 0);
        while written < all.len() {
            let end = all.len().min(written + 1 + (rng.random_range(0..limit * 2) >> rng.random_range(0..8)));
            log.write(&all[written..end]);
            written = end;
            check_files(dir.path(), &all, written, limit);
            let (start, end) = follow(dir.path(), &all, at, rng.random_range(1..limit));
            let is_skipped =
                |(first, bytes): &(usize, Vec<u8>)| at.max(*first) < start.min(first + bytes.len());
            assert!(!segments(dir.path()).iter().any(is_skipped), "a read skips retained output after {at}");
            assert!(end > start, "a read from {at} is empty");
            at = end;
        }
    }
}

#[test]
fn a_reader_is_not_disturbed_by_a_writer_that_deletes_segments() {
    let dir = tempfile::tempdir().unwrap();
    let all = Vec::from_iter((0..100_000).flat_map(|line| format!("{line:07}\n").into_bytes()));
    let mut log = LogWriter::open(dir.path(), "stdout", 2048);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| all.chunks(999).for_each(|chunk| log.write(chunk)));
        let mut at = 0;
        while !writer.is_finished() {
            let (start, end) = follow(dir.path(), &all, at, 1000);
            assert!(start == at || start % 8 == 0, "a gap ends inside a line, at {start}");
            at = end;
        }
    });
}

#[test]
fn output_of_an_earlier_release_is_readable_until_a_new_job_replaces_it() {
    let dir = tempfile::tempdir().unwrap();
    for (name, text) in [("stdout", "one\ntwo\n"), ("stdout.16", "ur\nf"), ("stdout.20", "ive\n")] {
        fs::write(dir.path().join(name), text).unwrap();
    }
    let read = |offset| {
        let chunk = logs::read(dir.path(), "stdout", offset, 100).unwrap();
        (chunk.offset, String::from_utf8(chunk.bytes).unwrap(), chunk.end)
    };
    assert_eq!(read(0), (0, "one\ntwo\n".into(), 24));
    assert_eq!(read(8), (16, "ur\nfive\n".into(), 24));
    assert_eq!(read(-5), (19, "five\n".into(), 24));
    assert_eq!(read(99), (24, String::new(), 24));
    LogWriter::open(dir.path(), "stdout", 4000).write(b"new\n");
    assert_eq!(read(0), (0, "new\n".into(), 4));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarting_job_keeps_five_attempts_for_readers_and_shippers() {
    let cluster = Cluster::new().await;
    let node = cluster.node("a").await;
    let program = deploy(&cluster, &node, "app", "").await;
    // The program prints its arguments.
    let mut failing = spec(&program, "signal", &["4", &"a line of output\n".repeat(300)]);
    failing.configuration.insert("engine.process.created".into(), "signal".into());
    failing.restart = RestartStrategy::FixedDelay { attempts: 6, delay_ms: 1 };
    let job = cluster.admit(failing).await;
    let (_, _, record) = cluster.until_ended(&job).await;

    // Of the seven attempts, the last five keep their own directory and their directory for shippers.
    let shipped =
        |attempt| node.work_dir.join(format!("logs/deployment=,job={job},process=main,attempt={attempt}"));
    let own = |attempt| node.work_dir.join(format!("jobs/{job}/{attempt}"));
    let kept =
        |dir: &dyn Fn(u32) -> PathBuf| Vec::from_iter((1..=7).filter(|attempt| dir(*attempt).exists()));
    assert_eq!([kept(&own), kept(&shipped)], [[3, 4, 5, 6, 7]; 2]);
    assert_eq!(fs::read_dir(shipped(7)).unwrap().count(), 1, "shippers must see only the output");

    let last = record.attempts.last().unwrap();
    let stored = stored_output(&cluster.view(output_scope(&job, last)).await, &job, last).unwrap().unwrap();
    assert!(stored.stdout.bytes().starts_with(b"a line of output\n"), "the stored tail starts inside a line");

    // A search by time needs the index `times.stdout`, which earlier releases did not write.
    let since = format!("/jobs/{job}/attempts/7/stdout?since=0");
    assert_eq!(node.get(&since).await.0, 200);
    fs::remove_file(own(7).join("times.stdout")).unwrap();
    let (status, text) = node.get(&since).await;
    assert!(status == 501 && text.contains("an earlier release started the attempt"), "{status} {text}");
    node.stop().await;

    // An earlier release deletes only the attempt's own directory.
    fs::remove_dir_all(own(3)).unwrap();
    let restarted = cluster.node("a").await;
    // The node's first cleanup of output runs 30 s after its start.
    testkit::eventually_async(
        Duration::from_secs(90),
        "the orphaned shipper directory is deleted",
        || async {
            if kept(&shipped) == [4, 5, 6, 7] { Ok(()) } else { Err(format!("{:?}", kept(&shipped))) }
        },
    )
    .await;
    restarted.stop().await;
}
