//! Compares our HTTP responses with those of a real etcd, which `testdata/etcd-3.7.3/record.sh` recorded.

use crate::etcd::member::{FREE_PORT_FLAGS, Member};
use crate::support::http_request;

/// Replays the recorded requests in order and asserts that the responses match. Each recorded exchange has a line
/// `== METHOD PATH`, a line with the status and content type, and the body.
pub(crate) fn compare(client: &str, recorded: &str) {
    for exchange in recorded.split("== ").skip(1) {
        let (request, response) = exchange.split_once('\n').unwrap();
        let (method, path) = request.split_once(' ').unwrap();
        let (head, body) = http_request(client, method, path, "*/*");
        let status = head.split(' ').nth(1).unwrap();
        let content_type =
            head.lines().find_map(|line| line.strip_prefix("content-type: ")).unwrap_or("none");
        let ours = format!("{status} {content_type}\n{}", sort_checks(&body));
        // We report version 3.7.0. Patch releases do not differ in anything else that is compared here.
        let theirs = response.replace("3.7.3", "3.7.0");
        assert_eq!(ours.trim_end(), theirs.trim_end(), "{request}");
    }
}

/// Sorts the lines of a verbose health check by name, as in the recording. etcd returns them in any order.
fn sort_checks(body: &str) -> String {
    let (mut checks, rest): (Vec<_>, Vec<_>) = body.lines().partition(|line| line.starts_with('['));
    // The name follows the prefix `[+]` or `[-]`.
    checks.sort_by_key(|line| line[3..].to_owned());
    [checks, rest].concat().join("\n")
}

#[test]
fn probes_and_version_respond_as_in_etcd() {
    let dir = tempfile::tempdir().unwrap();
    let flags = ["--data-dir", dir.path().to_str().unwrap(), "--listen-metrics-urls=http://127.0.0.1:0"];
    let member = &mut Member::start(&[FREE_PORT_FLAGS, &flags].concat());
    let client = member.ready();
    compare(&client, include_str!("../../../testdata/etcd-3.7.3/http.txt"));
}
