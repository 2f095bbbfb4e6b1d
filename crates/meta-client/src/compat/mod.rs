//! Keeps the public paths of earlier releases resolving. New code must not use them.

#![allow(deprecated)]

#[deprecated(note = "call `Kv::lease_keep_alive`, or use `cluster_member::session`")]
pub mod lease;
#[deprecated(note = "build a `Txn`, and pass it to `commit`")]
pub mod tx;

pub use lease::{LeaseKeeper, LeaseState};
pub use tx::{Tx, TxError, transact};

use crate::kv::KvError;

#[deprecated(note = "renamed to `FollowOptions`")]
pub use crate::mirror::FollowOptions as Mirrored;

impl KvError {
    /// True if the error is transient and a retry cannot apply the request twice.
    #[deprecated(note = "match `KvError::NotSent`")]
    pub fn is_safe_to_resend(&self) -> bool {
        match self {
            Self::NotSent(_) => true,
            Self::Rejected { .. } | Self::Compacted { .. } | Self::Unknown(_) => false,
        }
    }
}
