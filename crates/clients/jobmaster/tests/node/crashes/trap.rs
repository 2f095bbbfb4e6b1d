//! Sets a *trap* in one node's store client, which pauses the node just before or after one write of a package
//! operation. The test can then kill the node, or resume it. A trap can also lose the write's response, as when the
//! store's leader dies.

use kv_client::testing::faulty::{Fault, Faulty};
use kv_client::{Record, TypedKey};
use kv_types::{Op, Txn};
use records::keys::{CopyKey, PackageKey};
use records::record::{Copy, CopyState, Package, PackageState};

/// The steps of a package's life (docs/design/packages.md), each identified by its transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    /// The coordinator creates the package's record, in state CREATING.
    Reserve,
    /// The coordinator has the files, and publishes their manifest.
    Announce,
    /// The coordinator commits the package: CREATING -> READY.
    Ready,
    /// The coordinator rolls the package back: CREATING -> PURGING.
    Abort,
    /// A node marks its copy as FETCHING.
    Fetching,
    /// A node marks its copy as PRESENT.
    Present,
    /// During a register, a node reports the digest of the files on its disk.
    Inspected,
    /// During a register, a node adopts those files as its copy.
    Adopted,
    /// During a removal, a node marks a copy that is still needed as DRAINING.
    Draining,
    /// A node deletes the record of its copy.
    Dropped,
}

/// Whether the trap triggers before or after the store applies the write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum When {
    Before,
    After,
}

impl When {
    /// Returns the fault that only pauses the node.
    pub(crate) fn pause(self) -> Fault {
        match self {
            Self::Before => Fault::PauseBefore,
            Self::After => Fault::PauseAfter,
        }
    }
}

/// Injects `fault` into the next transaction that performs `step`. A trap triggers only once.
pub(crate) fn set_trap(store: &Faulty, step: Step, fault: Fault) {
    let mut fault = Some(fault);
    store.set_rule(move |txn| fault.take_if(|_| step_of(txn) == Some(step)));
}

fn read<T: Record>(bytes: &[u8]) -> Option<T> {
    kv_client::record::from_bytes(bytes).ok()
}

/// Returns the step that a transaction performs, if any.
fn step_of(txn: &Txn) -> Option<Step> {
    txn.success.iter().find_map(|op| match op {
        Op::Put(put) if put.key.starts_with(PackageKey::PREFIX.as_bytes()) => {
            let package: Package = read(&put.value)?;
            Some(match package.state {
                PackageState::Creating if package.manifest.is_none() || package.uploading => Step::Reserve,
                PackageState::Creating => Step::Announce,
                PackageState::Ready => Step::Ready,
                PackageState::Purging => Step::Abort,
                PackageState::Removing => return None,
            })
        }
        Op::Put(put) if put.key.starts_with(CopyKey::PREFIX.as_bytes()) => {
            let copy: Copy = read(&put.value)?;
            // Only a register reports a digest.
            let is_register = copy.digest.is_some();
            Some(match copy.state {
                CopyState::Fetching if is_register => Step::Inspected,
                CopyState::Fetching => Step::Fetching,
                CopyState::Present if is_register => Step::Adopted,
                CopyState::Present => Step::Present,
                CopyState::Draining => Step::Draining,
                CopyState::Failed | CopyState::Corrupt => return None,
            })
        }
        Op::DeleteRange(range) if range.range.key.starts_with(CopyKey::PREFIX.as_bytes()) => {
            Some(Step::Dropped)
        }
        Op::Put(_) | Op::DeleteRange(_) | Op::Range(_) | Op::Txn(_) => None,
    })
}
