//! Implements `cargo xtask lint`, which runs the static checks, cheapest first.

mod scripts;

use std::path::Path;
use std::process::Command;

use crate::{npm, shipped, tidy, tools};

const DENY_WARNINGS: &str = "-Dwarnings";

/// Stops at the first check that fails. `without_compiler` skips clippy and rustdoc.
pub(crate) fn run(without_compiler: bool) -> anyhow::Result<()> {
    tools::step("fmt", || tools::run(&mut tools::cargo(&["fmt", "--all", "--check"])))?;
    tools::step("tidy", tidy::run)?;
    tools::step("scripts", scripts::check)?;
    tools::step("licences and sources", dependencies)?;
    tools::step("eslint and tsc", || tools::run(&mut npm::script("lint")?))?;
    if without_compiler {
        return Ok(());
    }
    tools::step("clippy", clippy)?;
    tools::step("docs", docs)
}

/// Skips cargo-deny's security advisories: they need the network, and a new one would fail an unchanged commit.
fn dependencies() -> anyhow::Result<()> {
    anyhow::ensure!(tools::on_path("cargo-deny"), "cargo-deny is needed: cargo install --locked cargo-deny");
    tools::run(&mut tools::program("cargo-deny", &["--locked", "check", "licenses", "sources"]))
}

fn clippy() -> anyhow::Result<()> {
    let everything = ["--workspace", "--all-features", "--all-targets"];
    // `--all-targets` leaves out the tests with real servers, which have `test = false` in their `Cargo.toml`.
    let integration_tests = ["--workspace", "--all-features", "--test", "*"];
    // What ships must also compile without the features that tests turn on.
    let shipped: Vec<_> = shipped::packages().collect();
    for selection in [&everything[..], &integration_tests, &shipped] {
        tools::run(tools::cargo(&["clippy", "--quiet"]).args(selection).args(["--", DENY_WARNINGS]))?;
    }
    Ok(())
}

fn docs() -> anyhow::Result<()> {
    let args = ["doc", "--quiet", "--workspace", "--all-features", "--no-deps", "--document-private-items"];
    let mut doc = tools::cargo(&args);
    // `cargo doc` type-checks every library. With the variables that `cargo clippy` sets, it reuses clippy's results.
    let sysroot = tools::output(Command::new("rustc").args(["--print", "sysroot"]))?;
    doc.env("RUSTC_WORKSPACE_WRAPPER", Path::new(sysroot.trim()).join("bin/clippy-driver"));
    doc.env("CLIPPY_ARGS", format!("{DENY_WARNINGS}__CLIPPY_HACKERY__")); // Clippy's argument separator.
    tools::run(doc.env("RUSTDOCFLAGS", DENY_WARNINGS))
}
