//! Defines the hook that reports applied entries to the replica's watch feed.

use kv_types::Revision;
use state_machine::{EntryPosition, Written};

/// One applied batch.
#[derive(Debug)]
pub struct AppliedBatch {
    /// The position of the batch's log entry.
    pub at: EntryPosition,
    /// The store's revision after the batch.
    pub revision: Revision,
    /// The compact revision after the batch.
    pub compact_revision: Revision,
    /// The revisions it wrote, ascending; empty if nothing changed.
    pub written: Vec<Written>,
}

/// Observes changes to the state in log order. One task calls it, without holding a lock, once the changes are visible
/// to readers. It must not block. The state that a replica starts with is not reported.
pub trait ApplyHook: Send + Sync + 'static {
    /// Reports batches that were applied.
    fn applied(&self, batches: Vec<AppliedBatch>);

    /// Reports that a peer's checkpoint replaced the state. The revisions between the last reported one and `revision`
    /// were skipped. Those above `compact_revision` can be read from the state's history; the others are compacted.
    fn jumped(&self, revision: Revision, compact_revision: Revision);
}

/// A hook that ignores all changes, for tests and tools.
#[derive(Debug, Default)]
pub struct NoHook;

impl ApplyHook for NoHook {
    fn applied(&self, _: Vec<AppliedBatch>) {}
    fn jumped(&self, _: Revision, _: Revision) {}
}
