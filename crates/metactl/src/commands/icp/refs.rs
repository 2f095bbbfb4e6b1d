//! Implements `metactl icp refs`: lists the references to a package. `icp remove` prints the same list.

use clap::Args;
use records::{
    Scope, UnitId,
    packages::{Refs as PackageRefs, refs},
};
use serde_json::json;

use super::word;
use crate::{
    cli::Globals,
    exit::{CommandResult, Failure, OK},
    show, view,
};

const EXAMPLES: &str = "Examples:
  metactl icp refs lib:1.0
  metactl icp refs lib:1.0 -o json | jq -r '.jobs[].run'

KIND is job (from the job's admission until it ends), use (while an attempt runs) or copy (while a node stores it).";

/// The flags of `icp refs`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Refs {
    /// Package whose references to list.
    #[arg(value_name = "NAME:VERSION")]
    unit: UnitId,
}

impl Refs {
    pub async fn run(self, globals: &Globals) -> CommandResult {
        let view = view::load(globals, Scope::package(&self.unit)).await?;
        let held = refs(&view, &self.unit)?;
        if globals.json() {
            show::json_line(&json!(held))?;
        } else {
            print(&held)?;
        }
        Ok(OK)
    }
}

/// Prints one table row per job, running attempt and copy.
pub fn print(held: &PackageRefs) -> std::io::Result<()> {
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
    show::table(&["kind", "job", "run", "node", "state"], &jobs.chain(uses).chain(nodes).collect::<Vec<_>>())
}

/// Reads the current references to a package. Returns `None` if the package does not exist.
pub async fn find(globals: &Globals, unit: &UnitId) -> Result<Option<PackageRefs>, Failure> {
    let view = view::load(globals, Scope::package(unit)).await?;
    match refs(&view, unit) {
        Ok(held) => Ok(Some(held)),
        Err(rejection) if rejection.class == records::Class::NotFound => Ok(None),
        Err(rejection) => Err(rejection.into()),
    }
}
