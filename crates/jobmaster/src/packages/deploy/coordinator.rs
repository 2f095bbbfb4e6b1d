//! Executes the steps of one package creation.

use std::sync::Arc;

use cluster_member::now_ms;
use cluster_member::session::ActiveSession;
use icp_store::{Manifest, Sealed, StoreError};
use meta_types::LeaseId;
use process_kit::Form;
use records::keys::UnitKey;
use records::ownership::Actor;
use records::packages::{
    CopyReport, PackageStatus, Reservation, Reserve, Reserved, Targets, announce, present, reserve_package,
    take_over,
};
use records::record::{NodeRef, PackageRef, Unit, UnitState};
use records::{Failure, Rejection, Scope, View, commit};
use retry_policy::Policy;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{Create, Listed, TAKEN_OVER_DEADLINE, busy};
use crate::config::limits::{REQUEST_KEPT, UNDO_WAIT};
use crate::packages::copy::to_record;
use crate::packages::failover::{Resumed, resume_stalled};
use crate::packages::operation::Operation;
use crate::packages::resend::accept_again;
use crate::packages::restore::check_same_content;
use crate::state::Host;
use crate::transfer::error::{CreateError, reason_of};
use crate::transfer::multipart::receive;
use crate::transfer::upload::Upload;

/// Runs one create on this node.
pub(super) struct Coordinator {
    pub me: NodeRef,
    pub operation: Operation,
    /// The user for whom the package is reserved.
    actor: Actor,
}

impl Coordinator {
    pub fn new(host: Arc<Host>, params: &Create, actor: Actor) -> Result<Self, CreateError> {
        let Some(session) = host.session.borrow().clone() else { return Err(CreateError::NotRegistered) };
        let operation =
            Operation::new(host, params.unit.clone(), params.timeout).with_request(params.request.clone());
        Ok(Self { me: session.me, operation, actor })
    }

    /// Makes this node the coordinator of a create whose coordinator is lost.
    pub async fn taking_over(
        host: Arc<Host>,
        session: &ActiveSession,
        package: &PackageRef,
    ) -> Result<Self, Rejection> {
        let me = session.me.clone();
        let PackageRef { unit, op } = package;
        let scope = Scope::version(unit);
        let epoch = host.commit(session, &scope, |view| take_over(view, unit, op, &me)).await?;
        let view = View::load(&*host.kv, scope).await.map_err(|e| Rejection::not_yet(e.to_string()))?;
        let found = view.get(&UnitKey::new(unit))?;
        let request = found.and_then(|found| found.request.clone());
        let operation =
            Operation::taken_over(host, package, epoch, TAKEN_OVER_DEADLINE).with_request(request);
        Ok(Self { me, operation, actor: Actor::ANONYMOUS })
    }

    pub async fn create_from_body(
        &mut self,
        params: &Create,
        body: Form,
    ) -> Result<PackageStatus, CreateError> {
        match self.reserve(params, None, false).await {
            Ok(Reserved::Started { targets }) => {
                let Operation { unit, op, .. } = &self.operation;
                tracing::info!(package = %unit, op, ?targets, "started creating a package");
                self.create(self.receive_and_announce(&targets, body, params.declared_bytes)).await
            }
            Ok(Reserved::Ready { .. }) => self.restore_from(params, body).await,
            Ok(Reserved::Joined { .. }) => Err(busy(&self.operation.unit)),
            Err(error) => Err(error),
        }
    }

    /// Runs a create that was reserved with a file list. `response` receives the files that the client must send.
    pub async fn create_listed(
        &self,
        targets: &[String],
        manifest: Manifest,
        response: oneshot::Sender<Listed>,
    ) -> Result<PackageStatus, CreateError> {
        tracing::info!(package = %self.operation.unit, op = self.operation.op, ?targets, "started creating a package");
        self.create(async {
            let begun = Box::pin(self.upload_and_announce(targets, manifest, response)).await;
            self.operation.host.uploads.remove(&self.operation.op);
            begun
        })
        .await
    }

    async fn upload_and_announce(
        &self,
        targets: &[String],
        manifest: Manifest,
        response: oneshot::Sender<Listed>,
    ) -> Result<(), CreateError> {
        let host = &self.operation.host;
        let node = &host.options.name;
        let reusable = super::reuse::reusable(&self.operation, &manifest, &self.actor).await?;
        let upload =
            Arc::new(Upload::open(&host.store, node, &self.operation.op, manifest.clone(), reusable).await?);
        host.uploads.add(&self.operation.op, &upload);
        let view = host.views.borrow().clone();
        let peers = host.fetcher.peers();
        let holders = upload
            .find_holders(peers, &super::reuse::asked_nodes(&view, &self.me.node, targets, &manifest))
            .await;
        // A client that has disconnected repeats its request, or else its upload times out below.
        let _ = response.send(Listed::Begun { op: self.operation.op.clone(), missing: upload.missing() });
        let mut sealed = tokio::select! {
            sealed = upload.complete(peers, node, holders, self.operation.deadline) => sealed?,
            over = self.superseded() => return Err(over?),
        };
        // The same files, plus the modes that publishing applies.
        sealed.manifest = manifest;
        self.publish_and_announce(targets, sealed).await
    }

