//! Keeps the public paths of earlier releases resolving. New code must not use them.

#![allow(deprecated, missing_docs)]

use std::path::PathBuf;
use std::sync::Arc;

use meta_core::Core;
use meta_types::Command;
use meta_types::seams::Rng;

use crate::monitor::disk_space::DiskSpace;
use crate::node::handle::RaftHandle;
use crate::{
    ApplyHook, CheckpointOptions, JoinOptions, Listener, RaftOptions, Restore, Restored, Seams, Staging,
    StartError, Startup, start_member,
};

/// Former name of [`DiskSpace`].
#[deprecated(note = "renamed to `DiskSpace`")]
pub type DiskRoom = DiskSpace;

impl RaftHandle {
    /// Returns the current lease time with the leader's term. Returns `None` if this replica is not the leader, or has
    /// not applied an entry of its term yet.
    #[deprecated(note = "the leader stamps each entry itself")]
    pub fn lease_stamp(&self) -> Option<meta_types::LeaseStamp> {
        let leader = self.inner.raft.as_leader().ok()?;
        self.inner.lease_clock.stamp(leader.term())
    }

    /// Former name of [`RaftHandle::disk_space`].
    #[deprecated(note = "renamed to `disk_space`")]
    pub async fn disk_room(&self) -> Option<DiskSpace> {
        self.disk_space().await
    }
}

#[deprecated(note = "renamed to `ChangeRejection`")]
pub use crate::ChangeRejection as ChangeRefusal;

#[deprecated(note = "use `start_member`")]
pub async fn start(
    options: RaftOptions,
    seams: Seams,
    listener: Box<dyn Listener>,
    hook: Arc<dyn ApplyHook>,
) -> Result<RaftHandle, StartError> {
    start_with(options, JoinOptions::default(), seams, listener, hook).await
}

#[deprecated(note = "use `start_member`")]
pub async fn start_with(
    options: RaftOptions,
    join: JoinOptions,
    seams: Seams,
    listener: Box<dyn Listener>,
    hook: Arc<dyn ApplyHook>,
) -> Result<RaftHandle, StartError> {
    start_with_wal_dir(options, None, join, seams, listener, hook).await
}

#[deprecated(note = "use `start_member`")]
pub async fn start_with_wal_dir(
    options: RaftOptions,
    wal_dir: Option<PathBuf>,
    join: JoinOptions,
    seams: Seams,
    listener: Box<dyn Listener>,
    hook: Arc<dyn ApplyHook>,
) -> Result<RaftHandle, StartError> {
    start_member(Startup { options, seams, listener, hook, join, wal_dir, on_waiting: None }).await
}

impl Restore {
    #[deprecated(note = "use `run_in`")]
    pub fn run(
        &self,
        rng: &dyn Rng,
        records: impl Iterator<Item = (Vec<u8>, Vec<u8>)>,
        first: impl FnOnce(&Core, u64) -> Vec<Command>,
    ) -> Result<Restored, StartError> {
        self.run_in(Staging::new(&self.data_dir, CheckpointOptions::default()), rng, records, first)
    }
}
