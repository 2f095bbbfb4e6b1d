//! `cargo xtask lint`: the static checks, cheapest first.

mod scripts;

use crate::{npm, shipped, tidy, tools};

/// Runs every check and stops at the first that fails.
pub fn run() -> anyhow::Result<()> {
    tools::step("fmt", || tools::run(&mut tools::cargo(&["fmt", "--all", "--check"])))?;
    tools::step("tidy", tidy::run)?;
    tools::step("scripts", scripts::check)?;
    tools::step("eslint and tsc", || tools::run(&mut npm::script("lint")?))?;
    tools::step("clippy", clippy)?;
    tools::step("docs", docs)
}

fn clippy() -> anyhow::Result<()> {
    let everything = ["--workspace", "--all-targets", "--all-features"];
    // What ships must also compile without the features that tests turn on.
    let shipped: Vec<_> = shipped::packages().collect();
    for selection in [&everything[..], &shipped] {
        tools::run(tools::cargo(&["clippy", "--quiet"]).args(selection).args(["--", "--deny", "warnings"]))?;
    }
    Ok(())
}

fn docs() -> anyhow::Result<()> {
    let args = ["doc", "--quiet", "--workspace", "--all-features", "--no-deps", "--document-private-items"];
    tools::run(tools::cargo(&args).env("RUSTDOCFLAGS", "--deny warnings"))
}
