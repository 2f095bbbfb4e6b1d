//! Runs the server as a child of PID 1, which forwards signals, reaps orphans and releases the server's lease.

use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Command, ExitCode, ExitStatus};

use anyhow::Context as _;
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, wait};
use server_runtime::BootArgs;
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};

use super::{Release, SUPERVISED_ENV, arguments, is_supervised};

/// A shell reports a process that a signal killed as this number plus the signal's.
const SIGNAL_EXIT_BASE: i32 = 128;

/// Returns true if this process is PID 1 and is about to serve.
pub(crate) fn is_needed(boot: &BootArgs) -> bool {
    getpid() == Pid::INIT && !is_supervised() && !boot.check_config && !boot.print_config
}

/// Runs the server, releases its lease unless it stopped cleanly, and returns its exit code.
pub(crate) fn run(release: Release) -> anyhow::Result<ExitCode> {
    let status = Builder::new_current_thread().enable_io().build()?.block_on(run_server())?;
    let code = status.code().unwrap_or_else(|| SIGNAL_EXIT_BASE + status.signal().unwrap_or_default());
    let code = u8::try_from(code).unwrap_or(u8::MAX);
    if ![0, crate::EXIT_USAGE].contains(&code) {
        release(arguments());
    }
    Ok(ExitCode::from(code))
}

async fn run_server() -> anyhow::Result<ExitStatus> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let mut child_exited = signal(SignalKind::child())?;
    let mut command = Command::new(std::env::current_exe().context("failed to find this executable")?);
    // In this process group, a terminal's Ctrl-C would reach the server twice, which stops it abruptly.
    command.args(arguments()).env(SUPERVISED_ENV, "1").process_group(0);
    let server = Pid::from_child(&command.spawn().context("failed to start the server process")?);
    loop {
        let forwarded = tokio::select! {
            _ = terminate.recv() => Some(Signal::TERM),
            _ = interrupt.recv() => Some(Signal::INT),
            _ = hangup.recv() => Some(Signal::HUP),
            _ = child_exited.recv() => None,
        };
        if let Some(forwarded) = forwarded {
            // The server has not been reaped, so its PID cannot have been reused.
            let _ = kill_process(server, forwarded);
        }
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
            if pid == server {
                return Ok(ExitStatus::from_raw(status.as_raw()));
            }
        }
    }
}
