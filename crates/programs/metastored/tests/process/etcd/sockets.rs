//! Tests a member that serves clients only on a Unix socket.

use std::io::{Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixStream;

use crate::etcd::member::Member;
use crate::support::TIMEOUT;

#[test]
fn a_relative_socket_is_reused_after_a_kill_logs_client_pids_and_is_removed_at_exit() {
    let dir = tempfile::tempdir().unwrap();
    let flags = [
        // As in etcd, this names a socket file `localhost:2379` in the working directory.
        "--listen-client-urls=unix://localhost:2379",
        "--listen-peer-urls=http://127.0.0.1:0",
        // Gives the test a way to have a request denied.
        "--host-whitelist=store",
    ];
    let start = || {
        let mut member = Member::start_with(&flags, |command| {
            command.current_dir(dir.path());
        });
        assert_eq!(member.ready(), "unix://localhost:2379");
        member
    };
    let socket = dir.path().join("localhost:2379");
    // A kill leaves the socket file behind, which must not block the next start.
    start().kill();
    assert!(socket.exists());
    let mut member = start();

    // The log line for a denied request identifies the client by its process id and user id.
    for (host, status) in [("store", "200"), ("other", "403")] {
        let (mut stream, mut response) = (UnixStream::connect(&socket).unwrap(), String::new());
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        write!(stream, "GET /version HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n").unwrap();
        stream.read_to_string(&mut response).unwrap();
        assert_eq!(response.split(' ').nth(1), Some(status), "{response}");
    }
    let denial = member.wait_for("request denied");
    assert_eq!(denial["peer_pid"], std::process::id(), "{denial}");
    assert_eq!(denial["peer_uid"], dir.path().metadata().unwrap().uid(), "{denial}");
    // A clean exit removes the socket file.
    assert!(member.stop().success() && !socket.exists());
}
