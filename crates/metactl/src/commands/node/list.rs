//! Implements `metactl node list`: the registered nodes and, on request, those that have left.

use std::num::NonZeroUsize;

use clap::{Args, ValueEnum};
use records::{
    View,
    keys::{JobKey, JobOwnerKey, NodeKey},
    nodes,
};
use serde_json::{Value, json};

use crate::{
    cli::Globals,
    exit::{CommandResult, Failure},
    show::{self, Frame, Table},
    view,
};

const COLUMNS: [&str; 11] =
    ["node", "roles", "rest", "address", "slots", "used", "drain", "version", "capabilities", "state", "age"];
const OPTIONAL: [&str; 5] = ["capabilities", "drain", "version", "rest", "address"];

/// The flags of `node list`.
#[derive(Debug, Args)]
pub struct List {
    /// Also list the nodes that have stopped or were lost in the last 24 hours.
    #[arg(short, long, conflicts_with = "state")]
    all: bool,
    /// List only the nodes in these comma-separated states.
    #[arg(long, value_enum, value_delimiter = ',', ignore_case = true)]
    state: Vec<State>,
    /// List only the nodes with this role.
    #[arg(long, value_parser = ["dispatcher", "jobmaster"])]
    role: Option<String>,
    /// List at most this many nodes.
    #[arg(long, value_name = "N")]
    limit: Option<NonZeroUsize>,
    #[command(flatten)]
    watch: show::Watch,
}

// The variants have no doc comments, which would switch `--help` to its long layout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum State {
    Alive,
    Draining,
    Stopping,
    Stopped,
    Lost,
}

impl State {
    fn as_str(self) -> &'static str {
        match self {
            Self::Alive => "alive",
            Self::Draining => "draining",
            Self::Stopping => "stopping",
            Self::Stopped => "stopped",
            Self::Lost => "lost",
        }
    }
}

/// One node, as JSON and as what the table needs besides.
struct Row {
    object: Value,
    state: State,
    /// When the node started or, if it has left, when it left.
    since_ms: Option<u64>,
}

impl List {
    pub async fn run(self, globals: &Globals) -> CommandResult {
        self.watch.run(globals, async || self.frame(globals).await).await
    }

    async fn frame(&self, globals: &Globals) -> Result<Frame, Failure> {
        let view = view::load_nodes(globals).await?;
        view::warn_unreadable(&view);
        let mut rows = registered(&view)?;
        if self.all || self.state.iter().any(|state| matches!(state, State::Stopped | State::Lost)) {
            // This is a later revision, at which a listed node may have left.
            let mut departed = departed(&view::load(globals, nodes::departures_scope()).await?)?;
            rows.retain(|row| departed.iter().all(|left| left.object["node"] != row.object["node"]));
            rows.append(&mut departed);
        }
        rows.retain(|row| self.selects(row));
        let omitted = self.limit.map_or(0, |limit| rows.len().saturating_sub(limit.get()));
        rows.truncate(rows.len() - omitted);
        if globals.json() {
            return Ok(Frame::Json(rows.into_iter().map(|row| row.object).collect()));
        }
        let table = Table::new(&COLUMNS, rows.iter().map(cells).collect()).optional(&OPTIONAL);
        Ok(Frame::Table(match omitted {
            0 => table,
            _ => table.note(format!("{omitted} more not shown: raise --limit")),
        }))
    }

    fn selects(&self, row: &Row) -> bool {
        let has_role =
            |role: &String| row.object["roles"].as_array().is_some_and(|all| all.contains(&json!(role)));
        (self.state.is_empty() || self.state.contains(&row.state)) && self.role.as_ref().is_none_or(has_role)
    }
}

fn registered(view: &View) -> Result<Vec<Row>, Failure> {
    let mut rows = Vec::new();
    for (key, node) in view.all::<NodeKey>()? {
        let draining = nodes::is_draining(view, &key.node)?;
        let state = match (node.stopping, draining) {
            (true, _) => State::Stopping,
            (false, true) => State::Draining,
            (false, false) => State::Alive,
        };
        let used = slots_used(view, &key.node)?;
        let object = json!({
            "node": key.node, "incarnation": node.create_revision, "roles": node.roles,
            "restAddress": node.rest_address, "nodeAddress": node.node_address, "slots": node.slots,
            "slotsUsed": used, "draining": draining, "java": node.java, "singleEnable": node.single_enable,
            "version": node.version, "startedAt": show::time(node.started_at_ms),
            "capabilities": node.capabilities(), "state": state.as_str(),
        });
        rows.push(Row { object, state, since_ms: Some(node.started_at_ms).filter(|at| *at > 0) });
    }
    Ok(rows)
}

fn departed(view: &View) -> Result<Vec<Row>, Failure> {
    let mut rows = Vec::new();
    for (name, seen) in nodes::departed(view)? {
        let state = if seen.stopped { State::Stopped } else { State::Lost };
        let object = json!({
            "node": name, "roles": seen.roles, "restAddress": seen.rest_address, "nodeAddress": seen.node_address,
            "draining": nodes::is_draining(view, &name)?, "version": seen.version,
            "startedAt": show::time(seen.started_at_ms), "leftAt": seen.left_at_ms.map(show::time),
            "state": state.as_str(),
        });
        rows.push(Row { object, state, since_ms: seen.left_at_ms });
    }
    Ok(rows)
}

fn cells(row: &Row) -> Vec<String> {
    let fields = [
        "node",
        "roles",
        "restAddress",
        "nodeAddress",
        "slots",
        "slotsUsed",
        "draining",
        "version",
        "capabilities",
        "state",
    ];
    let cells = fields.iter().map(|field| cell(&row.object[*field]));
    cells.chain([row.since_ms.map(show::age).unwrap_or_default()]).collect()
}

fn cell(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::Bool(flag) => if *flag { "yes" } else { "no" }.to_owned(),
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(cell).collect::<Vec<_>>().join(","),
        Value::Number(_) | Value::Object(_) => value.to_string(),
    }
}

/// Counts the slots that unfinished jobs occupy on `node`.
fn slots_used(view: &View, node: &str) -> Result<u32, Failure> {
    let mut used = 0;
    for (owner_key, owner) in view.all::<JobOwnerKey>()? {
        if owner.node != node {
            continue;
        }
        used += match view.readable(&JobKey::new(&owner_key.job))? {
            Some(job) if job.state.is_terminal() => 0,
            Some(job) => job.spec.parallelism,
            None => owner.slots,
        };
    }
    Ok(used)
}
