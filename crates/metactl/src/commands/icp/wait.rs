//! Implements `metactl icp wait`: waits until a package is usable on the given nodes.

use std::time::{Duration, Instant};

use clap::Args;
use records::{
    Scope, UnitId, View,
    nodes::servers_line,
    packages::{Availability, NodeSelector, standing, unknown_nodes},
};
use serde_json::json;

use super::word;
use crate::{
    cli::{Globals, duration},
    exit::{CommandResult, Failure, OK, UNAVAILABLE},
    show, view,
};

const EXAMPLES: &str = "Examples:
  metactl icp create lib:1.0 lib.jar --nodes majority && metactl icp wait lib:1.0 --nodes all
  metactl icp wait lib:1.0 --nodes n1,n2 --timeout 30s

all and majority refer to the package's live target nodes. Named nodes are waited for even if they are not targets.
Exits 0 when the package is READY and PRESENT on them, 1 if it is being removed or its creation failed, 3 on a timeout,
and 5 if the package or a node is unknown.";

/// Interval between reads of the package's records.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The flags of `icp wait`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Wait {
    /// Package to wait for.
    #[arg(value_name = "NAME:VERSION")]
    unit: UnitId,
    /// Nodes that must have a copy: all, majority, or a comma-separated list of names.
    #[arg(long, default_value = "all")]
    nodes: NodeSelector,
    /// Maximum time to wait.
    #[arg(long, default_value = "5m", value_parser = duration)]
    timeout: Duration,
}

impl Wait {
    pub async fn run(self, globals: &Globals) -> CommandResult {
        let start = Instant::now();
        let first = view::load(globals, Scope::package(&self.unit)).await?;
        self.check_names(&first)?;
        let mut seen = None;
        let mut status = self.evaluate(&first, &mut seen)?;
        loop {
            if let Some(on) = status.usable() {
                if globals.json() {
                    let UnitId { name, version } = &self.unit;
                    show::json_line(
                        &json!({ "name": name, "version": version, "status": "READY", "nodes": on }),
                    )?;
                } else {
                    show::line(format_args!("{} READY on {}", self.unit, on.join(",")))?;
                }
                return Ok(OK);
            }
            let left = self.timeout.saturating_sub(start.elapsed());
            if left.is_zero() {
                return Err(Failure::unavailable(status.to_string()));
            }
            tokio::time::sleep(POLL_INTERVAL.min(left)).await;
            status = match view::load(globals, Scope::package(&self.unit)).await {
                Ok(view) => self.evaluate(&view, &mut seen)?,
                // The store may recover before the timeout.
                Err(failure) if failure.code == UNAVAILABLE => WaitStatus::Unknown(failure.to_string()),
                Err(failure) => return Err(failure),
            };
        }
    }

    fn check_names(&self, view: &View) -> Result<(), Failure> {
        if matches!(standing(view, &self.unit, &self.nodes)?, Availability::Absent) {
            return Err(Failure::not_found(format!("there is no package {}", self.unit)));
        }
        match unknown_nodes(view, &self.unit, &self.nodes)?.as_slice() {
            [] => Ok(()),
            unknown => Err(Failure::not_found(format!(
                "there is no server node {}; {}",
                unknown.join(", "),
                servers_line(view)?
            ))),
        }
    }

    /// Returns the package's status, or fails if it can never become usable. `seen` holds the operation id of the first
    /// read, which detects a package that was removed and created again.
    fn evaluate(&self, view: &View, seen: &mut Option<String>) -> Result<WaitStatus, Failure> {
        let unit = &self.unit;
        let op = view.get(&records::keys::UnitKey::new(unit))?.map(|found| found.op.clone());
        let was = seen.get_or_insert_with(|| op.clone().unwrap_or_default());
        match standing(view, unit, &self.nodes)? {
            Availability::Over { why } => Err(Failure::failed(why)),
            Availability::Absent => Err(Failure::failed(format!(
                "{unit} no longer exists: it was removed, or its creation failed"
            ))),
            _ if op.as_ref() != Some(was) => {
                Err(Failure::failed(format!("{unit} was removed and created again during the wait")))
            }
            Availability::Usable { on } => Ok(WaitStatus::Usable(on)),
            Availability::Waiting { state, present, needed, missing, .. } => {
                let missing: Vec<_> =
                    missing.iter().map(|(node, detail)| format!("{node} ({detail})")).collect();
                let on = if missing.is_empty() { "any live target".to_owned() } else { missing.join(", ") };
                Ok(WaitStatus::Waiting(format!(
                    "{unit} is {}, on {present} of {needed} nodes; not on {on}; check its progress with metactl icp status {unit}",
                    word(&state)
                )))
            }
        }
    }
}

/// The result of one poll: the nodes that have a copy, what is still missing, or why the read failed.
enum WaitStatus {
    Usable(Vec<String>),
    Waiting(String),
    Unknown(String),
}

impl WaitStatus {
    fn usable(&self) -> Option<&[String]> {
        match self {
            Self::Usable(on) => Some(on),
            Self::Waiting(_) | Self::Unknown(_) => None,
        }
    }
}

impl std::fmt::Display for WaitStatus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Usable(on) => write!(f, "on {}", on.join(",")),
            Self::Waiting(detail) => write!(f, "timed out: {detail}"),
            Self::Unknown(reason) => write!(f, "timed out, and the store is unavailable: {reason}"),
        }
    }
}
