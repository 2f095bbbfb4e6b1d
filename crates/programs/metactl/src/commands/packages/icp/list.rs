//! Implements `metactl icp list`: one row per package, with its status, its number of copies and what holds it.

use clap::Args;
use ctl_client::{
    cli::Globals,
    client::packages::PackageSummary,
    exit::{CommandResult, Failure},
    show::{self, Frame},
};
use records::packages::PackageHolder;
use records::record::PackageOrigin;

use crate::commands::packages::selection::Selection;

const COLUMNS: [&str; 9] =
    ["package", "status", "copies", "uses", "files", "bytes", "origin", "age", "held-by"];
const STATUSES: [&str; 6] = ["CREATING", "READY", "DEGRADED", "LOST", "REMOVING", "PURGING"];

/// The flags of `icp list`.
#[derive(Debug, Args)]
pub(crate) struct List {
    /// Include private packages in the table: the JARs and -C files that were sent with a run. JSON always has them.
    #[arg(short, long)]
    all: bool,
    /// List only the packages with this status. May be repeated, or separated by commas.
    #[arg(long, value_delimiter = ',', value_parser = STATUSES, ignore_case = true)]
    status: Vec<String>,
    #[command(flatten)]
    selection: Selection,
}

impl List {
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        self.selection.watch.run(globals, async || self.read(globals).await).await
    }

    async fn read(&self, globals: &Globals) -> Result<Frame, Failure> {
        let mut rows = globals.client().packages().await?;
        rows.retain(|row| {
            self.status.is_empty() || self.status.iter().any(|it| it.eq_ignore_ascii_case(row.status))
        });
        rows.retain(|row| self.selection.matches(&id_of(row)));
        if globals.json() {
            return Ok(Frame::Json(show::json(&self.selection.limited(&rows))));
        }
        let matched = rows.len();
        rows.retain(|row| self.all || row.origin != PackageOrigin::Private);
        let table = self.selection.table(&COLUMNS, &rows, cells).optional(&["files", "origin", "bytes"]);
        Ok(Frame::Table(match matched - rows.len() {
            0 => table,
            1 => table.note("1 private package is hidden; pass --all to list it"),
            hidden => table.note(format!("{hidden} private packages are hidden; pass --all to list them")),
        }))
    }
}

fn id_of(row: &PackageSummary) -> String {
    format!("{}:{}", row.name, row.version)
}

fn cells(row: &PackageSummary) -> Vec<String> {
    vec![
        id_of(row),
        row.status.to_owned(),
        row.copies.to_string(),
        row.usage_count.to_string(),
        row.files.to_string(),
        row.bytes.to_string(),
        show::word(&row.origin),
        show::age(row.created_at_ms),
        PackageHolder::list(&row.held_by),
    ]
}
