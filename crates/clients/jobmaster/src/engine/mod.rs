//! Turns a job into a program for the job guard to start, according to the job's engine.

pub(crate) mod argument_file;
mod cause;
pub(crate) mod confine;
mod defaults;
mod files;
pub(crate) mod flink;
mod helper;
pub(crate) mod hidden;
mod java;
mod launch;
mod locale;
pub(crate) mod package_class;
pub(crate) mod process;
mod secrets;
pub(crate) mod self_test;
mod state_dirs;

use records::record::{Exit, ExitClass, RestoreMode};

/// Builds the `Exit` that a job's record stores for a failure without an exit code.
pub(crate) fn failure(class: ExitClass, text: impl Into<String>) -> Exit {
    Exit {
        code: None,
        signal: None,
        class: Some(class.to_string()),
        text: text.into(),
        extra: Default::default(),
    }
}

/// Returns Flink's name of a restore mode.
fn restore_mode_name(mode: RestoreMode) -> &'static str {
    match mode {
        RestoreMode::Claim => "CLAIM",
        RestoreMode::NoClaim => "NO_CLAIM",
        RestoreMode::Legacy => "LEGACY",
    }
}
