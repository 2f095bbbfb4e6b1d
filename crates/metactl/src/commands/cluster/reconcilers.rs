//! Fetches and formats the reconcilers' status, for `cluster status`.

use std::collections::BTreeSet;

use records::{View, keys::NodeKey};
use rest_model::{ReconcilerRow, Reconcilers, Unreachable};

use crate::{cli::Globals, exit::Failure, show};

/// Returns the status of every reconciler. A process that cannot be reached adds a warning, so that the rest of the
/// summary is still printed.
pub async fn reconcilers(
    globals: &Globals,
    view: &View,
    warnings: &mut Vec<String>,
) -> Result<Reconcilers, Failure> {
    if !view.all::<NodeKey>()?.iter().any(|(_, node)| node.is_dispatcher()) {
        return Ok(Reconcilers::default());
    }
    let all = globals.client().reconcilers().await.unwrap_or_else(|failure| {
        warnings.push(format!("failed to get the reconciler status: {failure}"));
        Reconcilers::default()
    });
    for Unreachable { role, node, error, .. } in all.unreachable.iter().flatten() {
        warnings.push(format!("{role} {node}: failed to get its reconciler status: {error}"));
    }
    // Every dispatcher reports the same skipped records, so they are deduplicated.
    let skipped: BTreeSet<_> = all.reconcilers.iter().flat_map(|row| &row.result.left_aside).collect();
    warnings.extend(skipped.into_iter().map(|(record, reason)| format!("{record} is skipped: {reason}")));
    Ok(all)
}

/// Formats one row. The action counts are totals since the process started; the duration is that of the last pass.
pub fn reconciler_row(ReconcilerRow { node, result, .. }: &ReconcilerRow) -> Vec<String> {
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
