//! Defines the hook that reports applied entries to the replica's watch feed.

use meta_core::{EntryPosition, Written};
use meta_types::Revision;

/// One applied batch.
#[derive(Debug)]
pub struct AppliedBatch {
    /// Its entry.
    pub at: EntryPosition,
    /// The store's revision after it.
    pub revision: Revision,
    /// The compact revision after it.
    pub compact_revision: Revision,
    /// The revisions it wrote, ascending; empty if nothing changed.
    pub written: Vec<Written>,
}

/// Follows the state in log order. Called by one task, under no lock, after the state shows what is reported;
/// must not block. Nothing is reported for the state a replica starts with.
pub trait ApplyHook: Send + Sync + 'static {
    /// These batches were applied.
    fn applied(&self, batches: Vec<AppliedBatch>);

    /// The state was replaced by a peer's checkpoint: revisions between the last reported one and `revision` were
    /// not reported. Those above `compact_revision` can be read from the state's history, the others are gone.
    fn jumped(&self, revision: Revision, compact_revision: Revision);
}

/// For tests and tools that watch nothing.
#[derive(Debug, Default)]
pub struct NoHook;

impl ApplyHook for NoHook {
    fn applied(&self, _: Vec<AppliedBatch>) {}
    fn jumped(&self, _: Revision, _: Revision) {}
}
