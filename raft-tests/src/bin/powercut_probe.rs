//! Tests that the WAL and the snapshots (*generations*, stored in sled) survive a power cut, without Raft. The caller cuts
//! the power to DATA_DIR while `write` runs. `write` appends entries and builds snapshots forever, and lists each in
//! ACKNOWLEDGED_FILE once it is durable. Afterwards, `verify` checks that the listed writes survived.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;

use meta_store::{Generations, LogEntry, Position, RealDisk, SledGenerations, Wal, WalOptions};

type TestResult = Result<(), Box<dyn std::error::Error>>;

const SYNCS_PER_GENERATION: u64 = 8;

fn main() -> TestResult {
    let arguments: Vec<String> = std::env::args().collect();
    let [_, mode, data_dir, ack_path] = &arguments[..] else {
        return Err("powercut_probe write|verify DATA_DIR ACKNOWLEDGED_FILE".into());
    };
    let (data_dir, ack_path) = (Path::new(data_dir), Path::new(ack_path));
    if mode == "write" { write(data_dir, ack_path) } else { verify(data_dir, ack_path) }
}

fn open(data_dir: &Path) -> Result<(Wal, SledGenerations), Box<dyn std::error::Error>> {
    let options = WalOptions { segment_bytes: 1 << 20, ..WalOptions::default() };
    let (wal, recovered) = Wal::open(Arc::new(RealDisk), &data_dir.join("wal"), options)?;
    if let Some((file, offset, bytes)) = recovered.torn_tail {
        println!("cut a torn tail of {bytes} bytes at {offset} of {}", file.display());
    }
    Ok((wal, SledGenerations::open_dir(&data_dir.join("checkpoints"))?))
}

/// Derives an entry's payload from its index. Most have 1 to 3,000 bytes, and one in 32 has 100 KB.
fn payload(index: u64) -> Vec<u8> {
    let hash = index.wrapping_mul(0x9E37_79B9_7F4A_7C15); // Fibonacci hashing.
    let len = if hash >> 59 == 0 { 100_000 } else { 1 + (hash >> 50) % 3000 };
    (0..len).map(|offset| (hash >> (offset % 8 * 8)) as u8).collect()
}

fn write(data_dir: &Path, ack_path: &Path) -> TestResult {
    let (wal, generations) = open(data_dir)?;
    let mut ack = OpenOptions::new().append(true).create(true).open(ack_path)?;
    let mut index = wal.last().map_or(1, |last| last.index + 1);
    for syncs in 1.. {
        let end_index = index + 1 + index % 40; // Batches of 1 to 40 entries.
        wal.append((index..end_index).map(entry))?;
        index = end_index;
        wal.sync()?;
        writeln!(ack, "entry {}", index - 1)?;
        if syncs % SYNCS_PER_GENERATION == 0 {
            let position = Position { term: 1, index: index - 1 };
            let records = (0..500).map(|i| Ok((format!("{i:08}").into_bytes(), payload(index + i))));
            let built = generations.build(position, &[], &mut records.into_iter())?;
            generations.prune(2)?; // Keep the two newest.
            wal.purge(position)?;
            writeln!(ack, "generation {}", built.number)?;
        }
    }
    Ok(())
}

fn entry(index: u64) -> LogEntry {
    LogEntry { position: Position { term: 1, index }, payload: payload(index).into() }
}

fn verify(data_dir: &Path, ack_path: &Path) -> TestResult {
    let (wal, generations) = open(data_dir)?;
    let text = std::fs::read_to_string(ack_path)?;
    let highest_acked = |prefix: &str| {
        text.lines().filter_map(|line| line.strip_prefix(prefix)?.trim().parse().ok()).max().unwrap_or(0u64)
    };
    let last = wal.last().map_or(0, |last| last.index);
    if last < highest_acked("entry ") {
        return Err(
            format!("entry {} was acknowledged, the log ends at {last}", highest_acked("entry ")).into()
        );
    }
    for index in wal.first_index().unwrap_or(last + 1)..=last {
        if wal.read(index..index + 1)? != [entry(index)] {
            return Err(format!("entry {index} differs from what was written").into());
        }
    }
    let mut newest = 0;
    for found in generations.list()? {
        let generation = found.map_err(|bad| io::Error::other(format!("{}: {}", bad.name, bad.error)))?;
        generations.verify(&generation)?;
        newest = newest.max(generation.number);
    }
    if newest < highest_acked("generation ") {
        return Err(format!("generation {} is lost; newest: {newest}", highest_acked("generation ")).into());
    }
    println!("entries {:?}..={last}, newest generation {newest}", wal.first_index());
    Ok(())
}
