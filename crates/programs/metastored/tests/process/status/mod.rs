//! Tests the read-only job status routes (`/jobs`, `/run-async`, `/icp`, `/nodes`) that a replica serves on its client
//! port. This file holds the shared helpers.

mod access;
mod responses;

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Stdio};

use reqwest::RequestBuilder;
use serde_json::Value;
use tempfile::TempDir;
use testkit::eventually_async;

use crate::support::{HttpResponse, TIMEOUT, metastored};

/// A server process, which is killed when dropped.
struct Server {
    child: Child,
    url: String,
    log: PathBuf,
}

impl Server {
    fn start(role: &str, dir: &TempDir, name: &str, url: String, settings: &[String]) -> Self {
        let mut command = metastored(&[role, "--set", &format!("node.name={name}")]);
        command.args(settings.iter().flat_map(|setting| ["--set", setting]));
        let log = dir.path().join(format!("{name}.log"));
        let child = command.stdout(Stdio::null()).stderr(File::create(&log).unwrap()).spawn().unwrap();
        Self { child, url, log }
    }

    /// Returns the URL of `path` on this server.
    fn at(&self, path: &str) -> String {
        format!("{}{path}", self.url)
    }

    fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    async fn ready(&self, http: &reqwest::Client) {
        eventually_async(TIMEOUT, "the server is ready", || async {
            let response = http.get(self.at("/readyz")).send().await;
            if response.is_ok_and(|response| response.status() == 200) { Ok(()) } else { Err(self.log()) }
        })
        .await;
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns a client for `http://` URLs. Its CA is never used.
fn plain_client() -> reqwest::Client {
    testkit::pki::TestPki::new().http_client(None)
}

/// Sends the request and returns the status and the body. A body that is not JSON is returned as a JSON string.
async fn send(request: RequestBuilder) -> HttpResponse<Value> {
    let response = request.send().await.unwrap();
    let (status, text) = (response.status().as_u16(), response.text().await.unwrap());
    HttpResponse { status, body: serde_json::from_str(&text).unwrap_or(Value::String(text)) }
}

#[track_caller]
fn assert_error(response: HttpResponse<Value>, expected: u16, text: &str) {
    let HttpResponse { status, body } = response;
    let has_text = body["errors"][0].as_str().is_some_and(|error| error.contains(text));
    assert!(status == expected && has_text, "expected {expected} with {text:?}, got {status} {body}");
}
