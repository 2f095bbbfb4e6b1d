//! Coordinates the creation of a package from its reservation to READY, or rolls it back on every node.
//!
//! ```text
//! from a body  reserve -> receive and hash the files -> publish here -> announce the manifest
//! from a list  reserve with the manifest -> the client sends what is missing -> publish here -> announce
//! then         PRESENT here -> targets fetch, verify, publish, report PRESENT -> enough are PRESENT: READY
//!                                                            a live target failed, or timeout: roll back
//! ```
//! The coordinator sends no messages that could be lost. Each target's agent reacts to the announced record, and
//! responds by writing the record of its copy. If this process dies, a node that holds the complete package takes over
//! the create. If none does, the client's repeated request resumes it on another node. Without that, a dispatcher rolls
//! it back after `icp.grace`.

mod coordinator;
mod reuse;

use std::sync::Arc;
use std::time::Duration;

use cluster_member::session::ActiveSession;
use icp_store::Manifest;
use process_kit::Form;
use records::ownership::Actor;
use records::packages::{PackageStatus, Reserved, Targets};
use records::record::{PackageRef, Policy, UnitOrigin};
use records::{Class, Rejection, UnitId};
use tokio::sync::oneshot;

use self::coordinator::Coordinator;
use crate::config::limits::CREATE_DEADLINE;
use crate::packages::copy::{CopyError, EnsureError};
use crate::packages::resend::accept_again;
use crate::packages::restore::check_same_content;
use crate::state::Host;
use crate::state::metrics::End;
use crate::transfer::error::{CreateError, reason_of};
use crate::transfer::upload::MissingFile;

/// A request to create a package.
#[derive(Debug, Clone)]
pub struct Create {
    /// The package's name and version.
    pub unit: UnitId,
    /// Whether it is a named package, an uploaded JAR or a run's private JAR.
    pub origin: UnitOrigin,
    /// The nodes that fetch it.
    pub targets: Targets,
    /// How many of the targets must hold it before it is READY.
    pub policy: Policy,
    /// How long the create may take.
    pub timeout: Duration,
    /// The upload's declared size, or 0 if it is unknown.
    pub declared_bytes: u64,
    /// The client's idempotency key, under which the store keeps the outcome.
    pub request: Option<String>,
}

/// Creates a package from a multipart body. It runs in a separate task, so that it finishes or rolls back even if the
/// client disconnects.
#[doc(alias("UploadNewICP", "UploadNewICPDone"))]
pub(crate) async fn create_from_form(
    host: Arc<Host>,
    params: Create,
    body: Form,
    actor: Actor,
) -> Result<PackageStatus, CreateError> {
    let task = tokio::spawn(async move {
        let coordinator = Coordinator::new(host, &params, actor)?;
        counted(coordinator, async |coordinator| coordinator.create_from_body(&params, body).await).await
    });
    task.await.unwrap_or_else(|e| std::panic::resume_unwind(e.into_panic()))
}

/// The response to a client that has sent a file list.
#[derive(Debug)]
pub enum Listed {
    /// The package is already READY with the same content.
    Ready(Box<PackageStatus>),
    /// The create is in progress, and the client must send the missing files.
    Begun {
        /// The operation id, which identifies the upload.
        op: String,
        /// The files that the client must send.
        missing: Vec<MissingFile>,
    },
}

/// Reserves a package from its file list, and returns the files that the client must send. The create continues in a
/// separate task.
///
/// `records_modes` means that the client listed executable bits and empty directories, even if there are none.
pub(crate) async fn create_from_list(
    host: Arc<Host>,
    params: Create,
    manifest: Manifest,
    records_modes: bool,
    actor: Actor,
) -> Result<Listed, CreateError> {
    let (response, receiver) = oneshot::channel();
    let task = tokio::spawn(async move {
        let coordinator = Coordinator::new(host, &params, actor)?;
        run_listed(coordinator, params, manifest, records_modes, response).await
    });
    tokio::select! {
        biased;
        Ok(begun) = receiver => Ok(begun),
        ended = task => match ended.unwrap_or_else(|e| std::panic::resume_unwind(e.into_panic()))? {
            Some(listed) => Ok(listed),
            None => Err(CreateError::Undone("the create ended before its upload began".into())),
        },
    }
}

async fn run_listed(
    mut coordinator: Coordinator,
    params: Create,
    manifest: Manifest,
    records_modes: bool,
    response: oneshot::Sender<Listed>,
) -> Result<Option<Listed>, CreateError> {
    coordinator.check_space(&params, &manifest).await?;
    let reserved = match coordinator.reserve(&params, Some(&manifest), records_modes).await {
        // The digests differ, but perhaps only in modes that one side does not record.
        Err(CreateError::Refused(rejection)) if rejection.class == Class::Exists => {
            check_same_content(&coordinator.operation, &manifest, records_modes).await?;
            None
        }
        reserved => Some(reserved?),
    };
    match reserved {
        None | Some(Reserved::Ready { .. }) => Ok(Some(Listed::Ready(Box::new(
            accept_again(&coordinator.operation, params.policy, false).await?,
        )))),
        // A repeated request gets the files that are still missing.
        Some(Reserved::Joined { op }) => {
            let missing = coordinator.operation.host.uploads.get(&op).map(|upload| upload.missing());
            Ok(Some(Listed::Begun { op, missing: missing.unwrap_or_default() }))
        }
        Some(Reserved::Started { targets }) => {
            let upload = async |coordinator: &mut Coordinator| {
                coordinator.create_listed(&targets, manifest, response).await
            };
            counted(coordinator, upload).await.map(|_| None)
        }
    }
}

/// Finishes a create whose coordinator is lost. This node must hold the complete package.
pub async fn take_over(
    host: &Arc<Host>,
    session: &ActiveSession,
    package: &PackageRef,
) -> Result<(), EnsureError> {
    let coordinator = Coordinator::taking_over(host.clone(), session, package).await?;
    let timeout = coordinator.operation.timeout;
    tracing::info!(
        package = %package.unit,
        op = package.op,
        epoch = coordinator.operation.epoch,
        "took over a package create"
    );
    match counted(coordinator, async |coordinator| coordinator.finish_create().await).await {
        Ok(_) => Ok(()),
        Err(CreateError::Refused(rejection)) => Err(EnsureError::Refused(rejection)),
        Err(error) => {
            tracing::warn!(package = %package.unit, ?timeout, "failed to finish a package create that was taken over");
            Err(CopyError { code: "UNDONE", why: reason_of(&error) }.into())
        }
    }
}

/// Runs a create, and counts its outcome in the metrics.
async fn counted<T>(
    mut coordinator: Coordinator,
    execute: impl AsyncFnOnce(&mut Coordinator) -> Result<T, CreateError>,
) -> Result<T, CreateError> {
    let outcome = execute(&mut coordinator).await;
    let end = if outcome.is_ok() { "ok" } else { "failed" };
    coordinator.operation.host.metrics.creates.get_or_create(&End { end }).inc();
    outcome
}

/// How long a create may take after a takeover.
const TAKEN_OVER_DEADLINE: Duration = CREATE_DEADLINE;

fn busy(unit: &UnitId) -> CreateError {
    Rejection::new(Class::InProgress, format!("{unit} is being created by the same request")).into()
}
