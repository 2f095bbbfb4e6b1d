//! Cooperates with a service manager: systemd's `Type=notify`, SIGHUP as a reload, and the journal's priorities.

use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::LazyLock;
use std::time::Duration;

use rustix::process::{Signal, getpid, kill_process};
use tokio::signal::unix::{SignalKind, signal};
use tracing::Level;

/// Sends `READY=1` to the socket in `NOTIFY_SOCKET`, if that is set.
pub fn ready() {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET").filter(|socket| !socket.is_empty()) else { return };
    if let Err(error) = send(&socket, b"READY=1\n") {
        tracing::warn!(%error, ?socket, "failed to send the readiness notification to the service manager");
    }
}

/// True if the service manager is to be notified once the process has its ports and directories, without a quorum.
pub fn reports_start() -> bool {
    std::env::var_os("METASTORE_NOTIFY").is_some_and(|value| value == "started")
}

/// Reports that the process now waits only for other processes, if [`reports_start`].
pub fn started() {
    if reports_start() {
        ready();
    }
}

/// Makes SIGHUP reload the TLS files. It would otherwise end the process, which systemd counts as a clean exit. A process
/// in the foreground still stops when its terminal hangs up.
pub fn reload_on_hangup() -> io::Result<()> {
    let has_terminal = || std::fs::File::open("/dev/tty").is_ok();
    let ends_with_terminal = has_terminal() && !ignores_hangup();
    let mut hangup = signal(SignalKind::hangup())?;
    tokio::spawn(async move {
        while hangup.recv().await.is_some() {
            let _ = tokio::task::spawn_blocking(tls_kit::reload_all).await;
            // The kernel may signal a moment before it takes the terminal away.
            tokio::time::sleep(Duration::from_millis(100)).await;
            if ends_with_terminal && !has_terminal() {
                let _ = kill_process(getpid(), Signal::TERM);
                return;
            }
            tracing::info!("received SIGHUP; reloaded any TLS files; other settings need a restart");
        }
    });
    Ok(())
}

/// True under `nohup`. SIGHUP is the lowest bit of the mask.
fn ignores_hangup() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok()).is_some_and(|mask| mask & 1 == 1)
}

/// The prefix that gives a line of stderr its priority in the journal. Empty unless stderr is the journal.
pub(crate) fn stderr_priority(level: Level) -> &'static str {
    static IS_JOURNAL: LazyLock<bool> = LazyLock::new(|| is_journal("/proc/self/fd/2"));
    if *IS_JOURNAL { priority(level) } else { "" }
}

/// The prefix that makes a line of stderr an error in the journal. Empty unless stderr is the journal.
pub fn error_priority() -> &'static str {
    stderr_priority(Level::ERROR)
}

/// Like [`stderr_priority`], for stdout.
pub(crate) fn stdout_priority(level: Level) -> &'static str {
    static IS_JOURNAL: LazyLock<bool> = LazyLock::new(|| is_journal("/proc/self/fd/1"));
    if *IS_JOURNAL { priority(level) } else { "" }
}

/// Children inherit `JOURNAL_STREAM` although their output may go elsewhere, so it names the stream.
fn is_journal(stream: &str) -> bool {
    let identity = std::fs::metadata(stream).map(|stream| format!("{}:{}", stream.dev(), stream.ino()));
    std::env::var("JOURNAL_STREAM").is_ok_and(|journal| identity.is_ok_and(|own| own == journal))
}

fn priority(level: Level) -> &'static str {
    match level {
        Level::ERROR => "<3>",
        Level::WARN => "<4>",
        Level::INFO => "<6>",
        _ => "<7>",
    }
}

fn send(socket: &OsStr, message: &[u8]) -> io::Result<()> {
    let address = match socket.as_bytes() {
        // A leading `@` selects Linux's abstract socket namespace.
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(message, &address).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn heard(socket: &UnixDatagram) -> Vec<u8> {
        let mut message = [0; 64];
        let length = socket.recv(&mut message).unwrap();
        message[..length].to_vec()
    }

    #[test]
    fn sockets_in_the_file_system_and_beside_it_hear_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let socket = UnixDatagram::bind(&path).unwrap();
        send(path.as_os_str(), b"READY=1\n").unwrap();
        assert_eq!(heard(&socket), b"READY=1\n");
        let name = format!("metastore-test-{}", std::process::id());
        let socket = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
        send(OsStr::new(&format!("@{name}")), b"READY=1\n").unwrap();
        assert_eq!(heard(&socket), b"READY=1\n");
        drop(socket);
        assert!(send(OsStr::new("/nowhere/notify"), b"x").is_err());
    }
}
