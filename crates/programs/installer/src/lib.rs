//! Sets up, installs, changes and restores a cluster on its hosts.
//!
//! It implements every subcommand of `metactl cluster` apart from `status` ([`Command`]), and the start scripts of the
//! archive ([`run_script_if_requested`]). It runs on the operator's machine, and reaches the hosts through `ssh`.
//!
//! Each module uses only those below it in this table.
//!
//! | module | responsibility |
//! |---|---|
//! | `scripts` | `start-cluster.sh`, `stop-cluster.sh`, `jobmaster.sh` and `process.sh` |
//! | `commands` | installing, changing, restoring and unfreezing a cluster; a cluster on this machine |
//! | [`site`] | where a cluster is installed and what runs its processes; operations on its hosts |
//! | [`installation`] | the processes that are listed, and those that the hosts have; running a command on a host |
//! | [`setup`] | the cluster directory, with its CA, certificates and configs; the commands that only edit it |

// `println!` panics on a closed pipe, so all output goes through `ctl_client::show`.
#![warn(clippy::print_stdout)]

mod commands;
pub mod installation;
mod scripts;
pub mod setup;
pub mod site;

pub use self::{commands::Command, scripts::run_script_if_requested};
