//! Implements `metactl icp check`: verifies a package's checksums on every node, and optionally repairs the copies.

use std::time::Duration;

use clap::Args;
use ctl_client::{
    cli::{Globals, duration},
    client::Client,
    exit::{CommandResult, FAILED, Failure, OK},
    show,
};
use futures_util::future::join_all;
use records::PackageId;
use rest_types::{Checked, FileRow};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::register::print;

const EXAMPLES: &str = "Examples:
  metactl icp check lib:1.0                 one row per intact node, and one per damaged file
  metactl icp check lib:1.0 --repair        replace the damaged copies, then check again
  metactl icp check lib:1.0 -o json | jq '.rows[] | select(.state != \"OK\")'

States: OK, MISSING, EXTRA, CORRUPT, UNREADABLE, UNREACHABLE (the node did not respond).
Exits 0 if all copies are OK (with --repair, after the repair), 1 if not, and 4 if the package is not READY or changed
during the check.";

/// Interval between two reads of the jobs that use a damaged copy.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The flags of `icp check`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Check {
    /// Package to verify.
    #[arg(value_name = "NAME:VERSION")]
    package: PackageId,
    /// Replace damaged copies and wait for the result. A copy that jobs use is replaced after they end.
    #[arg(long)]
    repair: bool,
    /// Timeout for each node, including its repair.
    #[arg(long, default_value = "5m", value_parser = duration)]
    timeout: Duration,
}

/// The last check and, after a repair, what the first one found.
#[derive(Serialize)]
struct Report {
    #[serde(flatten)]
    checked: Checked,
    #[serde(skip_serializing_if = "Option::is_none")]
    damage: Option<Vec<FileRow>>,
}

impl Check {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        let (client, deadline) = (globals.client(), Instant::now() + self.timeout);
        let mut report = Report {
            checked: client.check_package(&self.package, self.repair, self.timeout).await?,
            damage: None,
        };
        if self.await_repairs(client, &report.checked, deadline).await {
            let mut checked = client.check_package(&self.package, false, self.timeout).await?;
            checked.repair = report.checked.repair;
            report = Report {
                checked,
                damage: Some(report.checked.rows.into_iter().filter(|row| !row.is_ok()).collect()),
            };
        }
        let rows = &report.checked.rows;
        print(globals, &report, Some(rows))?;
        if rows.is_empty() {
            eprintln!("no node holds {}: restore it with metactl icp create or import", self.package);
        }
        for (node, detail) in rows.iter().filter_map(|row| Some((&row.node, row.detail.as_ref()?))) {
            eprintln!("{node}: {}", show::plain(detail));
        }
        Ok(if report.checked.clean { OK } else { FAILED })
    }

    /// Waits until each repair of `found` has succeeded or failed, and prints how it ended. False if there is none.
    async fn await_repairs(&self, client: Client<'_>, found: &Checked, deadline: Instant) -> bool {
        let nodes: Vec<_> = found.repair.iter().flatten().map(|repair| &repair.node).collect();
        let outcomes = join_all(nodes.iter().map(|node| self.await_repair(client, node, deadline))).await;
        let has_new_source = outcomes.iter().any(Result::is_ok);
        for (&node, mut outcome) in nodes.iter().zip(outcomes) {
            if outcome.is_err() && has_new_source && Instant::now() < deadline {
                outcome = self.await_repair(client, node, deadline).await;
            }
            let rows = found.rows.iter().filter(|row| row.node == *node);
            let damage: Vec<_> = rows.map(|row| format!("{} {}", row.file, row.state)).collect();
            match outcome {
                Ok(()) => eprintln!("{node}: repaired {}", show::plain(&damage.join(", "))),
                Err(failure) => eprintln!("{node}: not repaired: {}", show::plain(&failure.to_string())),
            }
        }
        !nodes.is_empty()
    }

    async fn await_repair(&self, client: Client<'_>, node: &str, deadline: Instant) -> Result<(), Failure> {
        let (package, mut is_announced) = (&self.package, false);
        loop {
            let left = deadline.saturating_duration_since(Instant::now()).max(POLL_INTERVAL);
            let uses = client.uses(package, node).await?;
            // A pull returns when the copy is intact, and does not wait for the node's retry backoff.
            if uses == 0 && client.try_repair(package, node, left).await? {
                return Ok(());
            }
            if uses > 0 && !std::mem::replace(&mut is_announced, true) {
                eprintln!(
                    "{node}: waiting for {uses} jobs that use the damaged copy: metactl icp refs {package}"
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
