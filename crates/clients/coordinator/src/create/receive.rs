//! Receives the files of a create into a staging directory, which is named after the operation.

use std::sync::Arc;

use package_files::Sealed;
use records::keys::PackageKey;
use records::record::PackageState;
use records::{Rejection, View};
use server_runtime::Form;
use tokio::sync::OwnedMutexGuard;
use tokio::time::timeout_at;

use super::request::{FileList, Listed};
use super::reuse::{asked_nodes, reusable};
use super::steps::Coordinator;
use crate::operation::Operation;
use crate::transfer::error::CreateError;
use crate::transfer::multipart;
use crate::transfer::upload::Upload;

/// Exclusive use of an operation's staging directory. The client can upload to it until this value is dropped.
pub(super) struct StagingLock<'a> {
    operation: &'a Operation,
    _lock: OwnedMutexGuard<()>,
}

impl Drop for StagingLock<'_> {
    fn drop(&mut self) {
        self.operation.node.uploads.remove(&self.operation.op);
    }
}

/// Waits for the staging directory. If this node has resumed another's create, it may still be fetching into it as a target.
pub(super) async fn lock_staging(operation: &Operation) -> StagingLock<'_> {
    StagingLock { operation, _lock: operation.node.copy_locks.of(&operation.op).lock_owned().await }
}

/// Receives a multipart body, if the disk has space for its declared size.
pub(super) async fn from_body(
    coordinator: &Coordinator,
    body: Form,
    declared_bytes: u64,
) -> Result<Sealed, CreateError> {
    let checked = coordinator.operation.node.on_disk(move |store| store.check_space(declared_bytes)).await;
    checked.map_err(|error| coordinator.disk_error(&error))?;
    stage_body(&coordinator.operation, body).await
}

/// Writes the files of a multipart body to the staging directory.
pub(super) async fn stage_body(operation: &Operation, body: Form) -> Result<Sealed, CreateError> {
    let Operation { node, op, deadline, .. } = operation;
    let received = timeout_at(*deadline, multipart::receive(&node.store, op, body)).await;
    received.map_err(|_| upload_timed_out())?.map_err(CreateError::Received)
}

/// Takes the listed files that this node or its peers already have, asks the client for the rest, and waits for them.
pub(super) async fn from_list(
    coordinator: &Coordinator,
    FileList { manifest, response, .. }: FileList,
    targets: &[String],
) -> Result<Sealed, CreateError> {
    let operation = &coordinator.operation;
    let Operation { node, op, deadline, .. } = operation;
    let (name, peers) = (&node.name, node.fetcher.peers());
    let reusable = reusable(operation, &manifest, &coordinator.actor).await?;
    let upload = Arc::new(Upload::open(&node.store, name, op, manifest.clone(), reusable).await?);
    node.uploads.add(op, &upload);
    let view = node.views.borrow().clone();
    let holders = upload.find_holders(peers, &asked_nodes(&view, name, targets, &manifest)).await;
    // A client that has disconnected repeats its request, or else its upload times out below.
    let _ = response.send(Listed::Begun { op: op.clone(), missing: upload.missing() });
    let files = tokio::select! {
        files = upload.complete(peers, name, holders, *deadline) => files,
        error = wait_until_fenced(operation) => Err(error),
    };
    if files.is_err() {
        // The rollback or the next coordinator needs the staging directory for itself.
        upload.abandon().await;
    }
    let mut files = files?;
    // The same files, plus the modes that publishing applies.
    files.manifest = manifest;
    Ok(files)
}

/// Waits until another process ends the create, by a forced removal or a takeover, or until the deadline. Returns the error
/// for the client.
async fn wait_until_fenced(operation: &Operation) -> CreateError {
    let key = PackageKey::new(&operation.package);
    let why_fenced = |view: &View| {
        let removed = || "it was removed".to_owned();
        let Some(found) = view.get(&key)? else { return Ok(Some(removed())) };
        Ok(match found.state {
            PackageState::Creating if found.op == operation.op && found.epoch == operation.epoch => None,
            PackageState::Creating | PackageState::Ready => {
                Some(format!("node {} took over", found.coordinator.node))
            }
            PackageState::Removing | PackageState::Purging => {
                Some(found.error.clone().unwrap_or_else(removed))
            }
        })
    };
    match operation.wait_for(why_fenced).await {
        Ok(Some(reason)) => {
            let text =
                format!("this node no longer coordinates the create of {}: {reason}", operation.package);
            Rejection::fenced(text).into()
        }
        Ok(None) => upload_timed_out(),
        Err(error) => error,
    }
}

fn upload_timed_out() -> CreateError {
    CreateError::TimedOut("the upload took too long".into())
}
