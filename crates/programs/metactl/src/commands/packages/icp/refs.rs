//! Implements `metactl icp refs`: lists the references to a package. `icp remove` prints the same list.

use clap::Args;
use ctl_client::{
    cli::Globals,
    exit::{CommandResult, Failure, OK},
    show::{self, word},
};
use records::{PackageId, packages::Refs as PackageRefs};

const EXAMPLES: &str = "Examples:
  metactl icp refs lib:1.0
  metactl icp refs lib:1.0 -o json | jq -r '.jobs[].run'

KIND is schedule or deployment (with its name under RUN), job (from the job's admission until it ends),
use (while an attempt runs) or copy (while a node stores it).";

/// The flags of `icp refs`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Refs {
    /// Package whose references to list.
    #[arg(value_name = "NAME:VERSION")]
    package: PackageId,
}

impl Refs {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        let held = globals.client().refs(&self.package).await?;
        let held = held.ok_or_else(|| Failure::not_found(format!("there is no package {}", self.package)))?;
        if globals.json() {
            show::json_line(&held)?;
        } else {
            print(&held)?;
        }
        Ok(OK)
    }
}

/// Prints one table row per schedule, deployment, job, running attempt and copy.
pub(crate) fn print(held: &PackageRefs) -> std::io::Result<()> {
    let holders = held.held_by.iter().map(|holder| {
        vec![
            holder.kind.as_str().to_owned(),
            String::new(),
            holder.name.clone(),
            String::new(),
            String::new(),
        ]
    });
    let jobs = held.jobs.iter().map(|hold| {
        vec!["job".to_owned(), hold.job.to_string(), hold.run.to_string(), String::new(), String::new()]
    });
    let uses = held.uses.iter().map(|hold| {
        let run = hold.run.as_ref().map(ToString::to_string).unwrap_or_default();
        let state = format!("attempt-{}", hold.attempt);
        vec!["use".to_owned(), hold.holder.clone(), run, hold.node.clone(), state]
    });
    let nodes = held.nodes.iter().map(|hold| {
        let state = if hold.alive { word(&hold.status) } else { format!("{},DEAD", word(&hold.status)) };
        vec!["copy".to_owned(), String::new(), String::new(), hold.node.clone(), state]
    });
    show::table(
        &["kind", "job", "run", "node", "state"],
        &holders.chain(jobs).chain(uses).chain(nodes).collect::<Vec<_>>(),
    )
}
