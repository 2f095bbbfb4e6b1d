//! The project's own build commands: `cargo xtask check` is the contributor's full check.

mod bench;
mod check;
mod conformance;
mod dist;
mod flink_plugin;
mod generate;
mod installed;
mod lint;
mod npm;
mod prove;
mod real_time;
mod releases;
mod servers;
mod shipped;
mod site;
mod tidy;
mod tools;

use std::process::ExitCode;

use clap::Parser;

/// Build commands of this workspace.
#[derive(Debug, Parser)]
#[command(name = "cargo xtask", disable_help_subcommand = true)]
enum Xtask {
    /// Run the lints, `cargo test`, the real-time tests and the simulation, with the campaigns at full size.
    Check,
    /// Run the tests that use real time, which `cargo test` leaves out. Needs cargo-nextest.
    RealTime {
        /// Arguments of `cargo nextest run`, such as `--test rest` or a part of a test's name.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Run the static checks: format, tidy, scripts, clippy, rustdoc.
    Lint {
        /// Skip clippy and rustdoc, which CI runs with `.ci/rustc` and `.ci/lint`.
        #[arg(long)]
        without_compiler: bool,
    },
    /// Check the repository's conventions: crate dependencies, import cycles, file lengths and links.
    Tidy,
    /// Generate conf/*.toml, the OpenAPI document and the reference pages.
    Conf {
        /// Only check whether the files are up to date.
        #[arg(long)]
        check: bool,
    },
    /// Build the manual as a searchable site in target/site, and check its links. Needs mdBook.
    Site,
    /// Build the archive, run a job with it, and build the .deb and the .rpm. Needs Maven, Java, lintian and rpmbuild.
    Dist(dist::Dist),
    /// Run the deterministic simulation and print its results.
    Prove(prove::Prove),
    /// Test compatibility with etcd's and Flink's clients and test suites. Exits 3 if nothing could run.
    Conformance(conformance::Conformance),
    /// Benchmark the store against etcd and minimal baseline servers.
    Bench(bench::Bench),
}

fn main() -> ExitCode {
    let result = match Xtask::parse() {
        Xtask::Check => check::run(),
        Xtask::RealTime { arguments } => real_time::run(&arguments, &[]),
        Xtask::Lint { without_compiler } => lint::run(without_compiler),
        Xtask::Tidy => tidy::run(),
        Xtask::Conf { check } => generate::run(check),
        Xtask::Site => site::run(),
        Xtask::Dist(dist) => dist::run(&dist),
        Xtask::Prove(prove) => prove::run(&prove),
        Xtask::Bench(bench) => bench::run(&bench),
        Xtask::Conformance(args) => return exit_code(conformance::run(&args)),
    };
    exit_code(result.map(|()| ExitCode::SUCCESS))
}

fn exit_code(result: anyhow::Result<ExitCode>) -> ExitCode {
    match result {
        Ok(code) => code,
        Err(error) => {
            eprintln!("xtask: {error:#}");
            ExitCode::FAILURE
        }
    }
}