    /// Fails if any node can coordinate a new package, and this one lacks the space. The dispatcher then tries another node,
    /// which it could not do after a reservation: that would record the failure as the request's outcome.
    pub async fn check_space(&self, params: &Create, manifest: &Manifest) -> Result<(), CreateError> {
        let host = &self.operation.host;
        if !matches!(params.targets, Targets::Some(_)) {
            return Ok(());
        }
        let files = manifest.files().to_vec();
        let checked = host.on_disk(move |store| {
            let lacking = files.iter().filter(|file| store.blob(&file.blake3).is_none());
            store.check_space(lacking.fold(0, |sum: u64, file| sum.saturating_add(file.size)))
        });
        match checked.await {
            Err(error) if self.stored().await.is_none() => Err(self.of_disk(&error)),
            _ => Ok(()),
        }
    }

    /// Reads the package's record. Takes it from the watch cache if the store does not respond in time.
    async fn stored(&self) -> Option<Unit> {
        let (host, key) = (&self.operation.host, UnitKey::new(&self.operation.unit));
        let read = timeout(UNDO_WAIT, View::load(&*host.kv, Scope::default().and_key(&key))).await;
        let view = read.ok().and_then(Result::ok).unwrap_or_else(|| host.views.borrow().clone());
        Some(view.get(&key).ok()??.value)
    }

    /// Reserves the package's name, or resumes the create that the same request began on a lost coordinator. Retries
    /// transient rejections until the deadline.
    pub async fn reserve(
        &mut self,
        params: &Create,
        manifest: Option<&Manifest>,
        records_modes: bool,
    ) -> Result<Reserved, CreateError> {
        let mut params = Reserve {
            unit: self.operation.unit.clone(),
            op: self.operation.op.clone(),
            origin: params.origin,
            coordinator: self.me.clone(),
            manifest: manifest.map(|manifest| (manifest.digest().to_string(), to_record(manifest))),
            uploading: manifest.is_some(),
            targets: params.targets.clone(),
            policy: params.policy,
            request: None,
            now_ms: now_ms(),
            from: None,
        };
        if let Some(Resumed { operation, targets }) =
            resume_stalled(&self.operation, &params, &self.actor).await?
        {
            self.operation = operation;
            return Ok(Reserved::Started { targets });
        }
        let mut scope = self.operation.scope();
        if let Some((digest, _)) = &params.manifest {
            scope = scope.and_manifest(digest);
        }
        let mut lease = None;
        let mut backoff = Policy::UNAVAILABLE.start();
        loop {
            if let (Some(request), None) = (&self.operation.request, lease) {
                lease = Some(self.request_lease().await?);
                params.request = lease.map(|lease| (request.clone(), lease));
            }
            let planner = |view: &View| {
                reserve_package(
                    view,
                    Reservation::from(&params).by(&self.actor).recording_modes(records_modes),
                )
            };
            let lock = match &params.manifest {
                Some((digest, _)) => Some(self.operation.lock_manifest(digest).await?),
                None => None,
            };
            let reserved = commit(&*self.operation.host.kv, &scope, planner).await;
            drop(lock);
            match reserved {
                Err(Failure::Refused(rejection))
                    if rejection.transient && Instant::now() < self.operation.deadline =>
                {
                    sleep(backoff.next_delay()).await;
                }
                Ok(done) if matches!(done.result, Reserved::Started { .. }) => return Ok(done.result),
                // The outcome is unknown: the request's record may be attached to the lease, so do not revoke it.
                Err(failure @ (Failure::Store(_) | Failure::Contended)) => return Err(failure.into()),
                other => {
                    if let Some(lease) = lease {
                        let _ = self.operation.host.kv.lease_revoke(lease).await;
                    }
                    return Ok(other?.result);
                }
            }
        }
    }

    /// Grants the lease that the record of a request's outcome is attached to.
    async fn request_lease(&self) -> Result<LeaseId, CreateError> {
        let granted = self.operation.host.kv.lease_grant(0, REQUEST_KEPT).await;
        Ok(granted.map_err(|error| CreateError::Unknown(error.to_string()))?.id)
    }

    /// The package exists. The same content restores its lost copies; other content is an error.
    async fn restore_from(&self, params: &Create, body: Form) -> Result<PackageStatus, CreateError> {
        let operation = &self.operation;
        let restored = async {
            check_same_content(operation, &self.receive(body).await?.manifest, false).await?;
            accept_again(operation, params.policy, true).await
        };
        let restored = restored.await;
        self.discard_staging().await;
        restored
    }

