//! Implements `metactl icp list`: one row per package, with its status and number of copies.

use clap::Args;
use meta_client::TypedKey as _;
use records::{
    Scope, UnitId,
    keys::{UnitKey, UseKey, below},
    ownership::Owned as _,
    record::{Unit, UnitOrigin},
};
use serde_json::{Value, json};

use super::{copies::inspect, word};
use crate::{
    cli::Globals,
    commands::selection::Selection,
    exit::{CommandResult, Failure},
    show::{self, Frame},
    view,
};

const COLUMNS: [&str; 8] = ["package", "status", "copies", "uses", "files", "bytes", "origin", "age"];
const STATUSES: [&str; 6] = ["CREATING", "READY", "DEGRADED", "LOST", "REMOVING", "PURGING"];

/// The flags of `icp list`.
#[derive(Debug, Args)]
pub struct List {
    /// Include private packages in the table: the JARs and -C files that were sent with a run. JSON always has them.
    #[arg(short, long)]
    all: bool,
    /// List only the packages with this status. May be repeated, or separated by commas.
    #[arg(long, value_delimiter = ',', value_parser = STATUSES, ignore_case = true)]
    status: Vec<String>,
    #[command(flatten)]
    selection: Selection,
}

/// One package. Only intact copies on live nodes count.
struct Row {
    id: UnitId,
    unit: Unit,
    status: &'static str,
    copies: usize,
    uses: usize,
}

impl List {
    pub async fn run(self, globals: &Globals) -> CommandResult {
        self.selection.watch.run(globals, async || self.read(globals).await).await
    }

    async fn read(&self, globals: &Globals) -> Result<Frame, Failure> {
        let view = view::load(globals, Scope::packages()).await?;
        view::warn_unreadable(&view);
        if records::nodes::live_servers(&view)?.is_empty()
            && let Some(advice) = view::freeze_advice(globals).await
        {
            eprintln!("note: packages show as LOST until a node registers; {advice}");
        }
        let packages = inspect(globals, &view).await?;
        let mut rows = Vec::new();
        for (UnitKey { unit: id }, unit) in view.all::<UnitKey>()? {
            let Some(copies) = packages.get(&id) else { continue };
            let has_status =
                self.status.is_empty() || self.status.iter().any(|it| it.eq_ignore_ascii_case(copies.status));
            if has_status && self.selection.matches(&id.to_string()) {
                let uses = view.count(&below(UseKey::PREFIX, &id))?;
                rows.push(Row { id, unit: unit.value, status: copies.status, copies: copies.intact, uses });
            }
        }
        if globals.json() {
            return Ok(Frame::Json(self.selection.limited(&rows).iter().map(Row::object).collect()));
        }
        let matched = rows.len();
        rows.retain(|row| self.all || row.unit.origin != UnitOrigin::Private);
        let table = self.selection.table(&COLUMNS, &rows, Row::cells).optional(&["files", "origin", "bytes"]);
        Ok(Frame::Table(match matched - rows.len() {
            0 => table,
            1 => table.note("1 private package is hidden; pass --all to list it"),
            hidden => table.note(format!("{hidden} private packages are hidden; pass --all to list them")),
        }))
    }
}

impl Row {
    fn cells(&self) -> Vec<String> {
        vec![
            self.id.to_string(),
            self.status.to_owned(),
            self.copies.to_string(),
            self.uses.to_string(),
            self.unit.files.to_string(),
            self.unit.bytes.to_string(),
            word(&self.unit.origin),
            show::age(self.unit.created_at_ms),
        ]
    }

    fn object(&self) -> Value {
        let Self { id, unit, status, copies, uses } = self;
        json!({
            "name": id.name, "version": id.version, "status": status, "copies": copies, "usageCount": uses,
            "files": unit.files, "bytes": unit.bytes, "origin": unit.origin, "createdBy": unit.created_by(),
        })
    }
}
