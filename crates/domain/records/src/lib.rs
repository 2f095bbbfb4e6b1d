//! Defines the records that dispatchers, nodes and `metactl` keep in the store, their keys, and the planners that
//! change them.
//!
//! A *planner* is a pure function. It takes a [`View`] (the records at one revision) and a request, and returns a
//! [`Plan`] (one transaction with preconditions, and the result if it commits) or a [`Rejection`]. It does no I/O and
//! uses no clock or randomness: times, ids and leases are part of the request. The line `Scope:` in its documentation
//! names the records that the view must contain.
//!
//! [`commit`] loads a view, plans and commits, and plans again if a precondition fails. Planners are idempotent:
//! they recognize their own effect, so planning again recovers the result after a lost response.
//! [`commit_from_guess`] saves the read if the caller can guess the view.
//!
//! The modules form layers. A module imports only from its own row and the rows below it, and never in a cycle.
//!
//! | layer | modules |
//! |---|---|
//! | reports and repairs | `listing`, `export`, `live`, `health`, `invariants`, `budget`, `damaged`, `frozen`, `pruning`, `rights`, `inheritance`, `private_files`, `logins`, `teams`, `migrations` |
//! | controllers, which admit runs from a template | `deployments`, `schedules` |
//! | runs | `runs`, with the run template |
//! | jobs | `scaling`, `applications`, `progress`, `fencing`, `jobs`, with the scheduler |
//! | what a job needs | `packages`, `nodes`, `quotas`, `secrets`, `tokens`, `users`, `launch`, `history`, `index`, `ownership`, `audience` |
//! | reading and planning | `reader`, `plan`, `parsed`, `view`, `scan` |
//! | stored forms | `keys`, `record`, with a folder for each subsystem |
//! | values | `names`, `stored`, `rejection`, `time`, `rank`, `version` |

pub mod applications;
pub mod audience;
pub mod budget;
pub mod damaged;
pub mod deployments;
pub mod export;
pub mod fencing;
pub mod frozen;
pub mod health;
pub mod history;
pub mod index;
pub mod inheritance;
pub mod invariants;
pub mod jobs;
pub mod keys;
mod launch;
pub mod listing;
pub mod live;
pub mod logins;
pub mod migrations;
pub mod names;
pub mod nodes;
pub mod owner_rights;
pub mod ownership;
pub mod packages;
pub mod parsed;
pub mod plan;
pub mod private_files;
pub mod progress;
pub mod pruning;
pub mod quotas;
mod rank;
mod reader;
pub mod record;
pub mod rejection;
pub mod rights;
pub mod runs;
pub mod scaling;
mod scan;
pub mod schedules;
pub mod secrets;
pub mod stored;
pub mod teams;
#[cfg(feature = "testing")]
pub mod testing;
pub mod time;
pub mod tokens;
pub mod users;
pub mod version;
pub mod view;

pub use invariants::{Violation, invariants, step_violations};
pub use names::{JobId, PackageId, TriggerId};
pub use parsed::{Changes, Parsed, mod_revision};
pub use plan::{Committed, Failure, Plan, TxnBuilder, commit, commit_from_guess, try_commit_on_guess};
pub use reader::Reader;
pub use rejection::{Class, Rejection};
pub use reserved_keys as kinds;
pub use view::{Scope, View};
