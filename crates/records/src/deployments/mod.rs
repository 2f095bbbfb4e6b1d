//! Plans the life cycle of deployments (P9).
//!
//! A user's request only changes what is desired ([`change()`]). [`reconcile()`] then takes one step at a time, each in one
//! transaction, so any dispatcher continues after any other:
//!
//! ```text
//! admit a run -> watch its health -> ask its owner to stop it -> record the state that it left -> admit the next
//! ```
//! A deployment has at most one job, and the transaction that forgets a job records its state. The job's owner is the
//! only process that talks to Flink, and writes what it sees into the job's record ([`crate::record::Snapshots`]).
//!
//! Delays and timeouts are wall-clock times. A wrong clock changes when a step is taken, never the state that is used.

mod change;
mod difference;
mod end;
mod health;
mod ids;
mod reconcile;
mod rescale;
mod savepoints;
mod start;
mod status;
mod stop;
mod validate;

pub use change::{Change, ChangeRequest, Changed, change, change_scope, mark_restored, preview};
pub use difference::policy_fields;
pub use reconcile::{reconcile, reconcile_scope};
pub use status::Status;
pub use validate::{MAX_DEPLOYMENTS, check_name};

pub use crate::jobs::sibling::{Sibling, sibling};
pub use crate::runs::template::{Difference, Tick, run_fields};
