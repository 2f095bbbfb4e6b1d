//! Tests how `icp register` presents each response of a mock dispatcher. The rows go to stdout, the reason goes to
//! stderr, and each kind of failure has its own exit code.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::process::Command;

use crate::{exit, lone, test_cluster::CommandResult};

const DIFFER: &str = r#"{"errors":["they differ"],"reason":"NOT_EQUAL","rows-left-out":3,
    "rows":[{"node":"b","file":"lib/dep.jar","state":"DIFFERENT"}]}"#;
const MISSING: &str = r#"{"errors":["no node has a file"],"reason":"CONTENT_MISSING",
    "rows":[{"node":"a","file":"*","state":"MISSING"}]}"#;
const EXISTS: &str = r#"{"errors":["EXISTS: lib:1.0 already exists"]}"#;
const READY: &str = r#"{"name":"lib","version":"1.0","status":"READY","coordinator":"a","nodes":[],"op":"o",
    "bytes":1,"files":1,"jobs":[],"rows":[{"node":"a","file":"*","state":"OK"}]}"#;

/// The status and the body of the mock's responses, in order.
const RESPONSES: [(u16, &str); 5] =
    [(200, READY), (409, DIFFER), (404, MISSING), (409, EXISTS), (409, DIFFER)];

/// Serves `RESPONSES`, and returns the request lines that it received.
fn serve_responses(listener: TcpListener) -> Vec<String> {
    let mut requests = Vec::new();
    for (status, body) in RESPONSES {
        let (stream, _) = listener.accept().unwrap();
        let mut lines = BufReader::new(stream.try_clone().unwrap()).lines();
        requests.push(lines.next().unwrap().unwrap());
        assert!(lines.any(|line| line.unwrap().is_empty()), "the request's headers are incomplete");
        let length = body.len();
        write!(&stream, "HTTP/1.1 {status} X\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}")
            .unwrap();
    }
    requests
}

fn metactl(endpoint: &str, args: &[&str]) -> CommandResult {
    let mut command = Command::new(env!("CARGO_BIN_EXE_metactl"));
    command.args(["--endpoints", endpoint]).args(args).output().unwrap().into()
}

/// Registers the mock as a dispatcher, and runs `icp register` once for each of `RESPONSES`.
fn check_responses(endpoint: &str) {
    let listener = TcpListener::bind(testkit::own_port()).unwrap();
    let address = listener.local_addr().unwrap();
    let record = format!(
        r#"{{"v":1,"roles":["dispatcher"],"rest_address":"{address}","slots":0,"version":"x","boot":"b"}}"#
    );
    assert_eq!(metactl(endpoint, &["put", "/node/d1", &record]).code, 0);
    let requests = std::thread::spawn(move || serve_responses(listener));
    let register = |flags: &[&str]| metactl(endpoint, &[&["icp", "register", "lib:1.0"], flags].concat());

    // The mock responds with READY.
    let ready = register(&["--from", "/opt/my lib++", "--nodes", "a,b", "--timeout", "7s"]);
    assert!(ready.code == 0 && ready.stderr.is_empty(), "{ready:?}");
    assert_eq!(ready.stdout, "NODE  FILE  STATE\na     *     OK\n");

    // With DIFFER.
    let CommandResult { code, stdout, stderr } = register(&[]);
    assert_eq!(
        (code, stdout.as_str()),
        (exit::FAILED, "NODE  FILE         STATE\nb     lib/dep.jar  DIFFERENT\n")
    );
    assert!(stderr.contains("they differ") && stderr.contains("3 more rows"), "{stderr}");

    // With MISSING.
    let CommandResult { code, stdout, stderr } = register(&[]);
    assert_eq!(
        (code, stdout.as_str()),
        (exit::NOT_FOUND, "NODE  FILE  STATE\na     *     MISSING\n"),
        "{stderr}"
    );

    // With EXISTS, which has no rows.
    let CommandResult { code, stdout, stderr } = register(&[]);
    assert_eq!((code, stdout.as_str()), (exit::CONFLICT, ""), "{stderr}");
    assert!(stderr.contains("already exists"), "{stderr}");

    // With DIFFER again.
    let CommandResult { code, stdout, .. } = register(&["-o", "json"]);
    assert!(
        code == exit::FAILED && stdout.lines().count() == 1 && stdout.contains("\"DIFFERENT\""),
        "{stdout}"
    );

    // The first request has the flags in its query, and the second has their defaults.
    let requests = requests.join().unwrap();
    let first = &requests[0];
    assert!(
        first.starts_with(
            "POST /icp/lib/1.0/register?nodes=a,b&timeout_ms=7000&from=%2Fopt%2Fmy%20lib%2B%2B "
        ),
        "{first}"
    );
    assert!(requests[1].contains("?nodes=all&timeout_ms=300000 "), "{}", requests[1]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_response_maps_to_a_table_an_error_message_and_an_exit_code() {
    let (_dir, replica) = lone::replica().await;
    let endpoint = replica.client_addr().to_string();
    tokio::task::spawn_blocking(move || check_responses(&endpoint)).await.unwrap();
    replica.shutdown().await;
}
