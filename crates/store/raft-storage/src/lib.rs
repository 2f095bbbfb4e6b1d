//! Stores a replica's persistent data: the write-ahead log with the vote, checkpoint generations, and its identity.
//!
//! The API is synchronous and knows nothing of Raft beyond indexes and terms. The log is the source of truth, and is
//! durable once [`Wal::sync`] returns. A generation is the state at one log position, written once. It holds the keys
//! either itself or in [`table`]s that it shares with other generations. All I/O
//! except sled's goes through the [`disk::Disk`] trait.

#[cfg(not(target_os = "linux"))]
compile_error!("Metastore needs Linux: on macOS or Windows, build and run it in a virtual machine");

pub mod disk;
pub mod generation;
pub mod identity;
pub mod table;
pub mod wal;

pub use disk::{Disk, MemDisk, MemDiskFaults, RealDisk};
pub use generation::{
    BadGeneration, DiskGenerations, Generation, GenerationError, GenerationWriter, Generations, RecordStream,
    SledGenerations,
};
pub use identity::{DirectoryLock, Identity, IdentityError};
pub use wal::{LogEntry, Position, Recovered, SyncReport, Vote, Wal, WalError, WalOptions};
