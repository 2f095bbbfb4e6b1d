//! Fetches and formats the reconcilers' status, for `cluster status`.

use std::collections::BTreeSet;

use records::{View, keys::NodeKey};
use reqwest::Method;
use serde_json::Value;

use crate::{
    cli::Globals,
    exit::Failure,
    rest::{self, Dispatchers},
    show,
};

/// Returns the status of every reconciler, which one dispatcher collects from all processes. A process that cannot be
/// reached adds a warning, so that the rest of the summary is still printed.
pub async fn reconcilers(
    globals: &Globals,
    view: &View,
    warnings: &mut Vec<String>,
) -> Result<Vec<Value>, Failure> {
    if !view.all::<NodeKey>()?.iter().any(|(_, node)| node.is_dispatcher()) {
        return Ok(Vec::new());
    }
    let request = async {
        let dispatchers = Dispatchers::find(globals).await?;
        rest::json(dispatchers.simple(Method::GET, "/reconcilers", globals.command_timeout).await?).await
    };
    let response = match request.await {
        Ok(response) => response,
        Err(failure) => {
            warnings.push(format!("failed to get the reconciler status: {failure}"));
            return Ok(Vec::new());
        }
    };
    for process in response["unreachable"].as_array().into_iter().flatten() {
        let text = |name: &str| process[name].as_str().unwrap_or_default().to_owned();
        warnings.push(format!(
            "{} {}: failed to get its reconciler status: {}",
            text("role"),
            text("node"),
            text("error")
        ));
    }
    let rows = response["reconcilers"].as_array().cloned().unwrap_or_default();
    let skipped = rows.iter().filter_map(|row| row["left-aside"].as_object()).flatten();
    // Every dispatcher reports the same skipped records, so they are deduplicated.
    let skipped: BTreeSet<(&String, &str)> =
        skipped.map(|(record, reason)| (record, reason.as_str().unwrap_or_default())).collect();
    warnings.extend(skipped.into_iter().map(|(record, reason)| format!("{record} is skipped: {reason}")));
    Ok(rows)
}

/// Formats one row. The action counts are totals since the process started; the duration is that of the last pass.
pub fn reconciler_row(result: &Value) -> Vec<String> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let last_run = result["last-run"].as_u64();
    let actions = result["did"].as_object().into_iter().flatten();
    let error = &result["last-error"];
    vec![
        text(&result["node"]),
        text(&result["name"]),
        last_run.map(show::time).unwrap_or_default(),
        last_run.map(|_| format!("{}ms", result["took-ms"])).unwrap_or_default(),
        actions.map(|(kind, count)| format!("{kind}={count}")).collect::<Vec<_>>().join(","),
        error["at"]
            .as_u64()
            .map(|at| format!("{} {}", show::time(at), text(&error["text"])))
            .unwrap_or_default(),
    ]
}
