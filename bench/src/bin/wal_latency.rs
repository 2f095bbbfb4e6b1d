//! Measures the latency of a synced WAL append of 256-byte entries. It varies the batch size, and how much space the WAL
//! zero-fills ahead of its writes. Run with `cargo run --release -p bench --bin wal_latency -- DIRECTORY`.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_storage::{LogEntry, Position, RealDisk, Wal, WalOptions};

const PAYLOAD_BYTES: usize = 256;
const DURATION: Duration = Duration::from_secs(2);

fn main() {
    let parent = PathBuf::from(std::env::args().nth(1).expect("a directory on the disk to measure"));
    for batch in [1, 64] {
        for prewrite_kib in [0, 64, 256, 1024] {
            let dir = parent.join(format!("wal-latency-{}", std::process::id()));
            let mut latencies = measure(&dir, batch, prewrite_kib << 10);
            std::fs::remove_dir_all(&dir).expect("the scratch log can be removed");
            latencies.sort_unstable();
            let quantile_us =
                |permille: usize| latencies[(latencies.len() - 1) * permille / 1000].as_micros();
            let ([p50, p99, p999], syncs) = ([500, 990, 999].map(quantile_us), latencies.len());
            println!(
                "batch {batch:3}, {prewrite_kib:5} KiB ahead: {syncs:6} syncs, p50 {p50} us, p99 {p99} us, p99.9 {p999} us"
            );
        }
    }
}

fn measure(dir: &std::path::Path, batch: u64, prewrite_bytes: u64) -> Vec<Duration> {
    let options = WalOptions { prewrite_bytes, ..WalOptions::default() };
    let (wal, _) = Wal::open(Arc::new(RealDisk), dir, options).expect("a log opens here");
    let payload = Bytes::from(vec![7; PAYLOAD_BYTES]);
    let (start, mut index, mut latencies) = (Instant::now(), 0, Vec::new());
    while start.elapsed() < DURATION {
        let append_start = Instant::now();
        let entries = (index..index + batch)
            .map(|index| LogEntry { position: Position { term: 1, index }, payload: payload.clone() });
        wal.append(entries).expect("the log takes entries");
        wal.sync().expect("the disk syncs");
        latencies.push(append_start.elapsed());
        index += batch;
    }
    latencies
}
