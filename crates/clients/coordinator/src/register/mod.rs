//! Registers files that are already stored on the nodes as a package, without transferring them. [`register`] has the
//! coordinator's steps, and [`target`] has those of each node.
//!
//! As in a create, each target's package agent watches the package's record, and responds by writing the record of its own
//! copy. If the coordinator dies, the client's repeated request resumes the registration on another node, with the targets'
//! reports. Otherwise a dispatcher rolls it back after `icp.grace`, and the nodes leave the files as they found them.

mod existing;
pub(crate) mod report;
mod steps;
pub(crate) mod target;

use std::sync::Arc;
use std::time::Duration;

use package_files::Digest;
use records::PackageId;
use records::ownership::Actor;
use records::packages::{PackageStatus, Reserved, Targets};

use self::report::{Report, Row};
use self::steps::Coordinator;
use crate::reserve::still_running;
use crate::state::PackageNode;
use crate::state::metrics::End;
use crate::transfer::error::{CreateError, reason_of};

/// A request to register files on the nodes as a package.
#[derive(Debug, Clone)]
pub(crate) struct Register {
    /// The package's name and version.
    pub package: PackageId,
    /// The directory to copy from on each node; `None` = the files are in the package's own directory.
    pub from: Option<String>,
    /// The nodes that must have the files.
    pub targets: Targets,
    /// The digest that the manifest must have.
    pub expect: Option<Digest>,
    /// How long the registration may take.
    pub timeout: Duration,
}

/// The result of a successful registration.
#[derive(Debug, Clone)]
pub(crate) struct Registered {
    /// The package's status in the store.
    pub status: PackageStatus,
    /// The state of each node's copy.
    pub rows: Vec<Row>,
}

/// Why a registration failed.
#[derive(Debug)]
pub(crate) enum RegisterError {
    /// A failure that a create can have too.
    Create(CreateError),
    /// The files on the nodes are missing, unusable or different.
    Files(Report),
}

impl<E: Into<CreateError>> From<E> for RegisterError {
    fn from(error: E) -> Self {
        Self::Create(error.into())
    }
}

/// Runs a registration in a task of its own, so that it finishes or rolls back even if the client disconnects.
pub(crate) async fn register_package(
    node: Arc<PackageNode>,
    params: Register,
    actor: Actor,
) -> Result<Registered, RegisterError> {
    let task = tokio::spawn(register(node.clone(), params, actor));
    let outcome = task.await.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
    let end = if outcome.is_ok() { "ok" } else { "failed" };
    node.metrics.registers.get_or_create(&End { end }).inc();
    outcome
}

/// Runs a registration from start to end. The aliases are the names of its messages in Apache Ignite's proposal IEP-144.
#[doc(alias("RegisterNewICP", "RegisterNewICPDone"))]
async fn register(
    node: Arc<PackageNode>,
    params: Register,
    actor: Actor,
) -> Result<Registered, RegisterError> {
    let mut coordinator = Coordinator::new(node, params)?;

    // 1. Reserve the name and version: a transaction writes the package's record as CREATING if it is absent.
    let targets = match coordinator.reserve(&actor).await? {
        Reserved::Started { targets } => targets,
        Reserved::Ready { digest, .. } => {
            existing::accept(&coordinator.operation, &coordinator.params, digest).await?;
            return coordinator.status().await;
        }
        Reserved::Joined { .. } => return Err(still_running(&coordinator.params.package).into()),
    };
    let Coordinator { operation, params, .. } = &coordinator;
    let (package, op) = (&operation.package, &operation.op);
    tracing::info!(%package, op, ?targets, from = params.from, "started registering a package");

    let outcome = async {
        // 2. Wait until each live target has hashed its files, and has recorded the digest of their list or a failure.
        let inspections = coordinator.wait_for_inspections().await?;

        // 3. Check that all digests are equal, and equal to the one that the client expects. Fetch that list from a target.
        let manifest = coordinator.agreed_manifest(&inspections).await?;

        // 4. Announce the manifest. Each target makes its files its copy of the package, and records that copy as PRESENT.
        operation.announce(&manifest).await?;

        // 5. Wait until the copies of all live targets are PRESENT, and mark the package READY.
        if let Err(error) = operation.wait_and_mark_ready().await {
            return Err(coordinator
                .find_unusable_files(&error)
                .await?
                .map_or(error.into(), RegisterError::Files));
        }
        Ok(())
    };

    // 6. If a step has failed or timed out, roll the registration back on every node.
    if let Err(error) = outcome.await {
        let reason = match &error {
            RegisterError::Create(error) => reason_of(error),
            RegisterError::Files(report) => report.text.clone(),
        };
        operation.roll_back(&reason).await;
        return Err(error);
    }
    tracing::info!(%package, op, "registered a package; it is READY");
    coordinator.status().await
}
