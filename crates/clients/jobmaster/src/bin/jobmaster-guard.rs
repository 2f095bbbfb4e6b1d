//! Runs the job guard as a separate binary, for a node whose own binary has no `guard` subcommand.

fn main() -> std::process::ExitCode {
    jobmaster::guard::main(std::env::args_os().skip(1))
}
