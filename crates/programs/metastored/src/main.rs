//! The server binary. It parses the command line, loads the config, starts logging and runs one of five roles.

mod allocator;
mod args;
mod conf;
mod restore;
mod roles;
mod salvage;
mod status;
mod supervisor;

use std::ffi::OsString;
use std::process::ExitCode;
use std::thread::available_parallelism;

use clap::Parser as _;
use server_runtime::{ConfigError, service};
use tokio::runtime::Builder;

use crate::args::{Cli, Role};
use crate::supervisor::{parent, sibling};

/// Exit code for an invalid config or command line. Nothing was started.
const EXIT_USAGE: u8 = 2;

fn main() -> ExitCode {
    server_runtime::version::set(env!("METASTORE_VERSION"));
    // Check for the job guard first, because it must fork before any thread is started.
    let mut arguments = std::env::args_os().skip(1);
    let done = match arguments.next().as_ref().and_then(|first| first.to_str()) {
        Some("guard") => return jobmaster::guard::main(arguments),
        Some(sibling::COMMAND) => sibling::run(arguments, release),
        _ => match Cli::parse().role {
            Role::Dispatcher(boot) | Role::Jobmaster(boot) if parent::is_needed(&boot) => {
                parent::run(release)
            }
            role => run(role).map(|()| ExitCode::SUCCESS),
        },
    };
    done.unwrap_or_else(|error| {
        eprintln!("{}metastored: {error:#}", service::error_priority());
        ExitCode::from(if error.is::<ConfigError>() { EXIT_USAGE } else { 1 })
    })
}

/// Runs `metastored release` for the dead server that had these arguments.
fn release(server: Vec<OsString>) {
    let command = ["metastored", "release"].map(OsString::from);
    let parsed = Cli::try_parse_from(command.into_iter().chain(server));
    match parsed.map_err(anyhow::Error::from).and_then(|cli| run(cli.role)) {
        Ok(()) => {}
        Err(error) if tracing::enabled!(tracing::Level::WARN) => tracing::warn!("{error:#}"),
        // Logging has not started if the config has become invalid.
        Err(error) => eprintln!("metastored release: {error:#}"),
    }
}

fn run(role: Role) -> anyhow::Result<()> {
    match role {
        Role::Conf { role } => print!("{}", conf::text(role)),
        Role::Openapi => print!("{}", dispatcher::openapi_json()),
        Role::Restore(args) => restore::run(&args)?,
        Role::Salvage(args) => salvage::run(&args)?,
        role => return serve(role),
    }
    Ok(())
}

fn serve(role: Role) -> anyhow::Result<()> {
    // jemalloc's background threads return unused memory to the system sooner. They are enabled here and not at build
    // time, because the job guard is the same binary and must be single-threaded when it forks.
    let _ = tikv_jemalloc_ctl::background_thread::write(true);
    // On failure the connection limits are derived from the current limit, so the process is still safe.
    let _ = connections::raise_descriptor_limit();
    let mut runtime = match role {
        Role::Replica(_) | Role::Etcd { .. } => roles::replica::runtime(available_parallelism()?.get()),
        Role::Release(_) => Builder::new_current_thread(),
        _ => Builder::new_multi_thread(),
    };
    let runtime = runtime.enable_all().build()?;
    let done = runtime.block_on(async {
        service::reload_on_hangup()?;
        match role {
            Role::Replica(boot) => roles::replica::run(&boot).await,
            Role::Dispatcher(boot) => Box::pin(roles::dispatcher::run(&boot)).await,
            Role::Jobmaster(boot) => roles::jobmaster::run(&boot).await,
            Role::Standalone { boot, ports } => Box::pin(roles::standalone::run(&boot, ports)).await,
            Role::Etcd { flags } => roles::etcd::run(&flags).await,
            Role::Release(role) => roles::release::run(&role).await,
            Role::Restore(_) | Role::Salvage(_) | Role::Conf { .. } | Role::Openapi => Ok(()),
        }
    });
    // A blocking task must not keep the process from exiting.
    runtime.shutdown_background();
    done
}
