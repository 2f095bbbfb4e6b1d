//! Decides which of the state below `engine.flink.state-dir` is needed, and which may be deleted (P9).
//!
//! A node lists the storage as [`StateEntry`] values, and [`decide`] compares them with the records. The unit of deletion
//! is a whole entry, such as all checkpoints of one job. A prune has these steps, and writes nothing to the store:
//!
//! 1. Read the records, list the storage, and read the records again. A job that was live during the listing is in one of
//!    the two views.
//! 2. Delete the `_metadata` files of the entries that nothing needs, so that no job can start from them.
//! 3. Read the records a third time, and delete the rest of those entries that are still not needed.
//!
//! A job is admitted before it reads its `_metadata`. So a job that names an entry during a prune either fails to find
//! the checkpoint, or is seen in step 3 and keeps its files. A crash leaves entries that the next prune deletes.

mod decision;
mod layout;
mod needs;

pub use decision::{MAX_DELETIONS, Selection, StateRow, StateStatus, decide, uncovered};
pub use layout::{METADATA, Place, StateEntry, is_key};
pub use needs::scope;
