//! Turns what is left of a damaged data directory into a snapshot.

use std::fmt::Display;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use consensus::{CheckpointOptions, Salvaged};

use crate::error::StartError;
use crate::grpc::snapshot::native;

/// The state that a damaged data directory still yields. The directory is locked while this exists. All I/O blocks.
pub struct Salvage(Salvaged);

impl Salvage {
    /// Reads the data directory of a stopped replica. `wal_dir` is needed only if that has moved since the last start.
    pub fn read(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Self, StartError> {
        Ok(Self(Salvaged::read(data_dir, wal_dir, CheckpointOptions::default())?))
    }

    /// Describes each thing that the state lacks in one line.
    pub fn losses(&self) -> &[impl Display] {
        &self.0.losses
    }

    /// The number of keys in the state.
    pub fn keys(&self) -> u64 {
        self.0.core.key_count()
    }

    /// The Raft term of the last log entry in the state.
    pub fn term(&self) -> u64 {
        self.0.core.applied().map_or(0, |last| last.term)
    }

    /// The index of the last log entry in the state. Unlike the revision, it also counts changes of users and leases.
    pub fn index(&self) -> u64 {
        self.0.core.applied().map_or(0, |last| last.index)
    }

    /// The revision of the state.
    pub fn revision(&self) -> kv_types::Revision {
        self.0.core.revision()
    }

    /// The number of damaged records that were recovered.
    pub fn recovered(&self) -> usize {
        self.0.recovered
    }

    /// True if the replica's cluster has other members, which may have all the data.
    pub fn has_peers(&self) -> bool {
        self.0.members > 1
    }

    /// Writes the state as a native snapshot to a new file, which only its owner can read.
    pub fn save(&self, path: &Path) -> io::Result<()> {
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
        let written = native::write(&self.0.core, &mut file).and_then(|()| file.sync_all());
        written.inspect_err(|_| drop(fs::remove_file(path)))
    }
}
