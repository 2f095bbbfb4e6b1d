//! Measures the time from a SIGSTOP of the leader until a follower accepts a write. As after a loss of power, the leader
//! sends nothing and closes no connection.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

use super::gateway::call;
use crate::{servers::Servers, tools};

pub(crate) const KIND: &str = "frozen-leader"; // The name of this workload.

const FIRST_ELECTION_WAIT: Duration = Duration::from_secs(2);
/// This timeout is short, because a put that was forwarded to the frozen leader never returns.
const PUT_TIMEOUT: Duration = Duration::from_millis(150);
const RETRY_INTERVAL: Duration = Duration::from_millis(5);
const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) fn measure(servers: &Servers) -> anyhow::Result<Value> {
    sleep(FIRST_ELECTION_WAIT);
    let is_leader = |address: &String| {
        call(address, "maintenance/status", "{}", TIMEOUT)
            .is_ok_and(|status| status["leader"] == status["header"]["member_id"])
    };
    let leader = servers.addresses.iter().position(is_leader).context("no member leads")?;
    let follower = &servers.addresses[(leader + 1) % servers.addresses.len()];
    tools::output(&mut tools::program("sh", &["-c", "kill -STOP $0", &servers.pids()[leader]]))?;
    let started = Instant::now();
    let put = r#"{"key": "aw=="}"#; // The key is "k", in base64.
    while let Err(error) = call(follower, "kv/put", put, PUT_TIMEOUT) {
        ensure!(started.elapsed() < TIMEOUT, "no write has succeeded within {TIMEOUT:?}: {error:#}");
        sleep(RETRY_INTERVAL);
    }
    Ok(json!({ "pause_ms": started.elapsed().as_secs_f64() * 1000.0 }))
}
