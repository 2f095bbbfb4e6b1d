//! Tests how a job's output is truncated, read, searched by time, and linked for log shippers.
//!
//! A stream is stored in segment files. Once it exceeds its limit, the writer keeps the head and the most recent
//! segments.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use client_runtime::node_api::prefer_wait;
use job_guard::logs::{self, LogWriter};
use package_files::peer;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use records::history::{output_scope, stored_output};
use records::record::RestartStrategy;

use crate::common::{Cluster, deploy, fake_main, spec};

/// One file of stdout.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Segment {
    /// The offset of the file's first byte in the stream.
    start: usize,
    bytes: Vec<u8>,
}

impl Segment {
    fn end(&self) -> usize {
        self.start + self.bytes.len()
    }
}

/// Reads the segments in order. The head is the file `stdout`, and each later segment is `stdout.<start>`.
fn segments(dir: &Path) -> Vec<Segment> {
    let files = fs::read_dir(dir).unwrap().flatten().filter_map(|file| {
        let suffix = file.file_name().to_str()?.strip_prefix("stdout")?.trim_start_matches('.').to_owned();
        Some(Segment { start: suffix.parse().unwrap_or(0), bytes: fs::read(file.path()).unwrap() })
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
        // The random shift makes small values more common, here and in the test below.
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
    // The directory for log shippers has the same files.
    assert_eq!(segments(&dir.join("shipped")), files);
    let kept: usize = files.iter().map(|file| file.bytes.len()).sum();
    assert!(kept <= limit, "{kept} bytes are kept");
    assert!(written > limit || kept == written, "output within the limit is dropped");
    let line_length_at = |at: usize| {
        let before = all[..at].iter().rev().take_while(|byte| **byte != b'\n').count();
        before + all[at..].iter().take_while(|byte| **byte != b'\n').count() + 1
    };
    for file in &files {
        assert_eq!(file.bytes[..], all[file.start..file.end()]);
        // Only a line that is longer than a quarter of the limit may be split between files.
        for cut in [file.start, file.end()].into_iter().filter(|cut| (1..written).contains(cut)) {
            assert!(all[cut - 1] == b'\n' || line_length_at(cut) > limit / 4, "a line is cut at {cut}");
        }
    }
    let head = &files[0];
    assert_eq!(head.start, 0);
    assert_eq!(files.last().map(Segment::end), Some(written));
    // The recent part is everything from the second file to the end of the stream.
    let recent = files.get(1).map_or(0, |second| written - second.start);
    assert_eq!(head.bytes.len() + recent, kept, "there is a second gap");
    // The head takes 1/16 of the limit, and dropping a segment frees 2/16, which leaves 13/16 for the recent part. The
    // head and the dropped segment can each exceed their share by one line, and by one byte of rounding.
    let longest_line =
        all.split(|byte| *byte == b'\n').map(|line| line.len() + 1).max().unwrap().min(limit / 4);
    let tolerance = 2 * longest_line + 2;
    assert!(kept == written || recent + tolerance >= limit * 13 / 16, "{recent} recent bytes are kept");
}

/// Reads up to `max_bytes` from offset `at`, and checks that the bytes match the offset that the read reports. Returns
/// the start and the end of the range that was read.
fn follow(dir: &Path, all: &[u8], at: usize, max_bytes: usize) -> (usize, usize) {
    let chunk = logs::read(dir, "stdout", at as i64, max_bytes).unwrap();
    let (start, end) = (chunk.offset as usize, chunk.offset as usize + chunk.bytes.len());
    assert!(start >= at && end <= chunk.end as usize, "a read from {at} has {start}..{end}");
    assert_eq!(chunk.bytes, all[start..end]);
    (start, end)
}

#[test]
fn campaign_output_is_bounded_recent_and_cut_between_lines() {
    let (quick_runs, full_runs) = (150, 600);
    let all_seeds = 0..testkit::campaign_size(quick_runs, full_runs);
    let seeds = testkit::seed().map_or(all_seeds, |seed| seed..seed + 1);
    for seed in seeds {
        println!("repeat with SEED={seed}");
        let (dir, mut rng) = (tempfile::tempdir().unwrap(), StdRng::seed_from_u64(seed));
        let limit = 4 + (rng.random_range(0..4000) >> rng.random_range(0..5));
        let all = random_lines(&mut rng, limit);
        // The writer hard-links each segment into this directory, for log shippers.
        fs::create_dir(dir.path().join("shipped")).unwrap();
        let mut log = LogWriter::open(dir.path(), "stdout", limit as u64);
        let (mut written, mut at) = (0, 0);
        while written < all.len() {
            let end = all.len().min(written + 1 + (rng.random_range(0..limit * 2) >> rng.random_range(0..8)));
            log.write(&all[written..end]);
            written = end;
            check_files(dir.path(), &all, written, limit);
            let (start, end) = follow(dir.path(), &all, at, rng.random_range(1..limit));
            // The read has skipped `at..start`, so no segment may overlap that range.
            let is_skipped = |segment: &Segment| at.max(segment.start) < start.min(segment.end());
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
            // Each line has 8 bytes.
            assert!(start == at || start % 8 == 0, "a gap ends inside a line, at {start}");
            at = end;
        }
    });
}

/// The result of a read.
#[derive(Debug, PartialEq)]
struct Read {
    offset: u64,
    text: String,
    stream_end: u64,
}

#[test]
fn output_of_an_earlier_release_is_readable_until_a_new_job_replaces_it() {
    let dir = tempfile::tempdir().unwrap();
    for (name, text) in [("stdout", "one\ntwo\n"), ("stdout.16", "ur\nf"), ("stdout.20", "ive\n")] {
        fs::write(dir.path().join(name), text).unwrap();
    }
    // The bytes 8..16 were dropped, and the stream ends at 24. That release cut its files in the middle of a line.
    let read_from = |offset| {
        let chunk = logs::read(dir.path(), "stdout", offset, 100).unwrap();
        Read { offset: chunk.offset, text: String::from_utf8(chunk.bytes).unwrap(), stream_end: chunk.end }
    };
    assert_eq!(read_from(0), Read { offset: 0, text: "one\ntwo\n".into(), stream_end: 24 });
    assert_eq!(read_from(8), Read { offset: 16, text: "ur\nfive\n".into(), stream_end: 24 });
    // A negative offset counts from the end.
    assert_eq!(read_from(-5), Read { offset: 19, text: "five\n".into(), stream_end: 24 });
    assert_eq!(read_from(99), Read { offset: 24, text: String::new(), stream_end: 24 });
    LogWriter::open(dir.path(), "stdout", 4000).write(b"new\n");
    assert_eq!(read_from(0), Read { offset: 0, text: "new\n".into(), stream_end: 4 });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_request_waits_for_an_attempt_and_its_first_output() {
    let cluster = Cluster::new().await;
    let node = cluster.node("a").await;
    let job = records::JobId::from_random(1);
    let request = peer::client().get(node.url(&format!("/jobs/{job}/attempts/1/stdout")));
    let response = tokio::spawn(request.headers(prefer_wait(Duration::from_secs(30))).send());
    tokio::time::sleep(Duration::from_millis(300)).await;
    let dir = node.first_attempt(&job);
    dir.create().unwrap();
    tokio::time::sleep(Duration::from_millis(300)).await;
    LogWriter::open(dir.path(), "stdout", 4000).write(b"first\n");
    assert_eq!(response.await.unwrap().unwrap().text().await.unwrap(), "first\n");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarting_job_keeps_five_attempts_for_readers_and_shippers() {
    let cluster = Cluster::new().await;
    let node = cluster.node("a").await;
    let program = deploy(&cluster, &node, "app").await;
    // The program signals that its job is created and then exits with 4, so the job restarts. It also prints its
    // arguments, whose 300 lines exceed the 4096 bytes of output that the store keeps.
    let mut failing =
        spec(&program, fake_main::SIGNALS_CREATED_AND_EXITS, &["4", &"a line of output\n".repeat(300)]);
    failing.configuration.insert("engine.process.created".into(), "signal".into());
    failing.restart = RestartStrategy::fixed_delay(6, 1);
    let job = cluster.admit(failing).await;
    let (_, _, record) = cluster.until_ended(&job).await;

    // Of the seven attempts, the last five keep their own directory and their directory for shippers.
    let shipper_dir =
        |attempt| node.work_dir.join(format!("logs/deployment=,job={job},process=main,attempt={attempt}"));
    let own_dir = |attempt| node.work_dir.join(format!("jobs/{job}/{attempt}"));
    let attempts_with =
        |dir: &dyn Fn(u32) -> PathBuf| Vec::from_iter((1..=7).filter(|attempt| dir(*attempt).exists()));
    assert_eq!(attempts_with(&own_dir), [3, 4, 5, 6, 7]);
    assert_eq!(attempts_with(&shipper_dir), [3, 4, 5, 6, 7]);
    assert_eq!(fs::read_dir(shipper_dir(7)).unwrap().count(), 1, "shippers must see only the output");

    let last = record.attempts.last().unwrap();
    let stored = stored_output(&cluster.view(output_scope(&job, last)).await, &job, last).unwrap().unwrap();
    assert!(stored.stdout.bytes().starts_with(b"a line of output\n"), "the stored tail starts inside a line");

    // A search by time needs the index `times.stdout`, which earlier releases did not write.
    let since = format!("/jobs/{job}/attempts/7/stdout?since=0");
    assert_eq!(node.get_status(&since).await, 200);
    fs::remove_file(own_dir(7).join("times.stdout")).unwrap();
    let (status, text) = node.get(&since).await;
    assert!(status == 501 && text.contains("an earlier release started the attempt"), "{status} {text}");
    node.stop().await;

    // Delete only the attempt's own directory, as an earlier release does. That orphans its directory for shippers.
    fs::remove_dir_all(own_dir(3)).unwrap();
    let restarted = cluster.node("a").await;
    // The node's first cleanup of output runs 30 s after its start.
    testkit::eventually_async(
        Duration::from_secs(90),
        "the orphaned shipper directory is deleted",
        || async {
            if attempts_with(&shipper_dir) == [4, 5, 6, 7] {
                Ok(())
            } else {
                Err(format!("{:?}", attempts_with(&shipper_dir)))
            }
        },
    )
    .await;
    restarted.stop().await;
}
