//! Plans the life cycle of deployments (P9).
//!
//! A user's request only changes what is desired ([`change()`]). [`step()`] then takes one step at a time, each in one
//! transaction, so any dispatcher continues after any other. A deployment has at most one job that may process, in one of
//! these phases:
//!
//! ```text
//! no job -admit-> Starting -checkpoint-> Running -upgrade, suspend, delete-> Stopping -record its state-> no job
//!                    ^---rescale in place---+ ^------------the stop failed------+
//! any phase -restore of the store-> Confirming -Flink still runs it-> Starting or Running
//! ```
//! The transaction that forgets a job records its state, as `jobs::continuation` derives it. The job's owner is the only
//! process that talks to Flink, and writes what it sees into the job's record ([`crate::record::Snapshots`]).
//! An application's next job is admitted earlier, and held back (`decide::early_start`).
//!
//! A step has three parts:
//!
//! | module | reads | produces |
//! |---|---|---|
//! | `observe` | the records of the jobs | the phase, the state and the problems in the deployment's record |
//! | `decide` | that record, which it cannot change | one outcome of `decision`, with its reason |
//! | `act` | that outcome | events, and the writes to jobs and runs |
//!
//! `timers` measures all delays and timeouts, so that no host's clock decides when a step is taken.

mod act;
mod change;
mod decide;
mod decision;
mod difference;
mod draft;
mod failed;
mod first_start;
mod grants;
mod held;
mod ids;
mod job_ends;
mod observe;
mod reconcile;
mod restore;
mod scaling;
mod situation;
mod status;
mod timers;
mod validate;

pub use change::{Change, ChangeRequest, Changed, change, change_scope, preview};
pub use change::{record_after, state_to_check};
pub use difference::policy_fields;
pub use first_start::EarlierState;
pub use grants::NextState;
pub use held::trial;
pub use reconcile::{Stepped, reconcile_scope, step};
pub use restore::mark_restored;
pub use status::{DeploymentHealth, Status};
pub use validate::{MAX_DEPLOYMENTS, check_name};

pub use crate::jobs::sibling::{Sibling, sibling};
pub use crate::runs::template::{Difference, Tick, run_fields};
