//! Tests that the scripts' HTTP client is not killed by SIGPIPE if the server closes the connection during a request. A
//! replica can do that to a readiness probe, when it has formed the cluster and starts serving on the same port.

use std::io::Read;
use std::net::TcpListener;
use std::os::unix::process::ExitStatusExt;
use std::process::Command;

/// The length of the URL path. It is so long that the client is still writing when the server's reset arrives.
const PATH_LENGTH: usize = 4 << 20;

#[test]
fn a_script_survives_a_connection_reset_during_its_request() {
    let listener = TcpListener::bind(testkit::own_port()).unwrap();
    let address = listener.local_addr().unwrap();
    let server = std::thread::spawn(move || {
        let (mut connection, _) = listener.accept().unwrap();
        // Closing a socket with unread data resets the connection.
        let _ = connection.read(&mut [0; 1]);
    });
    let lib = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../deploy/lib.sh");
    // The request must fail, and the script must continue after it.
    let script = format!(
        "set -euo pipefail; . {lib}; path=$(printf '%0{PATH_LENGTH}d' 0)
        if http GET http://{address}/$path > /dev/null 2>&1; then exit 9; fi
        echo goes on"
    );
    let output = Command::new("bash").args(["-c", &script]).output().unwrap();
    server.join().unwrap();
    assert_eq!(output.status.signal(), None, "{output:?}");
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    assert_eq!(output.stdout, b"goes on\n");
}
