//! Implements the steps of [`super::create`] that write the reservation and this node's own copy.

use std::sync::Arc;

use client_runtime::now_ms;
use package_files::{Manifest, Sealed, StoreError};
use records::ownership::Actor;
use records::packages::{CopyReport, PackageStatus, Reserve, Reserved, Targets, present};
use records::record::{NodeRef, Package, Policy};
use records::{Class, View};

use super::receive::stage_body;
use super::request::{Content, Create, FileList};
use crate::copies::manifest_record;
use crate::copies::modes::FileModes;
use crate::copies::orphans::dispose_other;
use crate::copies::space::{check_reserve, lacking_bytes};
use crate::existing::reinstate::reinstate;
use crate::existing::resend::accept_again;
use crate::existing::restore::{Source, check_same_content};
use crate::operation::Operation;
use crate::operation::retry::RetryOn;
use crate::reserve::reserve;
use crate::state::PackageNode;
use crate::transfer::error::CreateError;

/// Runs one create on this node.
pub(super) struct Coordinator {
    pub me: NodeRef,
    pub operation: Operation,
    /// The user for whom the package is reserved.
    pub actor: Actor,
}

impl Coordinator {
    pub(crate) fn new(node: Arc<PackageNode>, params: &Create, actor: Actor) -> Result<Self, CreateError> {
        let Some(session) = node.session.borrow().clone() else { return Err(CreateError::NotRegistered) };
        let operation =
            Operation::new(node, params.package.clone(), params.timeout).with_request(params.request.clone());
        Ok(Self { me: session.me, operation, actor })
    }

    /// Reserves the package's name and version. A file list is stored with the reservation.
    pub(crate) async fn reserve(
        &mut self,
        params: &Create,
        content: &Content,
    ) -> Result<Reserved, CreateError> {
        let mut request = Reserve {
            package: self.operation.package.clone(),
            op: self.operation.op.clone(),
            origin: params.origin,
            coordinator: self.me.clone(),
            manifest: None,
            uploading: false,
            targets: params.targets.clone(),
            policy: params.policy,
            request: None,
            now_ms: now_ms(),
            from: None,
            actor: self.actor.clone(),
            records_modes: false,
        };
        // A store error goes back to the dispatcher at once, which can try a node that reaches the store.
        let retry_on = RetryOn::TransientRejections;
        let Content::List(FileList { manifest, modes, .. }) = content else {
            return reserve(&mut self.operation, request, retry_on).await;
        };
        self.check_space(params, manifest).await?;
        request.manifest = Some((manifest.digest().to_string(), manifest_record(manifest)));
        request.uploading = true;
        request.records_modes = *modes == FileModes::Recorded;
        match reserve(&mut self.operation, request, retry_on).await {
            // The stored package has another digest, but may differ only in modes that one side does not record.
            Err(CreateError::Rejected(rejection)) if rejection.class == Class::Exists => {
                let stored = check_same_content(&self.operation, manifest, *modes).await?;
                Ok(Reserved::Ready { op: stored.op, digest: stored.manifest })
            }
            reserved => reserved,
        }
    }

    /// Fails if this node lacks the space for a new package that any node could coordinate. The dispatcher then tries another
    /// node. It could not do so after the reservation, because the store would record the failure as the request's outcome.
    async fn check_space(&self, params: &Create, manifest: &Manifest) -> Result<(), CreateError> {
        let node = &self.operation.node;
        let any_nodes_will_do = matches!(params.targets, Targets::Some(_));
        if !any_nodes_will_do {
            return Ok(());
        }
        let bytes = lacking_bytes(node, &self.operation.op, manifest).await;
        let checked = async {
            check_reserve(node, params.origin, bytes).await?;
            node.on_disk(move |store| store.check_space(bytes)).await
        };
        match checked.await {
            Err(error) if self.operation.read_record().await.is_none() => Err(self.disk_error(&error)),
            _ => Ok(()),
        }
    }

    /// Fails if this node's own copy would take the space that it keeps free.
    pub(crate) async fn check_own_copy(&self, params: &Create, content: &Content) -> Result<(), CreateError> {
        let Operation { node, op, .. } = &self.operation;
        let bytes = match content {
            Content::Body(_) => params.declared_bytes,
            Content::List(list) => lacking_bytes(node, op, &list.manifest).await,
        };
        check_reserve(node, params.origin, bytes).await.map_err(|error| self.disk_error(&error))
    }

    /// Handles a package that is READY already, or whose `stuck_removal` has this record. Equal content succeeds, and restores
    /// lost copies. Other content is an error.
    pub(crate) async fn accept_existing(
        &self,
        policy: Policy,
        content: Content,
        stuck_removal: Option<&Package>,
    ) -> Result<PackageStatus, CreateError> {
        let operation = &self.operation;
        let body = match content {
            Content::Body(body) => body,
            Content::List(list) => {
                // For a READY package, the reservation has compared the file list.
                if let Some(found) = stuck_removal {
                    reinstate(operation, found, &list.manifest, list.modes, &self.actor).await?;
                }
                return accept_again(operation, policy, Source::OtherCopies).await;
            }
        };
        let accepted = async {
            let files = stage_body(operation, body).await?;
            if let Some(found) = stuck_removal {
                reinstate(operation, found, &files.manifest, FileModes::Omitted, &self.actor).await?;
            }
            check_same_content(operation, &files.manifest, FileModes::Omitted).await?;
            accept_again(operation, policy, Source::StagedFiles).await
        };
        let accepted = accepted.await;
        operation.discard_staging().await;
        accepted
    }

    /// Moves the staged files into this node's directory of the package.
    pub(crate) async fn publish_own_copy(&self, files: Sealed) -> Result<(), CreateError> {
        let (node, package) = (&self.operation.node, self.operation.package.clone());
        dispose_other(node, &package, &self.operation.op).await.map_err(|error| self.disk_error(&error))?;
        let published = node.on_disk(move |_| files.publish(&package.name, &package.version)).await;
        published.map_err(|error| self.disk_error(&error))?;
        node.wake_package_agent(&self.operation.package);
        Ok(())
    }

    /// Records this node's copy as PRESENT.
    pub(crate) async fn report_own_copy(&self, manifest: &Manifest) -> Result<(), CreateError> {
        let Operation { package, op, .. } = &self.operation;
        let report =
            CopyReport { package: package.clone(), op: op.clone(), me: self.me.clone(), for_job: None };
        let planner = |view: &View| present(view, &report, manifest.total_bytes());
        self.operation.commit(&self.operation.scope(), planner).await?;
        Ok(())
    }

    pub(crate) fn disk_error(&self, error: &StoreError) -> CreateError {
        CreateError::of_disk(&self.me.node, error)
    }
}
