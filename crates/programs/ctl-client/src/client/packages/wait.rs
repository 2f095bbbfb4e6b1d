//! Waits until a package is usable on the given nodes.

use std::{
    ops::ControlFlow,
    time::{Duration, Instant},
};

use records::{
    PackageId, Scope, View,
    keys::PackageKey,
    nodes::nodes_line,
    packages::{Availability, NodeSelector, standing, unknown_nodes},
};

use crate::{
    client::Client,
    exit::{Failure, UNAVAILABLE},
    show,
};

/// Interval between reads of the package's records.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

impl Client<'_> {
    /// Returns the nodes that have a copy, once the package is READY and present on `nodes`.
    pub async fn await_package(
        self,
        package: &PackageId,
        nodes: &NodeSelector,
        timeout: Duration,
    ) -> Result<Vec<String>, Failure> {
        let start = Instant::now();
        let first = self.load(Scope::version(package)).await?;
        let Some(op) = first.get(&PackageKey::new(package))?.map(|found| found.value.op) else {
            return Err(Failure::not_found(format!("there is no package {package}")));
        };
        let unknown = unknown_nodes(&first, package, nodes)?.join(", ");
        if !unknown.is_empty() {
            return Err(Failure::not_found(format!("there is no node {unknown}; {}", nodes_line(&first)?)));
        }
        let mut read = Ok(first);
        loop {
            let timed_out = match read {
                Ok(view) => match evaluate(&view, package, nodes, &op)? {
                    ControlFlow::Break(on) => return Ok(on),
                    ControlFlow::Continue(missing) => format!("timed out: {missing}"),
                },
                // The store may recover before the timeout.
                Err(failure @ Failure { code: UNAVAILABLE, .. }) => {
                    format!("timed out, and the store is unavailable: {failure}")
                }
                Err(failure) => return Err(failure),
            };
            let left = timeout.saturating_sub(start.elapsed());
            if left.is_zero() {
                return Err(Failure::unavailable(timed_out));
            }
            tokio::time::sleep(POLL_INTERVAL.min(left)).await;
            read = self.load(Scope::version(package)).await;
        }
    }
}

/// Breaks with the nodes that have a copy, or continues with what is missing. Fails if the package of the operation `op`
/// can never become usable.
fn evaluate(
    view: &View,
    package: &PackageId,
    nodes: &NodeSelector,
    op: &str,
) -> Result<ControlFlow<Vec<String>, String>, Failure> {
    match standing(view, package, nodes)? {
        Availability::Over { why } => Err(Failure::failed(why)),
        Availability::Absent => Err(Failure::failed(format!(
            "{package} no longer exists: it was removed, or its creation failed"
        ))),
        _ if view.get(&PackageKey::new(package))?.is_none_or(|found| found.op != op) => {
            Err(Failure::failed(format!("{package} was removed and created again during the wait")))
        }
        Availability::Usable { on } => Ok(ControlFlow::Break(on)),
        Availability::Waiting { state, present, needed, missing, .. } => {
            let missing: Vec<_> = missing.iter().map(|(node, detail)| format!("{node} ({detail})")).collect();
            let on = if missing.is_empty() { "any live target".to_owned() } else { missing.join(", ") };
            Ok(ControlFlow::Continue(format!(
                "{package} is {}, on {present} of {needed} nodes; not on {on}; check its progress with metactl icp status {package}",
                show::word(&state)
            )))
        }
    }
}
