//! Tests which accounts of the host a cluster serves if it is not secured. The clients are curl under other uids.

use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use serde_json::Value;
use tempfile::TempDir;
use testkit::{Missing, eventually};

use crate::support::{Standalone, TIMEOUT};

const ROOT: u32 = 0;
const OTHER: u32 = 23456;
const JOB_USER: u32 = 23457;
const REMEDY: &str = "security.insecure = true";
const PUT: &str = r#"{"key":"YQ==","value":"Yg=="}"#;

struct Server {
    process: Standalone,
    directory: TempDir,
}

impl Server {
    fn start(settings: &[&str]) -> Option<Self> {
        if !rustix::process::geteuid().is_root() {
            testkit::skip(Missing::Root);
            return None;
        }
        if testkit::lacks_program("curl") {
            return None;
        }
        let directory = testkit::sandbox::readable_directory();
        let process = Standalone::start_with(directory.path(), settings);
        process.faults.injects(&format!("not uid {OTHER}"));
        Some(Self { process, directory })
    }

    /// Returns the first `HOST:PORT` after `field` in a JSON response or in the log.
    fn address_after(text: &str, field: &str) -> String {
        let rest = text.split_once(field).unwrap_or_else(|| panic!("no {field} in {text}")).1;
        rest.split(['"', ' ']).next().unwrap().to_owned()
    }

    fn node(&self) -> String {
        let record = curl(ROOT, &format!("{}/kv//node/standalone", self.process.client), &[]);
        Self::address_after(&record.replace('\\', ""), r#""node_address":""#)
    }

    /// Calls a route of the JSON gateway.
    fn call(&self, uid: u32, route: &str, body: &str, token: &str) -> String {
        let url = format!("{}/v3/{route}", self.process.client);
        curl(uid, &url, &["--data", body, "--header", &format!("authorization: {token}")])
    }

    /// Returns the responses to a request on each kind of route.
    fn responses(&self, uid: u32) -> Vec<String> {
        let Standalone { client, rest, .. } = &self.process;
        vec![
            self.call(uid, "kv/put", PUT, ""),
            curl(uid, &format!("{client}/kv/a"), &[]),
            curl(uid, &format!("{client}/nodes"), &[]),
            curl(uid, &format!("{rest}/jobs"), &[]),
            curl(uid, &format!("{rest}/ui/"), &[]),
            curl(uid, &format!("{}/reconcilers", self.node()), &[]),
        ]
    }
}

/// Returns the response with its head.
fn curl(uid: u32, url: &str, flags: &[&str]) -> String {
    let mut command = Command::new("curl");
    command.args(["-q", "--silent", "--include", "--noproxy", "*", "--max-time", "60", url]).args(flags);
    String::from_utf8_lossy(&command.uid(uid).gid(uid).output().unwrap().stdout).into_owned()
}

#[track_caller]
fn assert_served(response: &str) {
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
}

#[track_caller]
fn assert_rejected(response: &str) {
    assert!(response.starts_with("HTTP/1.1 403") && response.contains(REMEDY), "{response}");
}

#[test]
fn another_account_gets_only_probes_and_metrics() {
    let Some(server) = Server::start(&[]) else { return };
    let Standalone { client, rest, .. } = &server.process;
    server.responses(ROOT).iter().for_each(|response| assert_served(response));
    server.responses(OTHER).iter().for_each(|response| assert_rejected(response));

    let grpc = ["--http2-prior-knowledge", "--header", "content-type: application/grpc", "--data", ""];
    let response = curl(OTHER, &format!("{client}/etcdserverpb.KV/Range"), &grpc);
    assert!(response.contains("grpc-status: 7") && response.contains("security.insecure"), "{response}");

    curl(OTHER, &Server::address_after(&server.process.log(), " peer="), &[]);
    eventually(TIMEOUT, "the rejection on the peer port", || {
        let log = server.process.log();
        if log.contains("rejected a peer connection of another account") { Ok(()) } else { Err(log) }
    });

    for port in [client, rest, &server.node()] {
        for path in ["livez", "metrics"] {
            assert_served(&curl(OTHER, &format!("{port}/{path}"), &[]));
        }
        let readiness = curl(OTHER, &format!("{port}/readyz"), &[]);
        assert!(readiness.starts_with("HTTP/1.1 ") && !readiness.contains(REMEDY), "{readiness}");
    }
    assert_served(&curl(OTHER, &format!("{client}/health"), &[]));
    assert_served(&curl(OTHER, &format!("{rest}/metrics/targets"), &[]));

    for packages in ["work/icp", "work/icp-store"] {
        assert_eq!(server.directory.path().join(packages).metadata().unwrap().mode() & 0o777, 0o700);
    }
}

#[test]
fn security_insecure_serves_every_account() {
    let Some(server) = Server::start(&["security.insecure=true"]) else { return };
    server.responses(OTHER).iter().for_each(|response| assert_served(response));
}

#[test]
fn the_user_of_sandboxed_jobs_is_served() {
    let user = format!("job.sandbox.user={JOB_USER}:{JOB_USER}");
    let Some(server) = Server::start(&["job.sandbox.mode=confined", &user]) else { return };
    server.responses(JOB_USER).iter().for_each(|response| assert_served(response));
    server.responses(OTHER).iter().for_each(|response| assert_rejected(response));
}

#[test]
fn store_authentication_opens_only_the_client_port_to_other_accounts() {
    let Some(server) = Server::start(&[]) else { return };
    // The dispatcher and the node have no store user.
    server.process.faults.injects("user name is empty");
    let root = r#"{"name":"root","password":"secret"}"#;
    assert_served(&server.call(ROOT, "auth/user/add", root, ""));
    assert_served(&server.call(ROOT, "auth/user/grant", r#"{"user":"root","role":"root"}"#, ""));
    assert_served(&server.call(ROOT, "auth/enable", "{}", ""));

    assert!(server.call(OTHER, "kv/put", PUT, "").contains("user name is empty"));
    let login = server.call(OTHER, "auth/authenticate", root, "");
    let login: Value = serde_json::from_str(login.split_once("\r\n\r\n").unwrap().1).unwrap();
    let token = login["token"].as_str().unwrap();
    assert_served(&server.call(OTHER, "kv/put", PUT, token));
    assert!(!curl(OTHER, &format!("{}/ui/", server.process.rest), &[]).starts_with("HTTP/1.1 200"));

    assert_served(&server.call(ROOT, "auth/disable", "{}", token));
    assert_rejected(&server.call(OTHER, "kv/put", PUT, token));
}
