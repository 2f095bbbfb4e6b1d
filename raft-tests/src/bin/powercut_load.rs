//! Writes to a replica while `raft-tests/powercut.sh` cuts its power, and then checks that no acknowledged write is lost.
//!
//! `powercut_load write|verify -- REPLICA COMMAND...` runs the replica's command in this program's process group,
//! and connects to `$POWERCUT_ENDPOINTS`. Each key (a *slot*) holds an increasing counter. `write` puts values of 1 B
//! to 1 MB until it is killed, and appends each acknowledged slot and counter to `$POWERCUT_ACK`. `verify` requires
//! that every slot has an intact value, whose counter is at least the last acknowledged one.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Write};
use std::process::{Child, Command};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use kv_client::{EtcdKv, EtcdOptions, Kv};
use kv_types::{PutRequest, RangeRequest};
use rand::RngExt;

/// Concurrent writers. Each has its own slots and one write in flight.
const CLIENTS: usize = 8;
/// A fixed number of keys limits the size of the state.
const SLOTS_PER_CLIENT: usize = 16;
const MAX_VALUE_BYTES: f64 = 1_000_000.0;
/// Timeout for the replica to serve reads after a power cut.
const START_TIMEOUT: Duration = Duration::from_secs(30);

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let (mode, command) = match args.split_first() {
        Some((mode, [dashes, command @ ..])) if dashes == "--" && !command.is_empty() => {
            (mode.as_str(), command)
        }
        _ => bail!("usage: powercut_load write|verify -- REPLICA COMMAND..."),
    };
    let ack_path =
        std::env::var("POWERCUT_ACK").context("POWERCUT_ACK names the file of acknowledgements")?;
    let endpoints = std::env::var("POWERCUT_ENDPOINTS").context("POWERCUT_ENDPOINTS names the replicas")?;
    let acknowledged = read_acknowledged(&ack_path)?;
    let mut replica =
        Command::new(&command[0]).args(&command[1..]).spawn().context("starting the replica")?;
    let endpoints: Vec<String> = endpoints.split(',').map(str::to_owned).collect();
    let kv = Arc::new(EtcdKv::connect(&endpoints, EtcdOptions::default())?);
    wait_until_serving(&kv, &mut replica).await?;
    match mode {
        "write" => write_forever(kv, &ack_path, acknowledged).await,
        "verify" => {
            let result = verify(&kv, &acknowledged).await;
            replica.kill().context("stopping the replica")?;
            replica.wait()?;
            result
        }
        other => bail!("unknown mode {other}"),
    }
}

fn read_acknowledged(path: &str) -> Result<BTreeMap<String, u64>> {
    let mut last = BTreeMap::new();
    let text = match std::fs::read_to_string(path) {
        // The first acknowledgement creates the file.
        Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
        read => read.with_context(|| format!("reading {path}"))?,
    };
    for line in text.lines() {
        let (slot, counter) = line.split_once(' ').with_context(|| format!("line {line:?} in {path}"))?;
        let counter: u64 = counter.parse()?;
        let highest = last.entry(slot.to_owned()).or_insert(counter);
        *highest = counter.max(*highest);
    }
    Ok(last)
}

async fn wait_until_serving(kv: &EtcdKv, replica: &mut Child) -> Result<()> {
    let deadline = std::time::Instant::now() + START_TIMEOUT;
    loop {
        if let Some(status) = replica.try_wait()? {
            bail!("the replica exited at startup: {status}");
        }
        match kv.range(RangeRequest::get("pc/probe")).await {
            Ok(_) => return Ok(()),
            Err(error) => {
                ensure!(std::time::Instant::now() < deadline, "not serving within {START_TIMEOUT:?}: {error}")
            }
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn write_forever(kv: Arc<EtcdKv>, ack_path: &str, acknowledged: BTreeMap<String, u64>) -> Result<()> {
    let file = std::fs::OpenOptions::new().create(true).append(true).open(ack_path)?;
    let file = Arc::new(Mutex::new(file));
    // Start above every counter that was written before an earlier power cut, even without an acknowledgement.
    let first_counter = acknowledged.values().max().copied().unwrap_or(0) + 1_000_000;
    let mut clients = tokio::task::JoinSet::new();
    for client in 0..CLIENTS {
        let (kv, file) = (kv.clone(), file.clone());
        clients.spawn(async move {
            for counter in first_counter.. {
                // Each slot is written half as often as the one before, so that some values outlive many checkpoints.
                let slot = format!("pc/{client}-{}", counter.trailing_zeros() as usize % SLOTS_PER_CLIENT);
                let size = MAX_VALUE_BYTES.powf(rand::rng().random_range(0.0..=1.0)) as usize; // Log-uniform.
                let put = PutRequest {
                    key: slot.clone().into(),
                    value: expected_value(&slot, counter, size),
                    ..PutRequest::default()
                };
                kv.put(put).await?;
                // Write the line with one system call, so that a kill cannot leave half of it.
                let line = format!("{slot} {counter}\n");
                file.lock().expect("no writer panics").write_all(line.as_bytes())?;
            }
            anyhow::Ok(())
        });
    }
    while let Some(result) = clients.join_next().await {
        result??;
    }
    Ok(())
}

/// Returns `counter size `, followed by `size` pseudo-random bytes that are derived from the slot and the counter.
fn expected_value(slot: &str, counter: u64, size: usize) -> Bytes {
    let mut value = format!("{counter} {size} ").into_bytes();
    // The slot's FNV-1a hash seeds a linear congruential generator.
    let mut state = counter
        ^ slot.bytes().fold(0xcbf2_9ce4_8422_2325, |h, b| (h ^ u64::from(b)).wrapping_mul(0x100_0000_01b3));
    let end = value.len() + size;
    while value.len() < end {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        value.extend_from_slice(&state.to_le_bytes());
    }
    value.truncate(end);
    value.into()
}

async fn verify(kv: &EtcdKv, acknowledged: &BTreeMap<String, u64>) -> Result<()> {
    for (slot, counter) in acknowledged {
        let found = kv.range(RangeRequest::get(slot.clone())).await?;
        let stored_kv =
            found.value.kvs.first().with_context(|| format!("{slot} is gone, acknowledged at {counter}"))?;
        let header = String::from_utf8_lossy(&stored_kv.value[..stored_kv.value.len().min(40)]).into_owned();
        let mut fields = header.split(' ');
        let stored: u64 = fields.next().unwrap_or_default().parse().context("the counter in the value")?;
        let size: usize = fields.next().unwrap_or_default().parse().context("the size in the value")?;
        ensure!(stored >= *counter, "{slot} has counter {stored}, but {counter} was acknowledged");
        ensure!(
            stored_kv.value == expected_value(slot, stored, size),
            "{slot} at {stored} differs from the value that was written"
        );
    }
    println!("{} slots are at or above what was acknowledged", acknowledged.len());
    Ok(())
}
