//! Reads the processes of this machine from `/proc`.

use std::sync::mpsc;
use std::time::Duration;
use std::{fs, thread};

/// How long the command line of another program may take to read.
const READ_TIMEOUT: Duration = Duration::from_millis(200);

/// The ids of the processes that may be ours, in ascending order.
pub(crate) fn candidates() -> impl Iterator<Item = i32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let mut pids: Vec<_> = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    pids.sort_unstable();
    pids.into_iter().filter(|pid| may_be_ours(*pid))
}

/// False for another program that is stuck with its memory map locked, whose command line cannot be read. The thread that
/// finds this out stays blocked until this short-lived process exits.
pub(crate) fn may_be_ours(pid: i32) -> bool {
    if fs::read(format!("/proc/{pid}/comm")).is_ok_and(|name| name == b"metastored\n") {
        return true;
    }
    // A wrapper may have started the server under another name.
    let (sender, receiver) = mpsc::channel();
    let reader = thread::Builder::new().spawn(move || sender.send(command_line(pid)));
    reader.is_err() || receiver.recv_timeout(READ_TIMEOUT).is_ok()
}

/// The arguments of a process, each followed by a space. Empty if it has ended.
pub(crate) fn command_line(pid: i32) -> String {
    String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default()).replace('\0', " ")
}

/// Whether what is left of a process may still hold its ports and files. Its threads release them after the command
/// line is gone, while a zombie holds nothing.
pub(crate) fn is_dying(pid: i32) -> bool {
    let Ok(stat) = fs::read_to_string(format!("/proc/{pid}/stat")) else { return false };
    let threads = fs::read_dir(format!("/proc/{pid}/task")).map_or(0, Iterator::count);
    command_line(pid).is_empty() && (!stat.contains(") Z ") || threads > 1)
}

/// Whether this very process listens on `port`.
pub(crate) fn listens(pid: i32, port: u16) -> bool {
    let tables =
        ["tcp", "tcp6"].map(|name| fs::read_to_string(format!("/proc/{pid}/net/{name}")).unwrap_or_default());
    let sockets = listening_sockets(&tables.concat(), port);
    let files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    let mut targets = files.filter_map(|file| fs::read_link(file.path()).ok());
    targets.any(|target| sockets.iter().any(|socket| target.as_os_str() == socket.as_str()))
}

/// The link targets of the sockets that listen on `port`, from the text of `/proc/net/tcp`.
fn listening_sockets(table: &str, port: u16) -> Vec<String> {
    const LISTEN: &str = "0A";
    let suffix = format!(":{port:04X}");
    let socket = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, local, _, LISTEN, _, _, _, _, _, inode, ..] if local.ends_with(&suffix) => {
            Some(format!("socket:[{inode}]"))
        }
        _ => None,
    };
    table.lines().filter_map(socket).collect()
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::process::Command;

    use super::*;

    #[test]
    fn a_port_counts_only_for_the_process_that_listens_on_it() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let mut other = Command::new("sleep").arg("60").spawn().unwrap();
        let pid = other.id().cast_signed();
        testkit::eventually(std::time::Duration::from_secs(60), "the other program runs", || {
            Some(()).filter(|()| command_line(pid) == "sleep 60 ").ok_or_else(|| command_line(pid))
        });
        let found = [listens(std::process::id().cast_signed(), port), listens(pid, port)];
        other.kill().unwrap();
        other.wait().unwrap();
        assert_eq!(found, [true, false]);
        assert!(!is_dying(pid) && command_line(pid).is_empty());
    }
}
