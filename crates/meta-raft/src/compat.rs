//! Keeps the public paths of earlier releases resolving. New code must not use them.

use crate::monitor::disk_space::DiskSpace;
use crate::node::handle::RaftHandle;

/// Former name of [`DiskSpace`].
#[doc(hidden)]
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
    #[doc(hidden)]
    #[deprecated(note = "renamed to `disk_space`")]
    pub async fn disk_room(&self) -> Option<DiskSpace> {
        self.disk_space().await
    }
}

#[deprecated(note = "renamed to `ChangeRejection`")]
pub use crate::ChangeRejection as ChangeRefusal;
