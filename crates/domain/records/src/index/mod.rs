//! Maintains the indexes of jobs and runs, so that no process has to read or hold all of them.
//!
//! | key | exists while | lease |
//! |---|---|---|
//! | `/job-live/<job>` | the job has not ended | none |
//! | `/job-assigned/<node>/<job>` | the job has not ended and is placed on the node | none |
//! | `/job-index/<facet>/<time>/<job>` | the job has ended; one key for each [`Facet`] | the job's |
//! | `/run-live/<trigger>` | the run is in progress | none |
//! | `/run-index/<time>/<trigger>` | the run has completed | the run's |
//!
//! The entries are a function of the record, and planners write them in the record's transaction. Old data and
//! manual changes may lack them, so an index is complete only while [`IndexStatus`] says so.
//! A reader must skip an entry whose record is gone.
//!
//! A node watches only its own `/job-assigned/` entries. A planner that writes a cancel request for an owned job, or
//! repairs its records, rewrites the entry to wake the node.

mod entries;
mod indexer;
mod repair;
mod status;
mod write;

pub(crate) use entries::{Entries, RawKey, Subject, job_entries, run_entries};
pub use indexer::{Checked, Indexer};
pub use repair::{publish, repair};
pub use status::is_trusted;
pub use write::facets;

pub use crate::keys::index::{Facet, NewestFirst, assigned_to};
pub use crate::record::IndexStatus;
