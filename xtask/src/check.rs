//! `cargo xtask check`: everything that a change must pass, cheapest steps first.

use crate::{lint, prove, tools};

/// Runs every step and stops at the first that fails.
pub fn run() -> anyhow::Result<()> {
    lint::run(false)?;
    tools::step("tests", || {
        tools::run(tools::cargo(&["test", "--no-fail-fast"]).env("METASTORE_CAMPAIGNS", "full"))
    })?;
    tools::step("prove", prove::check)
}
