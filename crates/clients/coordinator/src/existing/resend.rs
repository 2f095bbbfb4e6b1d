//! Handles a create of a package that is READY already.
//!
//! If a submission has sent it, the package must have the copies that a new one would get (P3). Its holders may have died
//! since, or the store may have grown. As with a new package, the response does not wait for the holders beyond those.

use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use records::keys::{CopyKey, NodeKey, uses_on};
use records::packages::{PackageStatus, lacking_holders, package_status};
use records::record::{CopyState, Policy};
use records::{Rejection, View, nodes};
use tokio::time::{Instant, sleep};

use crate::existing::restore::{Call, Holder, Restore, Source, load_ready, restore};
use crate::operation::Operation;
use crate::transfer::error::CreateError;

/// How long a second copy is retried. It outlasts the lease of a node that has just died, after which one copy may suffice.
const SECOND_COPY_WAIT: Duration = Duration::from_secs(30);
const SECOND_COPY_POLL: Duration = Duration::from_secs(1);

/// Returns the package's status once it meets the create's `policy`.
pub(crate) async fn accept_again(
    operation: &Operation,
    policy: Policy,
    source: Source,
) -> Result<PackageStatus, CreateError> {
    let Policy::Copies(copies) = policy else { return restore(operation, source).await };
    let give_up_at = (Instant::now() + SECOND_COPY_WAIT).min(operation.deadline);
    let mut is_restored = false;
    loop {
        match gather(operation, copies).await? {
            Gathered::Enough => return operation.status().await,
            Gathered::NoSource if !is_restored => {
                restore(operation, source).await?;
                is_restored = true;
            }
            Gathered::NoSource => return restore(operation, source).await,
            Gathered::DamagedInUse(reason) => return Err(CreateError::Undone(reason)),
            Gathered::Single(reason) if Instant::now() >= give_up_at => {
                return Err(CreateError::Undone(reason));
            }
            Gathered::Single(_) => sleep(SECOND_COPY_POLL).await,
        }
    }
}

enum Gathered {
    Enough,
    /// No live node has an intact copy.
    NoSource,
    /// Only one node has a copy, and another has failed for this reason, which is not a full disk.
    Single(String),
    /// Like `Single`, but waiting does not help: the other node keeps its damaged copy while a job runs on it.
    DamagedInUse(String),
}

/// Verifies the copies, and has further nodes fetch the package if those are too few.
async fn gather(operation: &Operation, copies: u32) -> Result<Gathered, CreateError> {
    let package = &operation.package;
    let (mut view, found) = load_ready(operation).await?;
    let restore = &Restore::new(operation, &found)?;
    let ask = async |holder: Holder| {
        let outcome = restore.on(&holder, holder.first_call).await;
        (holder.node, outcome)
    };
    let mut asked = package_status(&view, package)?.holders();
    let mut requests: FuturesUnordered<_> =
        holders_at(&view, &asked, Call::Verify)?.into_iter().map(ask).collect();
    let (mut intact, mut failures) = (Vec::new(), Vec::new());
    while let Some((node, outcome)) = requests.next().await {
        match outcome {
            Ok(()) => intact.push(node),
            Err(reason) => {
                tracing::warn!(%package, node, reason, "failed to verify or add a copy");
                failures.push((node, reason));
                (view, _) = load_ready(operation).await?;
            }
        }
        if intact.is_empty() {
            continue;
        }
        let failed: Vec<&str> = failures.iter().map(|(node, _)| node.as_str()).collect();
        let verified: Vec<&str> = intact.iter().map(String::as_str).collect();
        if lacking_holders(&view, package, copies, &verified, &failed)?.is_empty() {
            break;
        }
        if Instant::now() >= operation.deadline {
            return Err(CreateError::TimedOut(format!(
                "{package} did not reach enough nodes within {:?}",
                operation.timeout
            )));
        }
        let expected: Vec<&str> =
            asked.iter().map(String::as_str).filter(|node| !failed.contains(node)).collect();
        let further = lacking_holders(&view, package, copies, &expected, &failed)?;
        requests.extend(holders_at(&view, &further, Call::Pull)?.into_iter().map(ask));
        asked.extend(further);
    }
    if intact.is_empty() {
        return Ok(Gathered::NoSource);
    }
    if intact.len() == 1 && copies > 1 {
        for (node, reason) in failures {
            let row = view.readable(&CopyKey::new(package, &node))?;
            if row.as_ref().is_some_and(|row| row.disk_full) || !nodes::runs_jobs(&view, &node)? {
                continue;
            }
            let reason = format!("node {node} failed: {reason}");
            let is_damaged = row.is_some_and(|row| row.state == CopyState::Corrupt);
            let is_in_use = view.count(&uses_on(package, &node))? > 0;
            return Ok(if is_damaged && is_in_use {
                Gathered::DamagedInUse(reason)
            } else {
                Gathered::Single(reason)
            });
        }
    }
    Ok(Gathered::Enough)
}

fn holders_at(view: &View, names: &[String], first_call: Call) -> Result<Vec<Holder>, Rejection> {
    let mut holders = Vec::new();
    for node in names {
        let address = view.readable(&NodeKey::new(node))?.and_then(|found| found.value.node_address);
        holders.extend(address.map(|address| Holder { node: node.clone(), address, first_call }));
    }
    Ok(holders)
}
