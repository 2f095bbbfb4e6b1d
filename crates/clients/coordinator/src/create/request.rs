//! Starts a create for a client's request, which has either the files or only their list.
//!
//! The create runs in a task of its own, so that it finishes or rolls back even if the client disconnects.

use std::sync::Arc;
use std::time::Duration;

use package_files::Manifest;
use records::PackageId;
use records::ownership::Actor;
use records::packages::{PackageStatus, Targets};
use records::record::{PackageOrigin, Policy};
use server_runtime::Form;
use tokio::sync::oneshot;

use super::{Created, create};
use crate::copies::modes::FileModes;
use crate::reserve::still_running;
use crate::state::PackageNode;
use crate::transfer::error::CreateError;
use crate::transfer::upload::MissingFile;

/// A request to create a package.
#[derive(Debug, Clone)]
pub(crate) struct Create {
    /// The package's name and version.
    pub package: PackageId,
    /// Whether it is a named package, an uploaded JAR or a run's private JAR.
    pub origin: PackageOrigin,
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

/// How the client sends the package's files.
pub(super) enum Content {
    /// All files are in the request's multipart body.
    Body(Form),
    /// The request lists the files. The client then uploads those that no node has, in further requests.
    List(FileList),
}

pub(super) struct FileList {
    pub manifest: Manifest,
    pub modes: FileModes,
    /// Gets the response to the listing request, while the create continues.
    pub response: oneshot::Sender<Listed>,
}

/// The response to a client that has sent a file list.
#[derive(Debug)]
pub(crate) enum Listed {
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

/// Creates a package from a multipart body, and returns when it is READY.
pub(crate) async fn create_from_form(
    node: Arc<PackageNode>,
    params: Create,
    body: Form,
    actor: Actor,
) -> Result<PackageStatus, CreateError> {
    let package = params.package.clone();
    let task = tokio::spawn(create(node, params, Content::Body(body), actor));
    match task.await.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))? {
        Created::Ready(status) => Ok(*status),
        Created::StillRunning { .. } => Err(still_running(&package)),
    }
}

/// Starts a create from a file list, and returns as soon as it knows which files the client must send.
pub(crate) async fn create_from_list(
    node: Arc<PackageNode>,
    params: Create,
    manifest: Manifest,
    modes: FileModes,
    actor: Actor,
) -> Result<Listed, CreateError> {
    let (response, begun) = oneshot::channel();
    let content = Content::List(FileList { manifest, modes, response });
    let task = tokio::spawn(create(node.clone(), params, content, actor));
    if let Ok(begun) = begun.await {
        return Ok(begun);
    }
    // The create has dropped the sender, so it needs no upload or has failed.
    match task.await.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))? {
        Created::Ready(status) => Ok(Listed::Ready(status)),
        Created::StillRunning { op } => {
            let missing = node.uploads.get(&op).map(|upload| upload.missing()).unwrap_or_default();
            Ok(Listed::Begun { op, missing })
        }
    }
}