    /// Runs `receive`, which stages and announces the files. Then waits for READY, or rolls the create back.
    async fn create(
        &self,
        receive: impl Future<Output = Result<(), CreateError>>,
    ) -> Result<PackageStatus, CreateError> {
        // After a takeover, this node's own transfer may still be writing to the staging directory.
        let turn = self.operation.host.turns.of(&self.operation.op).lock_owned().await;
        let begun = receive.await;
        drop(turn);
        match begun {
            Ok(()) => self.finish_create().await,
            Err(error) => self.give_up(error).await,
        }
    }

    /// Waits for the targets and marks the announced package READY, or rolls it back.
    pub async fn finish_create(&self) -> Result<PackageStatus, CreateError> {
        match self.operation.until_ready().await {
            Ok(()) => {
                // The targets have their own copies.
                self.discard_staging().await;
                tracing::info!(
                    package = %self.operation.unit,
                    op = self.operation.op,
                    "created a package; it is READY"
                );
                self.operation.status().await
            }
            Err(error) => self.give_up(error).await,
        }
    }

    async fn give_up(&self, error: CreateError) -> Result<PackageStatus, CreateError> {
        if !self.was_replaced().await {
            self.discard_staging().await;
        }
        self.operation.undo(&reason_of(&error)).await;
        Err(error)
    }

    /// Returns true if the create continues under another coordinator, whose work the staged files now belong to.
    async fn was_replaced(&self) -> bool {
        let Operation { host, op, epoch, .. } = &self.operation;
        let found = self.stored().await;
        // The second coordinator can be this node after it has registered again.
        host.creates.count(op) > 1
            || found.is_some_and(|found| {
                found.op == *op && found.epoch > *epoch && found.state == UnitState::Creating
            })
    }

    async fn receive_and_announce(
        &self,
        targets: &[String],
        body: Form,
        declared: u64,
    ) -> Result<(), CreateError> {
        let enough = self.operation.host.on_disk(move |store| store.check_space(declared)).await;
        enough.map_err(|error| self.of_disk(&error))?;
        self.publish_and_announce(targets, self.receive(body).await?).await
    }

    async fn receive(&self, body: Form) -> Result<Sealed, CreateError> {
        let Operation { host, op, deadline, .. } = &self.operation;
        let received = timeout_at(*deadline, receive(&host.store, op, body)).await;
        received
            .map_err(|_| CreateError::TimedOut("the upload took too long".into()))?
            .map_err(CreateError::Received)
    }

    fn of_disk(&self, error: &StoreError) -> CreateError {
        CreateError::of_disk(&self.me.node, error)
    }

    async fn publish_and_announce(&self, targets: &[String], sealed: Sealed) -> Result<(), CreateError> {
        let Operation { unit, op, epoch, .. } = &self.operation;
        let manifest = sealed.manifest.clone();
        let is_target = targets.contains(&self.me.node);
        if is_target {
            self.publish(sealed).await.map_err(|error| self.of_disk(&error))?;
        }
        let digest = manifest.digest().to_string();
        let record = to_record(&manifest);
        let scope = self.operation.scope().and_manifest(&digest);
        let lock = self.operation.lock_manifest(&digest).await?;
        self.operation
            .write(&scope, false, |view| announce(view, unit, op, *epoch, &digest, &record))
            .await?;
        drop(lock);
        if is_target {
            let report =
                CopyReport { unit: unit.clone(), op: op.clone(), me: self.me.clone(), for_job: None };
            self.operation
                .write(&self.operation.scope(), false, |view| present(view, &report, manifest.total_bytes()))
                .await?;
        }
        Ok(())
    }

    async fn publish(&self, sealed: Sealed) -> Result<(), StoreError> {
        let unit = self.operation.unit.clone();
        self.operation.host.on_disk(move |_| sealed.publish(&unit.name, &unit.version)).await?;
        self.operation.host.touch(&self.operation.unit);
        Ok(())
    }

    async fn discard_staging(&self) {
        let op = self.operation.op.clone();
        if let Err(error) = self.operation.host.on_disk(move |store| store.discard(&op)).await {
            tracing::warn!(%error, "failed to delete the staged files; leaving them to garbage collection");
        }
    }

    /// Waits until another process ends the create, by a forced removal or a takeover, or until the deadline.
    async fn superseded(&self) -> Result<CreateError, CreateError> {
        let key = UnitKey::new(&self.operation.unit);
        let over = |view: &View| {
            let found = view.get(&key)?;
            let ours = found.as_ref().is_some_and(|found| {
                found.op == self.operation.op
                    && found.state == UnitState::Creating
                    && found.epoch == self.operation.epoch
            });
            let reason = found.and_then(|found| match found.state {
                UnitState::Creating | UnitState::Ready => {
                    Some(format!("node {} took over", found.coordinator.node))
                }
                UnitState::Removing | UnitState::Purging => found.error.clone(),
            });
            Ok((!ours).then(|| reason.unwrap_or_else(|| "it was removed".into())))
        };
        match self.operation.next(over).await? {
            Some(reason) => Ok(Rejection::fenced(format!(
                "this node no longer coordinates the create of {}: {reason}",
                self.operation.unit
            ))
            .into()),
            None => Ok(CreateError::TimedOut("the upload took too long".into())),
        }
    }
}
