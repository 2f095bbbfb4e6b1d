//! Implements `metactl node list`: the registered nodes and, on request, those that have left.

use std::num::NonZeroUsize;

use clap::Args;
use ctl_client::{
    cli::Globals,
    client::{NodeState, NodeSummary, Presence},
    exit::{CommandResult, Failure},
    show::{self, Frame, Table},
};
use records::record::Enforcement;

use crate::commands::jobs::report::pairs;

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

/// More are counted instead of listed. `-o json` has all.
const MAX_COMMON_CAPABILITIES: usize = 4;

/// The flags of `node list`.
#[derive(Debug, Args)]
pub(crate) struct List {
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
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        self.watch.run(globals, async || self.frame(globals).await).await
    }

    async fn frame(&self, globals: &Globals) -> Result<Frame, Failure> {
        let has_left = |state: &NodeState| matches!(state, NodeState::Stopped | NodeState::Lost);
        let with_departed = self.all || self.state.iter().any(has_left);
        let (mut rows, mut odd) = globals.client().nodes_and_odd_hosts(with_departed).await?;
        rows.retain(|row| self.selects(row));
        let omitted = self.limit.map_or(0, |limit| rows.len().saturating_sub(limit.get()));
        rows.truncate(rows.len() - omitted);
        if globals.json() {
            return Ok(Frame::Json(show::json(&rows)));
        }
        odd.retain(|reason| {
            reason.subject.as_ref().is_none_or(|name| rows.iter().any(|row| row.node == *name))
        });
        let capabilities: Vec<_> = rows.iter().map(|row| describe_capabilities(row, &rows)).collect();
        let rows = rows.into_iter().zip(capabilities).map(|(row, capabilities)| cells(row, capabilities));
        let table = Table::new(&COLUMNS, rows.collect()).optional(&OPTIONAL);
        let table = odd.iter().fold(table, |table, reason| table.note(format!("warning: {}", reason.text)));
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

/// Shortens a long list to the lines of Flink, and what another node with the same roles lacks. It counts the rest.
fn describe_capabilities(row: &NodeSummary, all: &[NodeSummary]) -> String {
    fn names(row: &NodeSummary) -> Option<Vec<&str>> {
        let Presence::Registered { capabilities, .. } = &row.presence else { return None };
        Some(capabilities.names().collect())
    }
    let own = names(row).unwrap_or_default();
    let peers: Vec<_> = all.iter().filter(|other| other.roles == row.roles).filter_map(names).collect();
    let is_flink_line = |name: &str| name.ends_with(|last: char| last.is_ascii_digit());
    let (shown, common): (Vec<&str>, Vec<&str>) =
        own.iter().partition(|name| is_flink_line(name) || peers.iter().any(|peer| !peer.contains(name)));
    if common.len() <= MAX_COMMON_CAPABILITIES {
        return own.join(",");
    }
    [&shown[..], &[&format!("+{}", common.len())]].concat().join(",")
}

fn cells(row: NodeSummary, capabilities: String) -> Vec<String> {
    // The age counts from the node's start or, if it has left, from then.
    let ([slots, used, capabilities], since) = match &row.presence {
        Presence::Registered { slots, slots_used, .. } => (
            [slots.to_string(), slots_used.to_string(), capabilities],
            Some(row.started_at).filter(|at| at.0 > 0),
        ),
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
        } if **enforcement != Enforcement::default() => {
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
