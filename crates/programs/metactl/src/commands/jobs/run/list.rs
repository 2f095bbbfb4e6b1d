//! Implements `metactl run list`.

use clap::Args;
use ctl_client::{cli::Globals, exit::CommandResult, show};
use records::{
    View,
    listing::{Kind, Row},
    record::Phase,
};
use serde_json::Value;

use crate::commands::jobs::{
    listing::{Layout, ListOptions, common_cells},
    report::RunSummary,
};

const EXAMPLES: &str = "Examples:
  metactl run list --state FAILED --since 2h
  metactl run list --label team=a --limit 20 --watch
  metactl run list --status IN_PROGRESS -o json";

const LAYOUT: Layout = Layout {
    kind: Kind::Runs,
    columns: &["trigger", "status", "phase", "job", "job-state", "node", "age", "labels", "reason"],
    optional: &["phase", "job", "labels", "status", "node"],
    cells,
    object,
};

/// The filter that runs have in addition to those of jobs.
#[derive(Debug, Args)]
#[group(skip)]
pub(crate) struct StatusFilter {
    /// Select by the run's status. A run completes when its job is created, and is listed as STARTED until that job ends.
    #[arg(long, value_parser = ["IN_PROGRESS", "COMPLETED"], ignore_case = true)]
    status: Option<String>,
}

impl StatusFilter {
    pub(crate) fn is_completed(&self) -> Option<bool> {
        self.status.as_ref().map(|status| status.eq_ignore_ascii_case("COMPLETED"))
    }
}

/// The flags of `run list`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct List {
    #[command(flatten)]
    status: StatusFilter,
    #[command(flatten)]
    options: ListOptions,
}

impl List {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        self.options.print(globals, &LAYOUT, self.status.is_completed()).await
    }
}

fn cells(view: &View, row: &Row) -> Option<Vec<String>> {
    let state = row.run_state(view, show::now_ms());
    let has_live_job = state.job.as_ref().is_some_and(|job| !job.state().is_terminal());
    let mut cells = vec![
        row.trigger.to_string(),
        match state.status() {
            // A run completes when its job is created, but the word would suggest that the job has ended.
            "COMPLETED" if has_live_job => "STARTED".to_owned(),
            status => status.to_owned(),
        },
        if state.phase() == Phase::Completed { String::new() } else { show::word(&state.phase()) },
        row.job_id.to_string(),
        state.job_state().unwrap_or_default().to_owned(),
        row.node().unwrap_or_default().to_owned(),
    ];
    cells.extend(common_cells(view, row));
    Some(cells)
}

fn object(view: &View, row: &Row) -> Option<Value> {
    Some(show::json(&RunSummary::new(&row.trigger, &row.run_state(view, show::now_ms()), None)))
}
