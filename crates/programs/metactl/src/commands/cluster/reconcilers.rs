//! Fetches and formats the reconcilers' status, for `cluster status`.

use std::collections::BTreeSet;

use ctl_client::{cli::Globals, exit::Failure, show};
use records::{
    View,
    keys::NodeKey,
    record::{Fault, Node},
};
use rest_types::{ReconcilerRow, Reconcilers, Unreachable};

/// Returns the status of every reconciler. A process that cannot be reached adds a warning, so that the rest of the
/// summary is still printed.
pub(crate) async fn reconcilers(
    globals: &Globals,
    view: &View,
    warnings: &mut Vec<String>,
) -> Result<Reconcilers, Failure> {
    let live = Vec::from_iter(view.all::<NodeKey>()?.into_iter().map(|(_, node)| node.value));
    if !live.iter().any(Node::is_dispatcher) {
        return Ok(Reconcilers::default());
    }
    let all = globals.client().reconcilers().await.unwrap_or_else(|failure| {
        warnings.push(format!("failed to get the reconciler status: {failure}"));
        Reconcilers::default()
    });
    warnings.extend(unreachable_warnings(all.unreachable.as_deref().unwrap_or_default(), &live));
    // Every dispatcher reports the same skipped records, so they are deduplicated.
    let skipped: BTreeSet<_> = all.reconcilers.iter().flat_map(|row| &row.result.left_aside).collect();
    warnings.extend(skipped.into_iter().map(|(record, reason)| format!("{record} is skipped: {reason}")));
    Ok(all)
}

/// Names each process that has not responded. If no node has, the dispatcher that asked them is the likelier cause, and its
/// error names it.
fn unreachable_warnings(unreachable: &[Unreachable], live: &[Node]) -> Vec<String> {
    let nodes = live.iter().filter(|node| node.runs_jobs()).count();
    let silent = Vec::from_iter(unreachable.iter().filter(|process| process.role == "server"));
    let is_reported = live.iter().any(|node| node.fault(&Fault::NODES_UNREACHABLE).is_some());
    if let Some(first) = silent.first()
        && silent.len() >= nodes
        && (nodes > 1 || is_reported)
    {
        return vec![format!(
            "the dispatcher that was asked for the reconciler status reaches no node: {}",
            first.error
        )];
    }
    let warning = |Unreachable { role, node, error, .. }: &Unreachable| {
        format!("{role} {node}: failed to get its reconciler status: {error}")
    };
    unreachable.iter().map(warning).collect()
}

/// Formats one row. The action counts are totals since the process started; the duration is that of the last pass.
pub(crate) fn reconciler_row(ReconcilerRow { node, result, .. }: &ReconcilerRow) -> Vec<String> {
    vec![
        node.clone().unwrap_or_default(),
        result.name.clone(),
        result.last_run.map(show::time).unwrap_or_default(),
        result.last_run.map(|_| format!("{:?}ms", result.took_ms)).unwrap_or_default(),
        result.did.iter().map(|(kind, count)| format!("{kind}={count}")).collect::<Vec<_>>().join(","),
        result
            .last_error
            .as_ref()
            .map(|error| format!("{} {}", show::time(error.at), error.text))
            .unwrap_or_default(),
    ]
}
