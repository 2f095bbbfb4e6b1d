//! `cargo xtask check`: the lints, both tiers of tests and the simulation at full size, cheapest steps first.

use crate::{lint, prove, real_time, tools};

const FULL_CAMPAIGNS: [(&str, &str); 1] = [("METASTORE_CAMPAIGNS", "full")];

/// Stops at the first step that fails. The long randomized tests (campaigns) run at their full size.
pub(crate) fn run() -> anyhow::Result<()> {
    lint::run(false)?; // `false`: do not skip clippy and rustdoc.
    tools::step("tests", || {
        tools::run(tools::cargo(&["test", "--no-fail-fast"]).envs(tools::OPTIMIZED).envs(FULL_CAMPAIGNS))
    })?;
    tools::step("real-time", || real_time::run(&[], &FULL_CAMPAIGNS))?; // Tests with servers on the real clock.
    tools::step("prove", prove::check) // The deterministic simulation.
}
