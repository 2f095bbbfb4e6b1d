//! The project's own build commands: `cargo xtask check` is the contributor's full check.

mod bench;
mod check;
mod conf;
mod conformance;
mod dist;
mod lint;
mod prove;
mod servers;
mod shipped;
mod tidy;
mod tools;

use std::{path::PathBuf, process::ExitCode};

use clap::Parser;

/// Build commands of this workspace.
#[derive(Debug, Parser)]
#[command(name = "cargo xtask", disable_help_subcommand = true)]
enum Xtask {
    /// Everything a change must pass: lints, tests and the simulation.
    Check,
    /// The static checks: format, tidy, scripts, clippy, rustdoc.
    Lint,
    /// Taste that the compiler does not know: crate arrows, file heads and lengths.
    Tidy,
    /// Writes conf/*.toml from the config structs.
    Conf {
        /// Only says whether the files are up to date.
        #[arg(long)]
        check: bool,
    },
    /// Writes metastore-VERSION-linux-ARCH.tar.gz.
    Dist {
        /// Where to.
        #[arg(long, value_name = "DIR", default_value = "dist")]
        out: PathBuf,
    },
    /// Runs seeds of the simulated cluster and prints what they came to.
    Prove(prove::Prove),
    /// Holds the store against etcd: its clients, its answers, its own judges. Exit code 3: nothing could run.
    Conformance(conformance::Conformance),
    /// Measures the store beside etcd, and beside what no server of this kind can go below.
    Bench(bench::Bench),
}

fn main() -> ExitCode {
    let done = match Xtask::parse() {
        Xtask::Check => check::run(),
        Xtask::Lint => lint::run(),
        Xtask::Tidy => tidy::run(),
        Xtask::Conf { check } => conf::run(check),
        Xtask::Dist { out } => dist::run(&out),
        Xtask::Prove(prove) => prove::run(&prove),
        Xtask::Bench(bench) => bench::run(&bench),
        Xtask::Conformance(args) => return code_of(conformance::run(&args)),
    };
    code_of(done.map(|()| ExitCode::SUCCESS))
}

fn code_of(done: anyhow::Result<ExitCode>) -> ExitCode {
    match done {
        Ok(code) => code,
        Err(error) => {
            eprintln!("xtask: {error:#}");
            ExitCode::FAILURE
        }
    }
}
