//! Runs a target's steps of a registration: inspects the local directory, reports its digest, and adopts the files once
//! the coordinator has announced the same digest. `package_files::adopt` describes crash recovery.
//!
//! ```text
//! CREATING, no copy record of this incarnation     inspect -> FETCHING with the digest, or FAILED
//! CREATING, announced, FETCHING with the digest    adopt -> PRESENT with the digest, or FAILED
//! READY, PRESENT, tentative on disk                confirm: the files now belong to the package
//! READY, no copy record, the target was offline    inspect; equal -> adopt -> PRESENT; otherwise FAILED
//! PURGING (rolled back), or no package record      return the files to their owner
//! ```

use std::sync::Arc;

use client_runtime::session::ActiveSession;
use package_files::{InspectError, Inspection};
use records::Scope;
use records::keys::{CopyKey, PackageKey};
use records::packages::{adopted, failed, inspected};
use records::record::{CopyState, Package, PackageRef, PackageState};

use crate::copies::adopt::{adopt, inspect};
use crate::copies::modes::FileModes;
use crate::copies::orphans::dispose_other;
use crate::copies::space::{check_reserve, lacking_bytes};
use crate::copies::{CopyError, EnsureError, report};
use crate::state::PackageNode;
use crate::state::inspections::InspectionResult;

/// Returns true if this node must run a step of the registration. `reported` is the state of this incarnation's copy
/// record, and whether it has a digest.
pub(crate) fn is_due(package: &Package, reported: Option<(CopyState, bool)>) -> bool {
    match reported {
        None => true,
        Some((CopyState::Fetching, inspected)) => !inspected || package.manifest.is_some(),
        Some((CopyState::Present | CopyState::Failed | CopyState::Draining | CopyState::Corrupt, _)) => false,
    }
}

/// Runs this node's next step of a registration, if one is due.
pub(crate) async fn take_part(
    node: &PackageNode,
    session: &ActiveSession,
    package: &PackageRef,
) -> Result<(), EnsureError> {
    let lock = node.copy_locks.of(&package.op);
    let _guard = lock.lock().await;
    let view = session.load(&*node.kv, Scope::copy_on(&package.id, &session.me.node, None)).await?;
    let me = &session.me;
    let record = view.get(&PackageKey::new(&package.id))?.filter(|record| record.op == package.op);
    let Some(record) = record.filter(|record| record.state == PackageState::Creating) else {
        return Ok(());
    };
    let row = view.get(&CopyKey::new(&package.id, &me.node))?;
    let row = row.filter(|row| row.op == package.op && row.incarnation == me.incarnation);
    if !is_due(&record, row.as_ref().map(|row| (row.state, row.digest.is_some()))) {
        return Ok(());
    }
    let found = match node.inspections.files(&package.op).filter(|_| row.is_some()) {
        Some(found) => found,
        None => match clear_and_inspect(node, package, &record).await? {
            Ok(found) => found,
            Err(error) => return report_failure(node, session, package, &error).await,
        },
    };
    match &record.manifest {
        None => report_inspected(node, session, package, &found).await,
        Some(announced) if *announced == found.digest().to_string() => {
            if record.from.is_some() {
                let bytes = lacking_bytes(node, &package.op, &found.manifest).await;
                if let Err(error) = check_reserve(node, record.origin, bytes).await {
                    return report_failure(node, session, package, &error.into()).await;
                }
            }
            adopt_and_report(node, session, package, &found).await
        }
        Some(announced) => {
            let reason = format!("the files differ from the announced manifest (digest {announced})");
            let path = ".".to_owned();
            report_failure(node, session, package, &InspectError::Rejected { path, why: reason }).await
        }
    }
}

/// Disposes of any copy of an earlier operation, and hashes the files. The outer error is retried later.
async fn clear_and_inspect(
    node: &PackageNode,
    package: &PackageRef,
    record: &Package,
) -> Result<Result<Arc<Inspection>, InspectError>, EnsureError> {
    dispose_other(node, &package.id, &package.op).await.map_err(CopyError::from)?;
    Ok(inspect(node, package, record.from.clone(), FileModes::of(record)).await)
}

async fn report_inspected(
    node: &PackageNode,
    session: &ActiveSession,
    package: &PackageRef,
    found: &Arc<Inspection>,
) -> Result<(), EnsureError> {
    node.inspections.put(&package.op, InspectionResult::Files(found.clone()));
    let (digest, bytes) = (found.digest().to_string(), found.manifest.total_bytes());
    tracing::info!(package = %package.id, op = package.op, digest, bytes, "inspected the files to register");
    let report = report(session, package);
    let scope = Scope::copy_on(&package.id, &session.me.node, None);
    Ok(session.commit(&*node.kv, &scope, |view| inspected(view, &report, &digest, bytes)).await?)
}

async fn adopt_and_report(
    node: &PackageNode,
    session: &ActiveSession,
    package: &PackageRef,
    found: &Arc<Inspection>,
) -> Result<(), EnsureError> {
    if let Err(error) = adopt(node, package, found).await {
        return report_failure(node, session, package, &error).await;
    }
    let (digest, bytes) = (found.digest().to_string(), found.manifest.total_bytes());
    tracing::info!(package = %package.id, op = package.op, digest, "adopted the registered files");
    let report = report(session, package);
    let scope = Scope::copy_on(&package.id, &session.me.node, None);
    Ok(session.commit(&*node.kv, &scope, |view| adopted(view, &report, &digest, bytes)).await?)
}

async fn report_failure(
    node: &PackageNode,
    session: &ActiveSession,
    package: &PackageRef,
    error: &InspectError,
) -> Result<(), EnsureError> {
    node.inspections.put(&package.op, InspectionResult::Rejected(error.into()));
    let reason = format!("{}: {error}", error.state());
    tracing::warn!(package = %package.id, op = package.op, reason, "failed to register the files on this node");
    let report = report(session, package);
    let scope = Scope::copy_on(&package.id, &session.me.node, None);
    Ok(session.commit(&*node.kv, &scope, |view| failed(view, &report, &reason)).await?)
}

/// Records on disk that the package was READY, so that its registered files now belong to it.
pub(crate) async fn confirm(node: &PackageNode, package: &PackageRef) -> Result<(), EnsureError> {
    let lock = node.copy_locks.of(&package.op);
    let _guard = lock.lock().await;
    let PackageRef { id, op, .. } = package.clone();
    let confirmed = node.on_disk(move |store| store.confirm(&id.name, &id.version, &op)).await;
    confirmed.map(|_| ()).map_err(|e| CopyError::from(e).into())
}
