//! Defines the load generator's command line.

use clap::{Parser, ValueEnum};

use crate::background::BackgroundOp;

/// Generates load on any server with etcd's v3 API. Prints throughput, latency and the servers' resource usage as JSON.
#[derive(Debug, Clone, Parser)]
#[command(name = "load")]
pub(crate) struct Options {
    /// The workload that each client runs.
    #[arg(value_enum, value_name = "WORK")]
    pub workload: Workload,
    /// Comma-separated HOST:PORT of each member.
    #[arg(long, value_delimiter = ',', required = true)]
    pub endpoints: Vec<String>,
    /// Use mutual TLS, with ca.crt, client.crt and client.key from this directory.
    #[arg(long, value_name = "DIR")]
    pub tls: Option<std::path::PathBuf>,
    /// Comma-separated process ids of the servers, whose CPU and memory usage is measured.
    #[arg(long, value_delimiter = ',')]
    pub pids: Vec<u32>,
    /// The number of clients, each with one request in flight. For a watch workload, the number of streams.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub clients: u32,
    /// The number of connections that the clients share, spread over the endpoints.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub connections: u32,
    /// The duration of the measurement.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=3600))]
    pub seconds: u32,
    /// Total operations per second; unlimited by default. A request that waits for its predecessor is timed from its scheduled
    /// start. For `watch`, the puts per second, 100 by default.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub rate: Option<u32>,
    /// For `flood`: send retries in addition to `--rate`, instead of as a part of it.
    #[arg(long, requires = "rate")]
    pub retry_storm: bool,
    /// The number of keys.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=100_000_000))]
    pub keys: u32,
    /// The size of a value.
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(8..=1_000_000))]
    pub value_bytes: u32,
    /// How many times `fill` writes each key. Read workloads fill the keys first.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub versions: u32,
    /// The number of leases that `grant` or `--beside expire` creates.
    #[arg(long, default_value_t = 20_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub leases: u32,
    /// The keys already exist, so a read workload does not fill them first.
    #[arg(long)]
    pub filled: bool,
    /// Run this operation once during the load, and measure only until it completes, but for at least 3 seconds.
    #[arg(long = "beside", value_name = "BESIDE", value_enum)]
    pub background_op: Option<BackgroundOp>,
    /// The number of keys that `range` reads.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub limit: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Workload {
    /// Writes a random key.
    Put,
    /// Writes random keys with a deadline of 2 s. With `--rate`, it does not wait for responses, and retries failed puts.
    Flood,
    /// Reads a random key, linearizably.
    Get,
    /// Reads a random key from the contacted member's local state.
    SerializableGet,
    /// Does a compare-and-swap on a key that only this client writes.
    Txn,
    /// Grants a lease, attaches a key to it, and revokes it.
    Lease,
    /// Reads many keys at once.
    Range,
    /// Watches all keys while they are written.
    Watch,
    /// Opens one watch for each key, and keeps them open without writing.
    IdleWatches,
    /// Writes every key in batched transactions, then exits.
    Fill,
    /// Grants leases with a TTL of one day, each with a key, then exits.
    Grant,
}

impl Options {
    /// Returns the key with this number. All keys have the same length.
    pub(crate) fn key(&self, number: u32) -> bytes::Bytes {
        format!("load/{number:011}").into()
    }
}
