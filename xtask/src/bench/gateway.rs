//! Calls a member through etcd's JSON gateway, which needs no gRPC client.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::Value;

/// Longer than the 7 s after which Metastore and etcd time a request out.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(8);

/// Posts `body` to `/v3/METHOD` of etcd's JSON gateway. Fails unless the status is 200.
pub(crate) fn call(address: &str, method: &str, body: &str, timeout: Duration) -> anyhow::Result<Value> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(timeout))?;
    let request = format!(
        "POST /v3/{method} HTTP/1.0\r\nHost: {address}\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").context("the response is incomplete")?;
    ensure!(head.split(' ').nth(1) == Some("200"), "{body}");
    Ok(serde_json::from_str(body)?)
}

pub(crate) fn status(address: &str) -> Option<Value> {
    call(address, "maintenance/status", "{}", CALL_TIMEOUT).ok()
}

pub(crate) fn highest_term(addresses: &[String]) -> anyhow::Result<u64> {
    let terms = addresses.iter().filter_map(|address| status(address)?["raftTerm"].as_str()?.parse().ok());
    terms.max().context("no member reports its term")
}
