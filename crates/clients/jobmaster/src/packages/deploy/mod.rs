//! Creates a package: the node that gets the request coordinates it from its reservation to READY, or rolls it back on
//! every node. [`create`] has the steps. In the public types, a package is called a *unit*, and in routes and settings an *ICP*.
//!
//! The coordinator sends the targets no messages that could be lost. Each target's package agent watches the package's
//! record, and responds by writing the record of its own copy.
//!
//! If the coordinator dies, the first of these that applies ends the create:
//!
//! - A node that holds the complete package finishes it ([`take_over`]).
//! - The client repeats its request, and another node resumes it. A different request of the same owner rolls it back.
//! - A dispatcher rolls it back after `icp.grace`.

mod coordinator;
mod receive;
mod request;
mod reuse;

use std::sync::Arc;

use client_runtime::session::ActiveSession;
use records::Class;
use records::ownership::Actor;
use records::packages::{PackageStatus, Reserved};
use records::record::PackageRef;

use self::coordinator::Coordinator;
use self::request::Content;
pub(crate) use self::request::{Create, Listed};
pub(crate) use self::request::{create_from_form, create_from_list};
use crate::packages::copy::{CopyError, EnsureError};
use crate::packages::reinstate::stuck_removal;
use crate::state::NodeState;
use crate::transfer::error::{CreateError, reason_of};

/// How a create ended without an error.
enum Created {
    /// The package is READY, through this request or an earlier one with the same content.
    Ready(Box<PackageStatus>),
    /// An earlier attempt of the same request is still running, as the operation `op`.
    StillRunning { op: String },
}

/// Runs a create from start to end. The aliases are the names of its messages in Apache Ignite's proposal IEP-144.
#[doc(alias("UploadNewICP", "UploadNewICPDone"))]
async fn create(
    node: Arc<NodeState>,
    params: Create,
    content: Content,
    actor: Actor,
) -> Result<Created, CreateError> {
    let mut coordinator = Coordinator::new(node, &params, actor)?;

    // 1. Reserve the name and version: a transaction writes the package's record as CREATING if it is absent, and
    //    chooses the target nodes. Of concurrent creates, only one gets past this step.
    let reserved = coordinator.reserve(&params, &content).await;
    if matches!(&reserved, Err(CreateError::Rejected(rejection)) if rejection.class == Class::Removing)
        && let Some(found) = stuck_removal(&coordinator.operation).await?
    {
        let status = Box::pin(coordinator.accept_existing(params.policy, content, Some(&found))).await?;
        return Ok(Created::Ready(Box::new(status)));
    }
    let targets = match reserved? {
        Reserved::Started { targets } => targets,
        Reserved::Ready { .. } => {
            let status = coordinator.accept_existing(params.policy, content, None).await?;
            return Ok(Created::Ready(Box::new(status)));
        }
        Reserved::Joined { op } => return Ok(Created::StillRunning { op }),
    };
    let operation = &coordinator.operation;
    tracing::info!(package = %operation.package, op = operation.op, ?targets, "started creating a package");

    let outcome = async {
        // 2. Receive the files into a staging directory, and hash them.
        let staging = receive::lock_staging(operation).await;
        let is_target = targets.contains(&coordinator.me.node);
        if is_target {
            coordinator.check_own_copy(&params, &content).await?;
        }
        let files = match content {
            Content::Body(body) => receive::from_body(&coordinator, body, params.declared_bytes).await?,
            Content::List(list) => Box::pin(receive::from_list(&coordinator, list, &targets)).await?,
        };

        // 3. If this node is a target, move the files into its package directory.
        let manifest = files.manifest.clone();
        if is_target {
            coordinator.publish_own_copy(files).await?;
        }

        // 4. Announce the manifest. Each other target fetches the files, verifies them, and records its copy as PRESENT.
        operation.announce(&manifest).await?;
        if is_target {
            coordinator.report_own_copy(&manifest).await?;
        }
        drop(staging);

        // 5. Wait until enough copies are PRESENT, and mark the package READY.
        operation.wait_and_mark_ready().await
    };

    // 6. Delete the staging directory. If a step has failed or timed out, roll the create back on every node.
    let status = coordinator.finish_or_roll_back(outcome.await).await?;
    Ok(Created::Ready(Box::new(status)))
}

/// Finishes a create whose coordinator is lost, from step 5 of `create`. This node must hold the complete package.
pub(crate) async fn take_over(
    node: &Arc<NodeState>,
    session: &ActiveSession,
    package: &PackageRef,
) -> Result<(), EnsureError> {
    let coordinator = Coordinator::taking_over(node.clone(), session, package).await?;
    let timeout = coordinator.operation.timeout;
    tracing::info!(
        package = %package.id,
        op = package.op,
        epoch = coordinator.operation.epoch,
        "took over a package create"
    );
    let outcome = coordinator.operation.wait_and_mark_ready().await;
    match coordinator.finish_or_roll_back(outcome).await {
        Ok(_) => Ok(()),
        Err(CreateError::Rejected(rejection)) => Err(EnsureError::Rejected(rejection)),
        Err(error) => {
            tracing::warn!(package = %package.id, ?timeout, "failed to finish a package create that was taken over");
            Err(CopyError { code: "UNDONE", why: reason_of(&error) }.into())
        }
    }
}
