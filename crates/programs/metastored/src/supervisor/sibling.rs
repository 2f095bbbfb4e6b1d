//! Runs the supervisor as a detached process beside the server: `metastored supervisor SERVER_PID`.
//!
//! Its stdin is a socket whose other end only the server holds, so it closes however the server dies. The server sends
//! its arguments over it, each followed by NUL, and one more byte before it exits for good. The arguments are not on the
//! supervisor's command line, because scripts find the server by them.

use std::ffi::{OsStr, OsString};
use std::io::{self, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

use anyhow::{Context as _, bail};
use server_runtime::Shutdown;
use tokio::io::AsyncReadExt as _;
use tokio::task::JoinHandle;

use super::{Release, arguments, is_supervised};

/// The first argument of the supervisor process.
pub(crate) const COMMAND: &str = "supervisor";
/// Makes the process start the supervisor and exit, so that the supervisor is not a child of the server.
const DETACH: &str = "--detach";
/// Sent before an orderly exit, after which there is nothing to release.
const DISMISSED: &[u8] = b".";
/// The variables with the server's name and locked directory. Its config may name others by the time of its death.
const NAME_ENV: &str = "SUPERVISED_NODE_NAME";
const DIRECTORY_ENV: &str = "SUPERVISED_DIRECTORY";
const CONSEQUENCE: &str = "if this process is killed, failover takes node.lease";

/// The server's handle on its supervisor. Dropping it makes the supervisor exit, except after a panic, in a restart, and
/// after a failed start that leaves attempts running.
pub(crate) struct Supervisor {
    socket: UnixStream,
    shutdown: Shutdown,
    work_dir: PathBuf,
    watch: JoinHandle<()>,
}

impl Supervisor {
    /// Starts the supervisor, unless there is one. Call it before this process becomes a subreaper and would adopt it.
    pub(crate) fn start(shutdown: &Shutdown, name: &str, work_dir: PathBuf) -> Option<Self> {
        if is_supervised() {
            return None;
        }
        Self::spawn(shutdown, name, work_dir)
            .inspect_err(|error| tracing::warn!(%error, "failed to start the supervisor; {CONSEQUENCE}"))
            .ok()
    }

    /// Starts a supervisor that acts at once, for the server that this `metastored release` has the arguments of.
    pub(crate) fn start_for_dead_server(name: &str, work_dir: &Path) -> io::Result<()> {
        detach(arguments().get(1..).unwrap_or_default(), name, work_dir).map(drop)
    }

    fn spawn(shutdown: &Shutdown, name: &str, work_dir: PathBuf) -> io::Result<Self> {
        let socket = detach(&arguments(), name, &work_dir)?;
        socket.set_nonblocking(true)?;
        let mut watched = tokio::net::UnixStream::from_std(socket.try_clone()?)?;
        let watch = tokio::spawn(async move {
            // The supervisor never writes, so this returns when it has exited.
            let _ = watched.read_u8().await;
            tracing::warn!("the supervisor has exited; {CONSEQUENCE}");
        });
        Ok(Self { socket, shutdown: shutdown.clone(), work_dir, watch })
    }
}

/// Starts the supervisor of the server with these arguments. It acts when the returned socket closes.
fn detach(server: &[OsString], name: &str, work_dir: &Path) -> io::Result<UnixStream> {
    let (mut socket, theirs) = UnixStream::pair()?;
    let pid = std::process::id().to_string();
    // A symbolic link may be changed too.
    let work_dir = work_dir.canonicalize().unwrap_or_else(|_| work_dir.into());
    let status = command()
        .args([DETACH, &pid])
        .env(NAME_ENV, name)
        .env(DIRECTORY_ENV, work_dir)
        .stdin(OwnedFd::from(theirs))
        .process_group(0)
        .status()?;
    if !status.success() {
        return Err(io::Error::other(status.to_string()));
    }
    socket.write_all(&encode(server))?;
    Ok(socket)
}

/// Returns the name and the locked directory of the server, if this process is its supervisor.
pub(crate) fn supervised() -> Option<(String, PathBuf)> {
    arguments().first().filter(|first| *first == COMMAND)?;
    Some((std::env::var(NAME_ENV).ok()?, std::env::var_os(DIRECTORY_ENV)?.into()))
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        self.watch.abort();
        let has_failed = !self.shutdown.token().is_cancelled();
        let leaves_attempts = has_failed && jobmaster::has_running_attempts(&self.work_dir);
        if std::thread::panicking() || self.shutdown.is_restart() || leaves_attempts {
            return;
        }
        // This fails only if the supervisor has exited.
        let _ = self.socket.write_all(DISMISSED);
    }
}

/// Runs the supervisor process. `args` are those after [`COMMAND`].
pub(crate) fn run(args: impl Iterator<Item = OsString>, release: Release) -> anyhow::Result<ExitCode> {
    match args.collect::<Vec<_>>().as_slice() {
        [detach, pid] if detach == DETACH => drop(command().arg(pid).spawn().context("failed to detach")?),
        [_pid] => {
            // Signals to the server's terminal or process group must not reach the supervisor.
            let _ = rustix::process::setsid();
            let mut received = Vec::new();
            io::stdin().read_to_end(&mut received).context("failed to wait for the server's exit")?;
            if let Some(arguments) = decode(&received) {
                release(arguments);
            }
        }
        _ => bail!("{COMMAND} is an internal command: a dispatcher or a node starts it"),
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the command that runs this program as a supervisor, even if its file has been replaced.
fn command() -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("metastored").arg(COMMAND).stdout(Stdio::null());
    command
}

fn encode(arguments: &[OsString]) -> Vec<u8> {
    arguments.iter().flat_map(|argument| argument.as_bytes().iter().copied().chain([0])).collect()
}

/// Returns the server's arguments, or `None` if it has dismissed the supervisor.
fn decode(received: &[u8]) -> Option<Vec<OsString>> {
    let arguments = received.strip_suffix(&[0])?.split(|byte| *byte == 0);
    Some(arguments.map(|argument| OsStr::from_bytes(argument).to_owned()).collect())
}
