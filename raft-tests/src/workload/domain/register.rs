//! Simulates the registration of a package (`package`) from files that a user has already put on the *target* nodes.
//! The coordinator reserves the package's name, and each target reports the digest of its files. If the digests differ,
//! the coordinator aborts. Otherwise it announces the digest, and each target *adopts* its files as its copy.
//! `truth` holds the simulated disks, `op` is this operation's id, and strings such as "register reserved" name counters.

use std::time::Duration;

use kv_client::Stored;
use records::keys::CopyKey;
use records::ownership::Actor;
use records::packages::{self, CopyReport, Inspections, Reserve, Reserved};
use records::record::{CopyState, Package, PackageOrigin, PackageRef, Policy};
use records::{PackageId, Scope, View};
use tokio::time::Instant;

use super::coordinator::{
    CREATE_TIMEOUT, CreateRequest, FIRST_EPOCH, JAR_BYTES, POLL_INTERVAL, drive_create, manifest,
};
use super::process::Session;
use super::truth::Truth;
use crate::workload::env::WorkloadRng;

/// Runs the coordinator. `FIRST_EPOCH` is its fencing token, which a takeover by another node makes stale.
pub(crate) async fn register(session: &Session, truth: &Truth, mut rng: WorkloadRng, create: CreateRequest) {
    let intent = Reserve {
        package: create.package.clone(),
        op: create.op.clone(),
        origin: PackageOrigin::Register,
        coordinator: session.me.clone(),
        manifest: None,
        uploading: false,
        targets: create.targets.clone(),
        policy: Policy::All,
        request: None,
        now_ms: 0,
        from: None,
        actor: Actor::ANONYMOUS,
        records_modes: false,
    };
    let scope = Scope::package(&create.package);
    let reserved =
        session.execute("register reserved", &scope, |view| packages::reserve_package(view, &intent)).await;
    let Ok(Reserved::Started { .. }) = reserved else { return };
    session.crash_one_in(&mut rng, 5).await;
    let package = PackageRef::new(create.package, create.op);
    let PackageRef { id: package_id, op, .. } = &package;
    let Some(inspections) = await_inspections(session, &package).await else { return };
    let Some(digest) = agreed_digest(&inspections) else {
        let plan = |view: &View| {
            packages::abort(view, package_id, op, FIRST_EPOCH, "the nodes hold different files")
        };
        // If the abort is rejected, another process has already ended the operation.
        let _ = session.execute("register aborted", &scope, plan).await;
        return;
    };
    let (digest, files) = manifest(digest.trim_start_matches("digest-"));
    let scope = scope.and_manifest(&digest);
    let announced = session.execute("register announced", &scope, |view| {
        packages::announce(view, package_id, op, FIRST_EPOCH, &digest, &files)
    });
    let _ = announced.await; // `drive_create` notices a takeover, or the removal of the package.
    session.crash_one_in(&mut rng, 5).await;
    drive_create(session, truth, &mut rng, &package, FIRST_EPOCH).await;
}

/// Waits until every target has inspected its files. Returns the partial results after a timeout.
/// Returns `None` if the package is gone, is no longer being created, or belongs to another operation.
async fn await_inspections(session: &Session, package: &PackageRef) -> Option<Inspections> {
    let deadline = Instant::now() + CREATE_TIMEOUT;
    loop {
        let view = session.load(Scope::package(&package.id)).await;
        let inspections = packages::inspections(&view, &package.id, &package.op).ok()?;
        if inspections.waiting.is_empty() || Instant::now() >= deadline {
            return Some(inspections);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the digest, if every target has reported the same one.
fn agreed_digest(inspections: &Inspections) -> Option<String> {
    let (_, first) = inspections.found.first()?;
    let equal = inspections.found.iter().all(|(_, digest)| digest == first);
    (equal && inspections.waiting.is_empty() && inspections.failed.is_empty()).then(|| first.clone())
}

/// Takes a target's next step: reports the digest of its files, or adopts them once that digest is announced.
pub(crate) async fn run_target(
    session: &Session,
    truth: &Truth,
    view: &View,
    package_id: &PackageId,
    stored: &Stored<Package>,
) {
    let node = &session.me.node;
    let copy = view.get(&CopyKey::new(package_id, node)).ok().flatten();
    let copy = copy.filter(|copy| copy.op == stored.op && copy.incarnation == session.me.incarnation);
    if !stored.targets.contains(node) || copy.as_ref().is_some_and(|copy| copy.state != CopyState::Fetching) {
        return;
    }
    let report = CopyReport {
        package: package_id.clone(),
        op: stored.op.clone(),
        me: session.me.clone(),
        for_job: None,
    };
    let Some(digest) = truth.preinstalled_digest(node, package_id) else {
        session.commit("register found nothing", view, packages::failed(view, &report, "MISSING")).await;
        return;
    };
    match (&copy, &stored.manifest) {
        (None, _) => {
            tokio::time::sleep(Duration::from_millis(20)).await; // The time to hash the files.
            let plan = packages::inspected(view, &report, &digest, JAR_BYTES);
            session.commit("register inspected", view, plan).await;
        }
        (Some(_), Some(announced)) if *announced == digest => {
            let package = PackageRef::new(package_id.clone(), stored.op.clone());
            truth.write_files(node, &package, &digest); // The files must be on disk before the record.
            let plan = packages::adopted(view, &report, &digest, JAR_BYTES);
            session.commit("register adopted", view, plan).await;
        }
        (Some(_), Some(_)) => {
            session.commit("register found changed", view, packages::failed(view, &report, "changed")).await;
        }
        (Some(_), None) => {} // This target has reported, and waits for the announcement.
    }
}
