//! What a run of the load generator is told.

use clap::{Parser, ValueEnum};

use crate::beside::Beside;

/// A load on any server that speaks etcd's v3 API. Prints one JSON object: what was done, how long it took, and what it
/// cost the servers.
#[derive(Debug, Clone, Parser)]
#[command(name = "load")]
pub struct Options {
    /// What each client does, again and again.
    #[arg(value_enum)]
    pub work: Work,
    /// HOST:PORT of each member, with commas.
    #[arg(long, value_delimiter = ',', required = true)]
    pub endpoints: Vec<String>,
    /// Use mutual TLS, with ca.crt, client.crt and client.key from this directory.
    #[arg(long, value_name = "DIR")]
    pub tls: Option<std::path::PathBuf>,
    /// Process ids of the servers, with commas: what they take is measured too.
    #[arg(long, value_delimiter = ',')]
    pub pids: Vec<u32>,
    /// Clients with one request under way each; of a watch, its streams.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub clients: u32,
    /// Connections they share, spread over the endpoints.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub connections: u32,
    /// Seconds that are measured.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=3600))]
    pub seconds: u32,
    /// Operations a second in all; without it, as many as go. One that waits for the answer before it is measured from
    /// the moment it was due. Of a watch, the puts, 100 without it.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub rate: Option<u32>,
    /// Keys there are.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=100_000_000))]
    pub keys: u32,
    /// Bytes of a value.
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(8..=1_000_000))]
    pub value_bytes: u32,
    /// How often each key is written before the work begins, and by fill.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub versions: u32,
    /// Leases that `grant` or `--beside expire` makes.
    #[arg(long, default_value_t = 20_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub leases: u32,
    /// The keys are there already: a work that reads does not write them first.
    #[arg(long)]
    pub filled: bool,
    /// Done once when the measured time begins; it is measured until that is done, and for 3 seconds.
    #[arg(long, value_enum)]
    pub beside: Option<Beside>,
    /// Keys that a range reads.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub limit: u32,
}

/// What a client does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Work {
    /// Writes a key at random.
    Put,
    /// Reads one, linearizable.
    Get,
    /// Reads one from the member that is asked.
    SerializableGet,
    /// Writes a key of its own if nobody else did.
    Txn,
    /// Grants a lease, writes a key with it, revokes it.
    Lease,
    /// Reads many keys at once.
    Range,
    /// Watches all keys while they are written.
    Watch,
    /// Opens one watch for each key, and keeps them open without writing.
    IdleWatches,
    /// Writes every key, many in a transaction, then ends.
    Fill,
    /// Grants leases of a day, each with a key, then ends.
    Grant,
}

impl Options {
    /// Name of a key; the same length for all.
    pub fn key(&self, number: u32) -> bytes::Bytes {
        format!("load/{number:011}").into()
    }
}
