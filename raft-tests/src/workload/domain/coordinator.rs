//! Simulates the *coordinator*, the node that creates a package (`package` in the code). It reserves the name, announces
//! the *manifest* (file list), waits until other nodes have copied the files, and marks the package READY or rolls back.
//!
//! The coordinator sometimes pauses between a read and its write, or crashes. Another node may then take the create
//! over under a higher *epoch* (fencing token).

use std::time::Duration;

use records::ownership::Actor;
use records::packages::{self, Progress, Reserve, Reserved, Targets};
use records::record::{Manifest, ManifestFile, PackageOrigin, PackageRef, Policy};
use records::{PackageId, Scope, View};
use tokio::time::Instant;

use super::process::Session;
use super::truth::Truth;
use crate::workload::env::WorkloadRng;

/// The coordinator aborts a create that takes longer.
pub(crate) const CREATE_TIMEOUT: Duration = Duration::from_secs(7);
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(120);
/// Longest injected pause between reading that there are enough copies and marking the package READY.
const MAX_PAUSE: Duration = Duration::from_millis(900);

pub(crate) const FIRST_EPOCH: u64 = 1;
/// The size of the only file of a simulated package.
pub(crate) const JAR_BYTES: u64 = 3;

#[derive(Debug, Clone)]
pub(crate) struct CreateRequest {
    /// The package's name and version.
    pub package: PackageId,
    /// The operation's id.
    pub op: String,
    /// A label from which the manifest and its digest are derived.
    pub content: String,
    pub content_known: ContentKnown,
    /// The nodes that should hold a copy.
    pub targets: Targets,
    /// How many copies the package needs to become READY.
    pub policy: Policy,
    /// The client's idempotency key.
    pub request: Option<String>,
}

/// When the manifest and the files reach the coordinator, relative to the reservation of the package's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ContentKnown {
    /// The manifest and the files arrive with the reservation.
    AtReservation,
    /// The manifest arrives with the reservation, and the files later.
    ManifestFirst,
    /// Both arrive after the reservation.
    AfterReservation,
    /// The files are already on the nodes, and only need to be registered.
    Preinstalled,
}

pub(crate) fn manifest(content: &str) -> (String, Manifest) {
    let hash = content.to_owned();
    let file = ManifestFile {
        path: "app.jar".into(),
        size: JAR_BYTES,
        hash,
        executable: false,
        extra: Default::default(),
    };
    (format!("digest-{content}"), Manifest { files: vec![file], holders: vec![], ..Default::default() })
}

pub(crate) async fn create(session: &Session, truth: &Truth, mut rng: WorkloadRng, create: CreateRequest) {
    if create.content_known == ContentKnown::Preinstalled {
        return super::register::register(session, truth, rng, create).await;
    }
    let (digest, file_list) = manifest(&create.content);
    let intent = Reserve {
        package: create.package.clone(),
        op: create.op.clone(),
        origin: PackageOrigin::Icp, // As if uploaded with `metactl icp create`.
        coordinator: session.me.clone(),
        manifest: (create.content_known != ContentKnown::AfterReservation)
            .then(|| (digest.clone(), file_list.clone())),
        uploading: create.content_known == ContentKnown::ManifestFirst,
        targets: create.targets.clone(),
        policy: create.policy,
        request: create.request.clone().map(|request| (request, 0)), // Lease 0: the outcome never expires.
        now_ms: 0,
        from: None,
        actor: Actor::ANONYMOUS,
        records_modes: false,
    };
    let scope = Scope::package(&create.package)
        .and_manifest(&digest)
        .and_request(create.request.as_deref().unwrap_or("none"));
    let reserved =
        session.execute("package reserved", &scope, |view| packages::reserve_package(view, &intent)).await;
    let Ok(Reserved::Started { .. }) = reserved else { return };
    let package = PackageRef::new(create.package.clone(), create.op.clone());
    truth.write_files(&session.me.node, &package, &digest); // Writes to this node's simulated disk.
    session.crash_one_in(&mut rng, 5).await;
    if create.content_known != ContentKnown::AtReservation {
        let announced = session.execute("package announced", &scope, |view| {
            packages::announce(view, &create.package, &create.op, FIRST_EPOCH, &digest, &file_list)
        });
        // If another node took the create over, or a user removed the package, `drive_create` finds out.
        let _ = announced.await;
    }
    drive_create(session, truth, &mut rng, &package, FIRST_EPOCH).await;
}

/// Drives a create as the coordinator of `epoch`, until it is READY, rolled back or taken over.
pub(crate) async fn drive_create(
    session: &Session,
    truth: &Truth,
    rng: &mut WorkloadRng,
    package: &PackageRef,
    epoch: u64,
) {
    let PackageRef { id: package_id, op, .. } = package;
    let deadline = Instant::now() + CREATE_TIMEOUT;
    loop {
        let view = session.load(package_scope(session, package).await).await;
        // A rejection means that the package is gone or belongs to another operation.
        let Ok(progress) = packages::progress(&view, package_id, op) else { return };
        let reason = match progress {
            Progress::Enough => {
                if rng.one_in(2) {
                    truth.set_paused(package_id, true); // Invites a user to remove the package, which makes `view` stale.
                    tokio::time::sleep(rng.between(Duration::ZERO, MAX_PAUSE)).await;
                    truth.set_paused(package_id, false);
                }
                let plan = packages::ready(&view, package_id, op, epoch);
                let rejected = plan.is_err();
                if session.commit("package ready", &view, plan).await.is_some() || rejected {
                    return;
                }
                continue;
            }
            Progress::Waiting { .. } if Instant::now() < deadline => {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
            Progress::Waiting { .. } => "it took too long".to_owned(),
            Progress::Failed { reason, .. } => reason,
            Progress::NobodyLeft => "no target lives".to_owned(),
        };
        let plan = packages::abort(&view, package_id, op, epoch, &reason);
        let rejected = plan.is_err();
        if session.commit("package aborted", &view, plan).await.is_some() || rejected {
            return;
        }
    }
}

/// Returns the keys to read: the package's records, and the outcome stored under the create's idempotency key.
async fn package_scope(session: &Session, package: &PackageRef) -> Scope {
    let scope = Scope::package(&package.id);
    let view: View = session.load(scope.clone()).await;
    let record = view.get(&records::keys::PackageKey::new(&package.id)).ok().flatten();
    match record.and_then(|record| record.request.clone()) {
        Some(request) => scope.and_request(&request),
        None => scope,
    }
}
