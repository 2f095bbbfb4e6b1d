//! Implements `metactl icp pull`: fetches a package to a node before a job needs it.

use std::time::Duration;

use clap::Args;
use records::{UnitId, keys::encode_value, names::check_node};
use reqwest::Method;

use super::path_of;
use crate::{
    cli::{Globals, duration},
    exit::{CommandResult, OK},
    rest::{Dispatchers, json as response_json},
    show,
};

const EXAMPLES: &str = "Examples:
  metactl icp pull lib:1.0 --node n3        returns when the copy is PRESENT
  metactl icp pull lib:1.0 --node n3 --timeout 30m

Exits 3 if no node has a copy or on a timeout, 4 if the package is not READY, and 5 if the package or node is unknown.";

/// Added to the request timeout, so that the dispatcher can report the timeout itself.
const RESPONSE_GRACE: Duration = Duration::from_secs(10);

/// The flags of `icp pull`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Pull {
    /// Package to fetch.
    #[arg(value_name = "NAME:VERSION")]
    unit: UnitId,
    /// Server node that fetches the package.
    #[arg(long, value_parser = node_name)]
    node: String,
    /// Timeout for the fetch.
    #[arg(long, default_value = "5m", value_parser = duration)]
    timeout: Duration,
}

/// Checks the name of a node.
pub fn node_name(text: &str) -> Result<String, String> {
    check_node(text).map(|()| text.to_owned()).map_err(|rejection| rejection.text)
}

impl Pull {
    pub async fn run(self, globals: &Globals) -> CommandResult {
        let dispatchers = Dispatchers::find(globals).await?;
        let path = format!(
            "{}/pull?node={}&timeout_ms={}",
            path_of(&self.unit),
            encode_value(&self.node),
            self.timeout.as_millis()
        );
        let limit = self.timeout + RESPONSE_GRACE;
        // A pull is idempotent, so it can be retried on another dispatcher.
        let response = dispatchers.call(Method::POST, &path, true, async |it| Ok(it.timeout(limit))).await?;
        let response = response_json(response).await?;
        if globals.json() {
            show::json_line(&response)?;
        } else {
            show::line(format_args!(
                "{} {} on {}",
                self.unit,
                response["status"].as_str().unwrap_or("PRESENT"),
                self.node
            ))?;
        }
        Ok(OK)
    }
}
