//! Creates a package: the node that gets the request coordinates it from its reservation to READY, or rolls it back on
//! every node. [`create`] has the six steps, under the numbers and names of `docs/design/packages.md`.
//!
//! The coordinator sends the targets no messages that could be lost. Each target's package agent watches the package's
//! record, and responds by writing the record of its own copy. [`crate::failover`] describes who ends a create whose
//! coordinator dies.

mod receive;
mod request;
mod reuse;
mod steps;

use std::sync::Arc;

use records::Class;
use records::ownership::Actor;
use records::packages::{PackageStatus, Reserved};

use self::request::Content;
pub(crate) use self::request::{Create, Listed};
pub(crate) use self::request::{create_from_form, create_from_list};
use self::steps::Coordinator;
use crate::existing::reinstate::stuck_removal;
use crate::state::PackageNode;
use crate::transfer::error::CreateError;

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
    node: Arc<PackageNode>,
    params: Create,
    content: Content,
    actor: Actor,
) -> Result<Created, CreateError> {
    let mut coordinator = Coordinator::new(node, &params, actor)?;

    // 1. Reserve: a transaction writes the package's record as CREATING if it is absent, and chooses the target nodes.
    //    Of concurrent creates, only one gets past this step.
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
        // 2. Upload: receive the files into a staging directory, and verify them. The standby copies them as they arrive.
        let staging = receive::lock_staging(operation).await;
        let is_target = targets.contains(&coordinator.me.node);
        if is_target {
            coordinator.check_own_copy(&params, &content).await?;
        }
        let files = match content {
            Content::Body(body) => receive::from_body(&coordinator, body, params.declared_bytes).await?,
            Content::List(list) => Box::pin(receive::from_list(&coordinator, list, &targets)).await?,
        };

        // 3. Announce: if this node is a target, publish its own copy. Then write into the package's record that the files
        //    can be fetched.
        let manifest = files.manifest.clone();
        if is_target {
            coordinator.publish_own_copy(files).await?;
        }
        operation.announce(&manifest).await?;
        if is_target {
            coordinator.report_own_copy(&manifest).await?;
        }
        drop(staging);

        // The other targets take the next two steps, in `copies::ensure`.
        // 4. Fetch: each sees the announcement, fetches the files, and verifies them.
        // 5. Publish: each publishes its copy, and records it as PRESENT.

        // 6. Finish: wait until enough copies are PRESENT, and mark the package READY.
        operation.wait_and_mark_ready().await
    };

    // Delete the staging directory. If a step has failed or timed out, roll the create back on every node.
    let status = operation.finish_or_roll_back(outcome.await).await?;
    Ok(Created::Ready(Box::new(status)))
}
