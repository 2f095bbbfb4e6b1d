//! Implements `metactl`, the command-line client. Given one replica's address, it discovers the rest of the cluster.
//!
//! Results go to stdout; progress and errors go to stderr. `exit` defines the exit codes, and `commands` has one module
//! per command.

// `println!` panics on a closed pipe, so all output goes through `show`.
#![warn(clippy::print_stdout)]

mod changes;
mod cli;
mod commands;
mod context;
mod exit;
mod rest;
mod show;
mod store;
mod tls;
mod txn_text;
mod view;

use std::process::ExitCode;

fn main() -> ExitCode {
    let cli = match cli::Cli::read(commands::run::separate_program_arguments(std::env::args_os().collect())) {
        Ok(cli) => cli,
        Err(error) => {
            // clap reports `--help` and `--version` as errors that print to stdout. A closed pipe is ignored.
            let _ = error.print();
            return ExitCode::from(if error.use_stderr() { exit::USAGE } else { exit::OK });
        }
    };
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("metactl: failed to start the async runtime: {error}");
            return ExitCode::from(exit::FAILED);
        }
    };
    match runtime.block_on(commands::run(cli)) {
        Ok(code) => ExitCode::from(code),
        // A closed pipe, as in `metactl ... | head`, needs no message.
        Err(error) if error.code == exit::PIPE_CLOSED => ExitCode::from(error.code),
        Err(error) => {
            eprintln!("metactl: {}", show::plain(&error.to_string()));
            ExitCode::from(error.code)
        }
    }
}
