//! The server binary. It parses the command line, loads the config, starts logging and runs one of five roles.

mod args;
mod conf;
mod restore;
mod roles;
mod status;

use std::process::ExitCode;
use std::thread::available_parallelism;

use clap::Parser as _;
use process_kit::ConfigError;
use tokio::runtime::Builder;

use crate::args::{Cli, Role};

/// With glibc's allocator or mimalloc, a replica's memory keeps growing under a steady load (see the `soak` benchmark).
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Exit code for an invalid config or command line. Nothing was started.
const EXIT_USAGE: u8 = 2;

fn main() -> ExitCode {
    // Check for the job guard first, because it must fork before any thread is started.
    let mut arguments = std::env::args_os().skip(1);
    if arguments.next().is_some_and(|first| first == "guard") {
        return jobmaster::guard::main(arguments);
    }
    let role = Cli::parse().role;
    match run(role) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("metastored: {error:#}");
            ExitCode::from(if error.is::<ConfigError>() { EXIT_USAGE } else { 1 })
        }
    }
}

fn run(role: Role) -> anyhow::Result<()> {
    match role {
        Role::Conf { role } => print!("{}", conf::text(role)),
        Role::Openapi => print!("{}", dispatcher::openapi_json()),
        Role::Restore(args) => restore::run(&args)?,
        role => return serve(role),
    }
    Ok(())
}

fn serve(role: Role) -> anyhow::Result<()> {
    // jemalloc's background threads return unused memory to the system sooner. They are enabled here and not at build
    // time, because the job guard is the same binary and must be single-threaded when it forks.
    let _ = tikv_jemalloc_ctl::background_thread::write(true);
    // On failure the connection limits are derived from the current limit, so the process is still safe.
    let _ = connection_limits::raise_descriptor_limit();
    let mut runtime = match role {
        Role::Replica(_) | Role::Etcd { .. } => roles::replica::runtime(available_parallelism()?.get()),
        _ => Builder::new_multi_thread(),
    };
    let runtime = runtime.enable_all().build()?;
    let done = runtime.block_on(async {
        match role {
            Role::Replica(boot) => roles::replica::run(&boot).await,
            Role::Dispatcher(boot) => roles::dispatcher::run(&boot).await,
            Role::Jobmaster(boot) => roles::jobmaster::run(&boot).await,
            Role::Standalone { boot, ports } => roles::standalone::run(&boot, ports).await,
            Role::Etcd { flags } => roles::etcd::run(&flags).await,
            Role::Restore(_) | Role::Conf { .. } | Role::Openapi => Ok(()),
        }
    });
    // A blocking task must not keep the process from exiting.
    runtime.shutdown_background();
    done
}
