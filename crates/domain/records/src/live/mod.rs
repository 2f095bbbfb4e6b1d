//! Reads and follows live work without holding finished jobs and runs.
//!
//! | record | is held while |
//! |---|---|
//! | job | it has not ended, or a run in progress, an owner key or a cancel request names it |
//! | run | it is in progress |
//! | run token | its run is in progress |
//!
//! A job or run whose state cannot be read counts as live, so that it is reported. A record that a held one names is
//! known even if it does not exist, so planners can act on its absence. Reading any other job, run or token from the
//! view fails: see [`crate::View::knows`].
//!
//! Live records are found through [`crate::index`]. While it is not trusted, they are found by a scan in pages.

mod candidates;
mod counts;
mod status;
mod work;

pub use counts::{JobCounts, Totals, WorkCounts, count_jobs, count_work, estimate_active_jobs, totals};
pub use status::job_of_run;
pub use work::{LiveWork, load, load_hosted, scope};
