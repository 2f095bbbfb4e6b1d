//! Implements `metactl node list`: the registered nodes and, on request, those that have left.

use std::num::NonZeroUsize;

use clap::Args;
use records::record::Enforcement;

use crate::commands::jobs::report::pairs;
use crate::{
    cli::Globals,
    client::{NodeState, NodeSummary, Presence},
    exit::{CommandResult, Failure},
    show::{self, Frame, Table},
};

const COLUMNS: [&str; 15] = [
    "node",
    "roles",
    "rest",
    "address",
    "slots",
    "used",
    "drain",
    "version",
    "capabilities",
    "state",
    "age",
    "memory",
    "cpus",
    "enforcement",
    "labels",
];
const OPTIONAL: [&str; 7] = ["capabilities", "drain", "version", "rest", "enforcement", "address", "labels"];

/// The flags of `node list`.
#[derive(Debug, Args)]
pub struct List {
    /// Also list the nodes that have stopped or were lost in the last 24 hours.
    #[arg(short, long, conflicts_with = "state")]
    all: bool,
    /// List only the nodes in these comma-separated states.
    #[arg(long, value_enum, value_delimiter = ',', ignore_case = true)]
    state: Vec<NodeState>,
    /// List only the nodes with this role.
    #[arg(long, value_parser = ["dispatcher", "jobmaster"])]
    role: Option<String>,
    /// List at most this many nodes.
    #[arg(long, value_name = "N")]
    limit: Option<NonZeroUsize>,
    #[command(flatten)]
    watch: show::Watch,
}

impl List {
    pub async fn run(self, globals: &Globals) -> CommandResult {
        self.watch.run(globals, async || self.frame(globals).await).await
    }

    async fn frame(&self, globals: &Globals) -> Result<Frame, Failure> {
        let has_left = |state: &NodeState| matches!(state, NodeState::Stopped | NodeState::Lost);
        let mut rows = globals.client().nodes(self.all || self.state.iter().any(has_left)).await?;
        rows.retain(|row| self.selects(row));
        let omitted = self.limit.map_or(0, |limit| rows.len().saturating_sub(limit.get()));
        rows.truncate(rows.len() - omitted);
        if globals.json() {
            return Ok(Frame::Json(show::json(&rows)));
        }
        let table = Table::new(&COLUMNS, rows.into_iter().map(cells).collect()).optional(&OPTIONAL);
        Ok(Frame::Table(match omitted {
            0 => table,
            _ => table.note(format!("{omitted} more not shown: raise --limit")),
        }))
    }

    fn selects(&self, row: &NodeSummary) -> bool {
        let has_role = |role: &String| row.roles.iter().any(|known| show::word(known) == *role);
        (self.state.is_empty() || self.state.contains(&row.state)) && self.role.as_ref().is_none_or(has_role)
    }
}

fn cells(row: NodeSummary) -> Vec<String> {
    // The age counts from the node's start or, if it has left, from then.
    let ([slots, used, capabilities], since) = match &row.presence {
        Presence::Registered { slots, slots_used, capabilities, .. } => {
            let names: Vec<_> = capabilities.names().collect();
            (
                [slots.to_string(), slots_used.to_string(), names.join(",")],
                Some(row.started_at).filter(|at| at.0 > 0),
            )
        }
        Presence::Departed { left_at } => (Default::default(), *left_at),
    };
    let [memory, cpus, enforcement, labels] = resources(&row.presence);
    vec![
        row.node,
        row.roles.iter().map(show::word).collect::<Vec<_>>().join(","),
        row.rest_address.unwrap_or_default(),
        row.node_address.unwrap_or_default(),
        slots,
        used,
        if row.draining { "yes" } else { "no" }.to_owned(),
        row.version,
        capabilities,
        show::word(&row.state),
        since.map(|at| show::age(at.0)).unwrap_or_default(),
        memory,
        cpus,
        enforcement,
        labels,
    ]
}

/// Returns the memory and the CPUs as `USED/CAPACITY`, the enforcement and the labels. They are empty for a process that
/// runs no jobs, or whose release does not report them.
fn resources(presence: &Presence) -> [String; 4] {
    match presence {
        Presence::Registered {
            memory_bytes,
            memory_bytes_used,
            cpus,
            cpus_used,
            labels,
            enforcement,
            ..
        } if *enforcement != Enforcement::default() => {
            let memory = [memory_bytes_used, memory_bytes].map(|bytes| show::size(*bytes).replace(' ', ""));
            [
                memory.join("/"),
                format!("{cpus_used}/{cpus}"),
                enforcement.to_string(),
                pairs(labels).join(","),
            ]
        }
        _ => Default::default(),
    }
}
