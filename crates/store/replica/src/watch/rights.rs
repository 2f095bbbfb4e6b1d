//! Defines how a watch stream asks for its caller's permissions.

use kv_types::KeyRange;
use tonic::Status;

/// The permissions of one stream's caller. Its methods lock the state, so the hub's lock must not be held.
pub(crate) trait WatchRights: Send + Sync {
    /// Authorizes a new watch, and audits a denial.
    fn admit(&self, range: &KeyRange) -> Result<(), Status>;
    /// True if an open watch may continue. The caller's token may have expired since the admission.
    fn allows(&self, range: &KeyRange) -> bool;
    /// Like [`Self::allows`], but audits and returns a denial.
    fn confirm(&self, range: &KeyRange) -> Result<(), Status>;
}

impl std::fmt::Debug for dyn WatchRights {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("WatchRights")
    }
}

/// The permissions of the replica's own watches.
pub(crate) struct Unrestricted;

impl WatchRights for Unrestricted {
    fn admit(&self, _: &KeyRange) -> Result<(), Status> {
        Ok(())
    }

    fn allows(&self, _: &KeyRange) -> bool {
        true
    }

    fn confirm(&self, _: &KeyRange) -> Result<(), Status> {
        Ok(())
    }
}
