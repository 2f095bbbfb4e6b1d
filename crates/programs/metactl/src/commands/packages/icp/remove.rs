//! Implements `metactl icp remove`: removes a package, or previews the removal.

use std::time::Duration;

use clap::Args;
use ctl_client::{
    cli::{Globals, duration},
    exit::{CONFLICT, CommandResult, Failure, NOT_FOUND, OK},
    show::{self, word},
};
use records::{PackageId, packages::Preview};
use serde_json::json;

use super::refs;

const EXAMPLES: &str = "Examples:
  metactl icp remove lib:1.0 --dry-run      preview the removal
  metactl icp remove lib:1.0                remove it in the background once no job uses it
  metactl icp remove lib:1.0 --wait --timeout 10m
  metactl icp remove lib:1.0 --force        remove it now, ending the jobs that use it

While a schedule or a deployment holds the package, only --force removes it. A package that is gone already is no error.
If the removal has to wait or is rejected, the package's references are printed as by metactl icp refs.";

/// The flags of `icp remove`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Remove {
    /// Package to remove.
    #[arg(value_name = "NAME:VERSION")]
    package: PackageId,
    /// Remove the package immediately, even if a schedule or a deployment holds it, and end the jobs that use it.
    #[arg(long)]
    force: bool,
    /// Wait until the package is deleted from every node.
    #[arg(long)]
    wait: bool,
    /// Maximum time to wait with --wait.
    #[arg(long, default_value = "5m", value_parser = duration, requires = "wait")]
    timeout: Duration,
    /// Print what the removal would do, without changing anything.
    #[arg(long, conflicts_with = "wait")]
    dry_run: bool,
}

impl Remove {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        if self.dry_run {
            return self.print_preview(globals).await;
        }
        let removal = match globals.client().remove_package(&self.package, self.force).await {
            Ok(Some(removal)) => removal,
            Ok(None) => return self.print_absent(globals),
            Err(failure)
                if failure.code == NOT_FOUND && globals.client().is_absent(&self.package).await? =>
            {
                eprintln!("note: there is no package {}, so nothing was removed", self.package);
                return self.print_absent(globals);
            }
            Err(failure) => return self.rejected(globals, failure).await,
        };
        show::result(globals, &removal, format!("{} {}", self.package, word(&removal.status)))?;
        self.print_holders(globals).await?;
        if self.wait {
            return self.wait_until_gone(globals, &removal.op).await;
        }
        Ok(OK)
    }

    fn print_absent(&self, globals: &Globals) -> CommandResult {
        let removed =
            json!({ "name": self.package.name, "version": self.package.version, "status": "ABSENT" });
        show::result(globals, &removed, format!("{} ABSENT", self.package))
    }

    async fn print_preview(&self, globals: &Globals) -> CommandResult {
        let found = match globals.client().preview_removal(&self.package, self.force).await {
            Ok(found) => found,
            Err(failure) => return self.rejected(globals, failure).await,
        };
        if globals.json() {
            show::json_line(&found)?;
            return Ok(OK);
        }
        for line in describe_preview(&self.package, &found) {
            show::line(line)?;
        }
        refs::print(&found.refs)?;
        Ok(OK)
    }

    /// Returns `failure`. After a conflict, it first prints the references that block the removal.
    async fn rejected(&self, globals: &Globals, failure: Failure) -> CommandResult {
        if failure.code == CONFLICT
            && let Some(held) = globals.client().refs(&self.package).await?
        {
            if globals.json() {
                show::json_line(&json!({ "refused": failure.to_string(), "refs": held }))?;
            } else {
                refs::print(&held)?;
            }
        }
        Err(failure)
    }

    /// Prints the remaining references, unless the output is JSON or the package is already deleted.
    async fn print_holders(&self, globals: &Globals) -> Result<(), Failure> {
        if globals.json() {
            return Ok(());
        }
        let Some(held) = globals.client().refs(&self.package).await? else { return Ok(()) };
        refs::print(&held)?;
        let holders = held.holders();
        if !holders.is_empty() && !self.force {
            eprintln!("{} will be removed when these have ended: {}", self.package, holders.join(", "));
        }
        Ok(())
    }

    async fn wait_until_gone(&self, globals: &Globals, op: &str) -> CommandResult {
        let package = &self.package;
        if globals.client().await_removal(package, op, self.timeout).await? {
            return Ok(OK);
        }
        self.print_holders(globals).await?;
        Err(Failure::unavailable(format!(
            "timed out waiting for the removal of {package}: check with metactl icp status {package}"
        )))
    }
}

fn describe_preview(package: &PackageId, found: &Preview) -> Vec<String> {
    let (from, to) = (word(&found.from), word(&found.to));
    let mut lines = vec![if from == to {
        format!("{package} is already {from}")
    } else {
        format!("{package} would go from {from} to {to}")
    }];
    let list = |what: &str, who: &[String]| (!who.is_empty()).then(|| format!("{what}: {}", who.join(", ")));
    lines.extend(list("it would wait for", &found.waits_for));
    lines.extend(list("it would end", &found.ends));
    lines.extend(list("these nodes would delete their copies", &found.deletes));
    lines
}
