//! Coordinates the creation of packages, and keeps a node's copies of them in line with the records.
//!
//! A *package* is a named and versioned set of files, such as a job's JARs. Routes and settings call it an *ICP*. The node that
//! receives the request for a new package is its *coordinator*: it reserves the name in the store, receives the files, waits until
//! the *target* nodes have their copies, and marks the package READY. Any node can coordinate, and any can be a target, so this crate
//! has both sides. It knows nothing of jobs, apart from the usage counts with which they keep a copy on disk.
//!
//! The crate `jobmaster` runs it. A node creates a [`PackageNode`], serves its [`routes`], and calls [`sweep`] before it registers.
//! In each session it runs the [`PackageAgent`], [`collect_garbage`] and [`recover_orphans`]. Before a job starts, its JobMaster
//! takes a [`UsageGuard`] for each package, and calls [`ensure`].
//!
//! Each module imports only from the rows below its own:
//!
//! | modules | what they do |
//! |---|---|
//! | `api`, `agent` | serve the routes for packages; reconcile this node's copies with the records |
//! | `create`, `register` | make a package from uploaded files, or from files that are already on the nodes |
//! | `reserve`, `existing` | reserve a name and version; handle a request for a package that exists already |
//! | `failover`, `standby`, `gc` | replace a lost coordinator; copy an upload so that it survives that loss; delete leftovers |
//! | `operation` | takes the steps that a create and a registration share, under an epoch |
//! | `copies` | fetches, verifies, repairs and deletes this node's copy of a package |
//! | `state` | holds what all of the above share |
//! | `usage_counts`, `transfer` | count the uses of each package; receive uploads and limit the fan-out of blobs |
//! | `limits` | defines limits, deadlines and intervals |
//!
//! Every write goes through a planner of `records`. Decisions are made on the watch cache, which may be stale, so each
//! transaction checks its preconditions in the store. `docs/design/packages.md` describes the protocols.

mod agent;
mod api;
mod copies;
mod create;
mod existing;
mod failover;
mod gc;
mod limits;
mod operation;
mod register;
mod reserve;
mod standby;
mod state;
mod transfer;
mod usage_counts;

pub use agent::PackageAgent;
pub use api::routes;
pub use copies::orphans::recover_orphans;
pub use copies::repair::{describe_damage, mark_corrupt};
pub use copies::{CopyError, EnsureError, Requester, ensure, manifest_record};
pub use gc::{collect_garbage, sweep};
pub use state::rereads::{Reread, Rereads};
pub use state::{PackageNode, PackageSetup};
pub use usage_counts::{PendingUse, UsageCounts, UsageGuard};
