//! Implements `metactl icp register`: creates a package from files that are already on the nodes and identical on all.

use std::time::Duration;

use clap::Args;
use records::{UnitId, keys::encode_value};
use reqwest::Method;
use serde_json::Value;

use super::path_of;
use crate::{
    cli::{Globals, duration},
    exit::{CommandResult, FAILED, Failure, OK},
    rest::{Dispatchers, of_body},
    show,
};

/// Added to the request timeout, so that the dispatcher can report the timeout itself.
const RESPONSE_GRACE: Duration = Duration::from_secs(30);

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
        let dispatchers = Dispatchers::find(globals).await?;
        let (path, within) = (self.path(), self.timeout + RESPONSE_GRACE);
        let response =
            dispatchers.send(Method::POST, &path, false, async |request| Ok(request.timeout(within))).await?;
        let status = response.status().as_u16();
        let body = response.text().await.map_err(|error| {
            Failure::unavailable(format!("{error}; check with metactl icp status {}", self.unit))
        })?;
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

    fn path(&self) -> String {
        let nodes = encode_value(&self.nodes).replace("%2C", ",");
        let mut path =
            format!("{}/register?nodes={nodes}&timeout_ms={}", path_of(&self.unit), self.timeout.as_millis());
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
        let path = register.path();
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
