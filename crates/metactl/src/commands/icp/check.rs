//! Implements `metactl icp check`: verifies a package's checksums on every node, and optionally repairs the copies.

use std::time::Duration;

use clap::Args;
use futures_util::future::join_all;
use records::{
    Scope, UnitId,
    keys::{encode_value, uses_on},
};
use reqwest::{Method, StatusCode};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::path_of;
use crate::{
    cli::{Globals, duration},
    exit::{CommandResult, FAILED, Failure, OK},
    rest::{Dispatchers, json as response_json, success},
    show, view,
};

const EXAMPLES: &str = "Examples:
  metactl icp check lib:1.0                 one row per intact node, and one per damaged file
  metactl icp check lib:1.0 --repair        replace the damaged copies, then check again
  metactl icp check lib:1.0 -o json | jq '.rows[] | select(.state != \"OK\")'

States: OK, MISSING, EXTRA, CORRUPT, UNREADABLE, UNREACHABLE (the node did not respond).
Exits 0 if all copies are OK (with --repair, after the repair), 1 if not, and 4 if the package is not READY or changed
during the check.";

/// Added to the request timeout, so that the dispatcher can report a node's timeout itself.
const RESPONSE_GRACE: Duration = Duration::from_secs(5);

/// Interval between two reads of the jobs that use a damaged copy.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The flags of `icp check`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Check {
    /// Package to verify.
    #[arg(value_name = "NAME:VERSION")]
    unit: UnitId,
    /// Replace damaged copies and wait for the result. A copy that jobs use is replaced after they end.
    #[arg(long)]
    repair: bool,
    /// Timeout for each node, including its repair.
    #[arg(long, default_value = "5m", value_parser = duration)]
    timeout: Duration,
}

impl Check {
    pub async fn run(self, globals: &Globals) -> CommandResult {
        let dispatchers = Dispatchers::find(globals).await?;
        let deadline = Instant::now() + self.timeout;
        let mut report = self.check(&dispatchers, self.repair).await?;
        if self.repair && self.await_repairs(globals, &dispatchers, &report, deadline).await {
            let found = std::mem::replace(&mut report, self.check(&dispatchers, false).await?);
            report["repair"] = found["repair"].clone();
            report["damage"] = items(&found["rows"]).filter(|row| row["state"] != "OK").cloned().collect();
        }
        if globals.json() {
            show::json_line(&report)?;
        } else {
            show::table(&["node", "file", "state"], &rows(&report))?;
        }
        if items(&report["rows"]).next().is_none() {
            eprintln!("no node holds {}: restore it with metactl icp create or import", self.unit);
        }
        for row in items(&report["rows"]) {
            if let Some(detail) = row["detail"].as_str() {
                eprintln!("{}: {}", text(&row["node"]), show::plain(detail));
            }
        }
        Ok(if report["clean"] == true { OK } else { FAILED })
    }

    async fn check(&self, dispatchers: &Dispatchers, repair: bool) -> Result<Value, Failure> {
        let path =
            format!("{}/check?repair={repair}&timeout_ms={}", path_of(&self.unit), self.timeout.as_millis());
        let limit = self.timeout + RESPONSE_GRACE;
        // The check is idempotent, so it can be retried on another dispatcher.
        response_json(dispatchers.call(Method::POST, &path, true, async |it| Ok(it.timeout(limit))).await?)
            .await
    }

    /// Waits until each repair of `report` has succeeded or failed, and prints how it ended. False if there is none.
    async fn await_repairs(
        &self,
        globals: &Globals,
        dispatchers: &Dispatchers,
        report: &Value,
        deadline: Instant,
    ) -> bool {
        let nodes: Vec<String> = items(&report["repair"]).map(|repair| text(&repair["node"])).collect();
        let repair = async |node: &String| self.await_repair(globals, dispatchers, node, deadline).await;
        let outcomes = join_all(nodes.iter().map(&repair)).await;
        let has_new_source = outcomes.iter().any(Result::is_ok);
        for (node, mut outcome) in nodes.iter().zip(outcomes) {
            if outcome.is_err() && has_new_source && Instant::now() < deadline {
                outcome = repair(node).await;
            }
            let damage = rows(report).into_iter().filter(|row| row[0] == *node).map(|row| row[1..].join(" "));
            match outcome {
                Ok(()) => {
                    eprintln!("{node}: repaired {}", show::plain(&damage.collect::<Vec<_>>().join(", ")))
                }
                Err(failure) => eprintln!("{node}: not repaired: {}", show::plain(&failure.to_string())),
            }
        }
        !nodes.is_empty()
    }

    async fn await_repair(
        &self,
        globals: &Globals,
        dispatchers: &Dispatchers,
        node: &str,
        deadline: Instant,
    ) -> Result<(), Failure> {
        let unit = &self.unit;
        let mut is_announced = false;
        loop {
            let left = deadline.saturating_duration_since(Instant::now()).max(POLL_INTERVAL);
            let uses = view::load(globals, Scope::package(unit)).await?.count(&uses_on(unit, node))?;
            if uses == 0 {
                // A pull returns when the copy is intact, and does not wait for the node's retry backoff.
                let path = format!(
                    "{}/pull?node={}&timeout_ms={}",
                    path_of(unit),
                    encode_value(node),
                    left.as_millis()
                );
                let pulled = dispatchers
                    .send(Method::POST, &path, true, async |it| Ok(it.timeout(left + RESPONSE_GRACE)))
                    .await?;
                // 503: a job that has just ended still holds the copy.
                if pulled.status() != StatusCode::SERVICE_UNAVAILABLE {
                    return success(pulled).await.map(drop);
                }
            } else if !std::mem::replace(&mut is_announced, true) {
                eprintln!(
                    "{node}: waiting for {uses} jobs that use the damaged copy: metactl icp refs {unit}"
                );
            }
            if Instant::now() >= deadline {
                let text = format!(
                    "timed out after {:?}; the node repairs the copy once no job uses it",
                    self.timeout
                );
                return Err(Failure::unavailable(text));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn rows(response: &Value) -> Vec<Vec<String>> {
    let rows = response["rows"].as_array().map(Vec::as_slice).unwrap_or_default();
    rows.iter().map(|row| ["node", "file", "state"].map(|name| text(&row[name])).to_vec()).collect()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}
