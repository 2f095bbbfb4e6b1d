//! Supervises a dispatcher or a node: waits for its death, and then runs `metastored release` for it.
//!
//! The supervisor must outlive the server. It is a [`sibling`] process, so that the started process remains the server
//! for signals, exit codes and `/proc`. Only as PID 1, whose death kills the whole container, is it the [`parent`].
//! Under systemd, `ExecStopPost` does the same, in case it was killed too.
//! docs/design/decisions/jobs.md#a-supervisor-releases-leases gives the reasons.

pub(crate) mod parent;
pub(crate) mod sibling;

use std::ffi::OsString;

/// If this variable is set, the server starts no supervisor, because another process releases its lease.
const SUPERVISED_ENV: &str = "METASTORE_SUPERVISED";

/// Releases the lease of the dead server that had these arguments, and logs the outcome.
pub(crate) type Release = fn(Vec<OsString>);

fn is_supervised() -> bool {
    std::env::var_os(SUPERVISED_ENV).is_some_and(|value| !value.is_empty())
}

/// Returns this process's arguments without the program name.
fn arguments() -> Vec<OsString> {
    std::env::args_os().skip(1).collect()
}
