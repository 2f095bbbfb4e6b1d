//! Implements `metactl icp register`: creates a package from files that are already on the nodes and identical on all.

use std::time::Duration;

use clap::Args;
use records::{Scope, UnitId, keys::encode_value, packages::is_coordinated};
use reqwest::Method;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout_at};

use super::{failover::CoordinatorWatch, path_of, progress::Progress};
use crate::{
    cli::{Globals, duration},
    exit::{CommandResult, FAILED, Failure, OK},
    rest::{Dispatchers, of_body},
    show, view,
};

/// Added to the request timeout, so that the dispatcher can report the timeout itself.
const RESPONSE_GRACE: Duration = Duration::from_secs(30);
/// How often the request is repeated after a loss.
const MAX_REPEATS: usize = 3;
/// Interval between reads of the package's records while waiting to repeat the request.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The flags of `icp register`.
#[derive(Debug, Args)]
pub struct Register {
    /// Package to create.
    #[arg(value_name = "NAME:VERSION")]
    unit: UnitId,
    /// Directory on each node to copy the files from [default: use the files in WORK-DIR/icp/NAME/VERSION in place]
    #[arg(long, value_name = "DIR")]
    from: Option<String>,
    /// Nodes that must have the files: all, or a comma-separated list of names.
    #[arg(long, default_value = "all")]
    nodes: String,
    /// Fail unless the files have this digest, as `icp status` shows it on another cluster.
    #[arg(long, value_name = "DIGEST")]
    expect: Option<String>,
    /// Timeout for the registration.
    #[arg(long, default_value = "5m", value_parser = duration)]
    timeout: Duration,
}

impl Register {
    pub async fn run(self, globals: &Globals) -> CommandResult {
        let (status, body) = self.send_with_failover(globals).await?;
        let response: Value = serde_json::from_str(&body).unwrap_or(Value::Null);
        let rows = rows(&response);
        if globals.json() && !response.is_null() {
            show::json_line(&response)?;
        } else if let Some(rows) = &rows {
            show::table(&["node", "file", "state"], rows)?;
        }
        if status < 300 {
            return Ok(OK);
        }
        let left_out = response["rows-left-out"].as_u64().filter(|left_out| *left_out > 0);
        if let Some(left_out) = left_out {
            eprintln!("{left_out} more rows are omitted");
        }
        let failure = of_body(status, &body);
        // Files that differ are a negative result of the comparison, so the exit code is 1 and not that of a conflict.
        if rows.is_some() && status == 409 {
            return Err(Failure::new(FAILED, failure.to_string()));
        }
        Err(failure)
    }

    /// Sends the request, and repeats it if the dispatcher or the coordinator is lost. The next coordinator then resumes
    /// the registration. Returns the status and body of the response.
    async fn send_with_failover(&self, globals: &Globals) -> Result<(u16, String), Failure> {
        let (unit, deadline) = (&self.unit, Instant::now() + self.timeout);
        let (mut watch, mut progress) = (CoordinatorWatch::new(globals, unit), Progress::new(unit));
        let check = format!("icp status {unit}");
        let (mut left, mut repeats) = (self.timeout, 0);
        loop {
            let failure = match watch.unless_lost(self.send(globals, left)).await {
                Ok(Ok((status, body))) => {
                    let failure = of_body(status, &body);
                    // The dispatcher may have resumed the first request meanwhile.
                    let is_resumed = repeats > 0 && status == 409 && body.contains("\"IN_PROGRESS\"");
                    if !is_resumed && !failure.is_node_lost() {
                        return Ok((status, body));
                    }
                    failure
                }
                Ok(Err(failure)) if failure.is_unknown() => failure,
                Ok(Err(failure)) if repeats > 0 => {
                    return Err(failure.with_note(&format!("check with metactl {check}")));
                }
                Ok(Err(failure)) => return Err(failure),
                Err(node) => Failure::unknown(format!("coordinator {node} was lost")),
            };
            repeats += 1;
            if repeats > MAX_REPEATS {
                return Err(failure.with_check_command(&check));
            }
            progress.retrying(&failure);
            if !matches!(timeout_at(deadline, self.until_uncoordinated(globals)).await, Ok(Ok(()))) {
                return Err(failure.with_check_command(&check));
            }
            left = deadline.saturating_duration_since(Instant::now());
        }
    }

    async fn send(&self, globals: &Globals, within: Duration) -> Result<(u16, String), Failure> {
        let (dispatchers, path) = (Dispatchers::find(globals).await?, self.path(within));
        let sent =
            dispatchers.send(Method::POST, &path, false, async |it| Ok(it.timeout(within + RESPONSE_GRACE)));
        let response = sent.await?;
        let status = response.status().as_u16();
        Ok((status, response.text().await.map_err(|error| Failure::unknown(error.to_string()))?))
    }

    /// Waits until the registration has ended, or its coordinator's lease has.
    async fn until_uncoordinated(&self, globals: &Globals) -> Result<(), Failure> {
        while is_coordinated(&view::load(globals, Scope::package(&self.unit)).await?, &self.unit)? {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    fn path(&self, within: Duration) -> String {
        let nodes = encode_value(&self.nodes).replace("%2C", ",");
        let mut path =
            format!("{}/register?nodes={nodes}&timeout_ms={}", path_of(&self.unit), within.as_millis());
        for (name, value) in [("from", &self.from), ("expect", &self.expect)] {
            if let Some(value) = value {
                path.push_str(&format!("&{name}={}", encode_value(value)));
            }
        }
        path
    }
}

/// Returns the NODE, FILE and STATE cells of each row, if the response has rows.
fn rows(response: &Value) -> Option<Vec<Vec<String>>> {
    let rows = response.get("rows")?.as_array()?;
    let cell = |row: &Value, name: &str| row[name].as_str().unwrap_or_default().to_owned();
    let lines = rows.iter().map(|row| ["node", "file", "state"].iter().map(|name| cell(row, name)).collect());
    Some(lines.collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_request_names_all_that_was_asked() {
        let register = Register {
            unit: "lib:1.0".parse().unwrap(),
            from: Some("/opt/my libs".into()),
            nodes: "a,b".into(),
            expect: Some("abc".into()),
            timeout: Duration::from_secs(5),
        };
        let path = register.path(register.timeout);
        assert!(path.starts_with("/icp/lib/1.0/register?nodes=a,b&timeout_ms=5000&from="), "{path}");
        assert!(path.ends_with("my%20libs&expect=abc"), "{path}");
    }

    #[test]
    fn the_rows_are_cut_out_of_both_kinds_of_answer() {
        let response =
            json!({"errors": ["x"], "rows": [{"node": "a", "file": "d.jar", "state": "DIFFERENT"}]});
        assert_eq!(rows(&response).unwrap(), [["a", "d.jar", "DIFFERENT"]]);
        assert_eq!(rows(&json!({"errors": ["x"]})), None);
    }
}
