//! `cargo xtask lint`: the static checks, cheapest first.

mod scripts;

use crate::{tidy, tools};

/// Runs every check and stops at the first that fails.
pub fn run() -> anyhow::Result<()> {
    tools::step("fmt", || tools::run(&mut tools::cargo(&["fmt", "--all", "--check"])))?;
    tools::step("tidy", tidy::run)?;
    tools::step("scripts", scripts::check)?;
    tools::step("clippy", clippy)?;
    tools::step("docs", docs)
}

fn clippy() -> anyhow::Result<()> {
    // Only `meta-types` has code that a feature removes, so it is checked without features too.
    for selection in [&["--workspace", "--all-features"], &["--package", "meta-types"]] {
        let mut clippy = tools::cargo(&["clippy", "--quiet", "--all-targets"]);
        tools::run(clippy.args(selection).args(["--", "--deny", "warnings"]))?;
    }
    Ok(())
}

fn docs() -> anyhow::Result<()> {
    let args = ["doc", "--quiet", "--workspace", "--all-features", "--no-deps", "--document-private-items"];
    tools::run(tools::cargo(&args).env("RUSTDOCFLAGS", "--deny warnings"))
}
