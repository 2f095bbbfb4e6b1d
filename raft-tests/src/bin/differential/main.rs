//! Sends the same random calls to etcd and to Metastore, and compares the responses (differential testing).
//!
//! `differential ETCD METASTORE SEED OPERATIONS`: ETCD and METASTORE are the HOST:PORT of empty one-member clusters.
//! Calls are sequential, so both stores see the same history. [`intended`] lists the intended differences. Any other
//! difference is printed with its request, and makes the exit code 1.

mod double_writes;
mod generate;
mod intended;
mod server;
mod watching;

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::{Context as _, Result, bail};

use generate::Generator;
use server::{Call, CallResult, Reply, Server};

const MAX_PRINTED_DIFFERENCES: usize = 10;
const MAX_PRINTED_CHARS: usize = 1500;

#[tokio::main]
async fn main() -> Result<ExitCode> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [etcd_address, our_address, seed, operations] = args.as_slice() else {
        bail!("usage: differential ETCD METASTORE SEED OPERATIONS");
    };
    let (seed, operations) = (seed.parse().context("SEED")?, operations.parse().context("OPERATIONS")?);
    let mut etcd = Server::connect(etcd_address).await?;
    let mut metastore = Server::connect(our_address).await?;
    let mut generator = Generator::new(seed);
    let (mut unexplained, mut explained, mut rejected) = (0, BTreeMap::<_, usize>::new(), 0);
    for number in 0..operations {
        let call = generator.next_call();
        let (etcd_result, our_result) = tokio::join!(etcd.call(&call), metastore.call(&call));
        rejected += usize::from(etcd_result.is_err());
        generator.observe(&etcd_result);
        // `explain` returns an empty list for equal responses.
        match intended::explain(&call, &etcd_result, &our_result) {
            Some(reasons) => reasons.iter().for_each(|reason| *explained.entry(*reason).or_default() += 1),
            None => {
                unexplained += 1;
                if unexplained <= MAX_PRINTED_DIFFERENCES {
                    print_difference(number, &call, &etcd_result, &our_result);
                }
                if revision(&etcd_result) != revision(&our_result) {
                    println!("the two histories differ from here on: stopped after {} calls", number + 1);
                    break;
                }
            }
        }
    }
    println!(
        "seed {seed}: {operations} calls, {rejected} of them rejected by etcd, {unexplained} unexplained differences"
    );
    for (reason, count) in explained {
        println!("  intended, {count} times: {reason}");
    }
    Ok(if unexplained == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn revision(response: &CallResult) -> Option<i64> {
    response.as_ref().ok().and_then(Reply::revision)
}

fn print_difference(number: usize, call: &Call, etcd_result: &CallResult, our_result: &CallResult) {
    let (mut etcd_result, mut our_result) = (etcd_result.clone(), our_result.clone());
    if let (Ok(Reply::Events(etcd)), Ok(Reply::Events(ours))) = (&mut etcd_result, &mut our_result) {
        // Print only the watches whose events differ.
        let etcd_original = etcd.clone();
        etcd.retain(|id, seen| ours.get(id) != Some(seen));
        ours.retain(|id, seen| etcd_original.get(id) != Some(seen));
    }
    println!("call {number}: {}", truncated(call));
    println!("  etcd:      {}", truncated(&etcd_result));
    println!("  metastore: {}", truncated(&our_result));
}

fn truncated(value: &impl std::fmt::Debug) -> String {
    let text = format!("{value:?}");
    let prefix = text.chars().take(MAX_PRINTED_CHARS).collect::<String>();
    if prefix.len() < text.len() { format!("{prefix}... ({} bytes)", text.len()) } else { prefix }
}
