//! Implements `metactl job list`.

use clap::Args;
use ctl_client::{cli::Globals, exit::CommandResult, show};
use records::{
    View,
    listing::{Kind, Row},
};

use crate::commands::jobs::{
    listing::{Layout, ListOptions, common_cells},
    report::JobSummary,
};

const EXAMPLES: &str = "Examples:
  metactl job list --state RUNNING --node jobmaster-1
  metactl job list --submitter alice --since 2026-01-31T00:00:00Z --limit 0";

const LAYOUT: Layout = Layout {
    kind: Kind::Jobs,
    columns: &["job", "state", "attempt", "node", "admitted", "name", "age", "labels", "reason"],
    optional: &["admitted", "labels", "attempt", "name", "node"],
    cells,
    object: |view, row| {
        row.job.as_ref().map(|job| show::json(&JobSummary::new(job, job.waits_for(view, show::now_ms()))))
    },
};

/// The flags of `job list`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct List {
    #[command(flatten)]
    options: ListOptions,
}

impl List {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        self.options.print(globals, &LAYOUT, None).await
    }
}

fn cells(view: &View, row: &Row) -> Option<Vec<String>> {
    let job = &row.job.as_ref()?.job;
    let mut cells = vec![
        row.job_id.to_string(),
        row.state()?.to_owned(),
        job.attempt.to_string(),
        row.node().unwrap_or_default().to_owned(),
        show::time(job.admitted_at_ms),
        job.spec.name.clone(),
    ];
    cells.extend(common_cells(view, row));
    Some(cells)
}
