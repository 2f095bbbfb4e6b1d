//! Waits until a package is usable on the given nodes, or is gone.

use std::{
    ops::ControlFlow,
    time::{Duration, Instant},
};

use futures_util::future::join;
use records::{
    PackageId, Scope, View,
    keys::PackageKey,
    nodes::nodes_line,
    packages::{Availability, NodeSelector, standing, unknown_nodes},
};
use retry_policy::Policy;
use tokio::time::sleep;

use crate::{
    client::Client,
    exit::{Failure, UNAVAILABLE},
    show,
};

/// The minimum time between two reads. It grows, because every copy of a package on many nodes causes a change.
const PACE: Policy = Policy::new(Duration::from_millis(2), Duration::from_millis(250));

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
        let (changes, mut pace, mut read) = (self.changes()?, PACE.start(), Ok(first));
        loop {
            let revision = read.as_ref().ok().map(View::revision);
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
            let changed = async {
                match revision {
                    Some(revision) => changes.after(&Scope::operation(package), revision).await,
                    None => sleep(PACE.cap()).await,
                }
            };
            // The next round reports the timeout.
            let _ = tokio::time::timeout(left, Box::pin(join(changed, sleep(pace.next_delay())))).await;
            read = self.load(Scope::version(package)).await;
        }
    }

    /// Waits until the package that the operation `op` created is gone. Returns false after `timeout`.
    pub async fn await_removal(
        self,
        package: &PackageId,
        op: &str,
        timeout: Duration,
    ) -> Result<bool, Failure> {
        let key = PackageKey::new(package);
        let check = |view: &View| {
            // The package may be created again meanwhile, with another operation id.
            let exists = view.get(&key)?.is_some_and(|found| found.op == op);
            Ok(if exists { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        };
        Ok(Box::pin(self.until(&Scope::default().and_key(&key), Some(timeout), check)).await?.is_some())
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
