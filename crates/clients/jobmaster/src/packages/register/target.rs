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

use std::path::PathBuf;
use std::sync::Arc;

use client_runtime::session::ActiveSession;
use package_files::{InspectError, Inspection};
use records::keys::{CopyKey, UnitKey};
use records::packages::{adopted, failed, inspected, was_ready};
use records::record::{CopyState, PackageRef, Unit, UnitOrigin, UnitState};
use records::{Scope, UnitId};

use crate::packages::copy::{CopyError, EnsureError, load, report};
use crate::packages::modes::FileModes;
use crate::packages::orphans::dispose_other;
use crate::packages::space::{check_reserve, lacking_bytes};
use crate::state::Host;
use crate::state::inspections::InspectionResult;

/// Returns true if this node must run a step of the registration. `reported` is the state of this incarnation's copy
/// record, and whether it has a digest.
pub(crate) fn is_due(unit: &Unit, reported: Option<(CopyState, bool)>) -> bool {
    match reported {
        None => true,
        Some((CopyState::Fetching, inspected)) => !inspected || unit.manifest.is_some(),
        Some((CopyState::Present | CopyState::Failed | CopyState::Draining | CopyState::Corrupt, _)) => false,
    }
}

/// Runs this node's next step of a registration, if one is due.
pub(crate) async fn take_part(
    host: &Host,
    session: &ActiveSession,
    package: &PackageRef,
) -> Result<(), EnsureError> {
    let lock = host.turns.of(&package.op);
    let _guard = lock.lock().await;
    let view = load(host, session, Scope::copy_on(&package.unit, &session.me.node, None)).await?;
    let me = &session.me;
    let unit = view.get(&UnitKey::new(&package.unit))?.filter(|unit| unit.op == package.op);
    let Some(unit) = unit.filter(|unit| unit.state == UnitState::Creating) else { return Ok(()) };
    let row = view.get(&CopyKey::new(&package.unit, &me.node))?;
    let row = row.filter(|row| row.op == package.op && row.incarnation == me.incarnation);
    if !is_due(&unit, row.as_ref().map(|row| (row.state, row.digest.is_some()))) {
        return Ok(());
    }
    let found = match host.inspections.files(&package.op).filter(|_| row.is_some()) {
        Some(found) => found,
        None => match clear_and_inspect(host, package, &unit).await? {
            Ok(found) => found,
            Err(error) => return report_failure(host, session, package, &error).await,
        },
    };
    match &unit.manifest {
        None => report_inspected(host, session, package, &found).await,
        Some(announced) if *announced == found.digest().to_string() => {
            if unit.from.is_some() {
                let bytes = lacking_bytes(host, &package.op, &found.manifest).await;
                if let Err(error) = check_reserve(host, unit.origin, bytes).await {
                    return report_failure(host, session, package, &error.into()).await;
                }
            }
            take_over(host, session, package, &found).await
        }
        Some(announced) => {
            let reason = format!("the files differ from the announced manifest (digest {announced})");
            let path = ".".to_owned();
            report_failure(host, session, package, &InspectError::Refused { path, why: reason }).await
        }
    }
}

/// Disposes of any copy of an earlier operation, and hashes the files. The outer error is retried later.
async fn clear_and_inspect(
    host: &Host,
    package: &PackageRef,
    unit: &Unit,
) -> Result<Result<Arc<Inspection>, InspectError>, EnsureError> {
    dispose_other(host, &package.unit, &package.op).await.map_err(CopyError::from)?;
    Ok(inspect(host, package, unit.from.clone(), FileModes::of(unit)).await)
}

pub(crate) async fn inspect(
    host: &Host,
    package: &PackageRef,
    from: Option<String>,
    modes: FileModes,
) -> Result<Arc<Inspection>, InspectError> {
    let roots = register_roots(host);
    let PackageRef { unit, op } = package.clone();
    let found = host.on_disk(move |store| match from {
        None => store.inspect(&unit.name, &unit.version, &op),
        Some(dir) => store.inspect_elsewhere(&unit.name, &unit.version, dir.as_ref(), &roots),
    });
    let found = found.await?;
    Ok(Arc::new(if modes == FileModes::Recorded { found.with_modes()? } else { found }))
}

/// Returns the directories of `icp.register-from`.
pub(crate) fn register_roots(host: &Host) -> Vec<PathBuf> {
    host.options.host.register_from.iter().map(PathBuf::from).collect()
}

async fn report_inspected(
    host: &Host,
    session: &ActiveSession,
    package: &PackageRef,
    found: &Arc<Inspection>,
) -> Result<(), EnsureError> {
    host.inspections.put(&package.op, InspectionResult::Files(found.clone()));
    let (digest, bytes) = (found.digest().to_string(), found.manifest.total_bytes());
    tracing::info!(package = %package.unit, op = package.op, digest, bytes, "inspected the files to register");
    let report = report(session, package);
    let scope = Scope::copy_on(&package.unit, &session.me.node, None);
    Ok(host.commit(session, &scope, |view| inspected(view, &report, &digest, bytes)).await?)
}

async fn take_over(
    host: &Host,
    session: &ActiveSession,
    package: &PackageRef,
    found: &Arc<Inspection>,
) -> Result<(), EnsureError> {
    if let Err(error) = adopt(host, package, found).await {
        return report_failure(host, session, package, &error).await;
    }
    let (digest, bytes) = (found.digest().to_string(), found.manifest.total_bytes());
    tracing::info!(package = %package.unit, op = package.op, digest, "adopted the registered files");
    let report = report(session, package);
    let scope = Scope::copy_on(&package.unit, &session.me.node, None);
    Ok(host.commit(session, &scope, |view| adopted(view, &report, &digest, bytes)).await?)
}

async fn adopt(host: &Host, package: &PackageRef, found: &Arc<Inspection>) -> Result<(), InspectError> {
    let (PackageRef { unit, op }, found) = (package.clone(), found.clone());
    host.on_disk(move |store| store.adopt(&unit.name, &unit.version, &op, &found)).await
}

async fn report_failure(
    host: &Host,
    session: &ActiveSession,
    package: &PackageRef,
    error: &InspectError,
) -> Result<(), EnsureError> {
    host.inspections.put(&package.op, InspectionResult::Refused(error.into()));
    let reason = format!("{}: {error}", error.state());
    tracing::warn!(package = %package.unit, op = package.op, reason, "failed to register the files on this node");
    let report = report(session, package);
    let scope = Scope::copy_on(&package.unit, &session.me.node, None);
    Ok(host.commit(session, &scope, |view| failed(view, &report, &reason)).await?)
}

/// Records on disk that the package was READY, so that its registered files now belong to it.
pub(crate) async fn confirm(host: &Host, package: &PackageRef) -> Result<(), EnsureError> {
    let lock = host.turns.of(&package.op);
    let _guard = lock.lock().await;
    let PackageRef { unit, op } = package.clone();
    let confirmed = host.on_disk(move |store| store.confirm(&unit.name, &unit.version, &op)).await;
    confirmed.map(|_| ()).map_err(|e| CopyError::from(e).into())
}

/// Adopts the files in the package's directory on a target that was offline during the registration, if they match the
/// manifest. Files that differ are neither replaced nor deleted. Returns `None` if the package must be fetched instead:
/// there are no files, or this node was not a target of an in-place registration.
pub(crate) async fn adopt_late(host: &Host, unit: &UnitId, found: &Unit) -> Result<Option<u64>, CopyError> {
    let concerned = found.origin == UnitOrigin::Register
        && found.from.is_none()
        && found.targets.contains(&host.options.name)
        && was_ready(found);
    if !concerned {
        return Ok(None);
    }
    let package = PackageRef { unit: unit.clone(), op: found.op.clone() };
    let here = match inspect(host, &package, None, FileModes::of(found)).await {
        Ok(here) => here,
        Err(InspectError::Missing(_)) => return Ok(None),
        Err(error) => return Err(occupied(unit, &error.to_string())),
    };
    if found.manifest != Some(here.digest().to_string()) {
        return Err(occupied(unit, "they differ from the registered files"));
    }
    adopt(host, &package, &here).await.map_err(|e| occupied(unit, &e.to_string()))?;
    Ok(Some(here.manifest.total_bytes()))
}

fn occupied(unit: &UnitId, reason: &str) -> CopyError {
    let reason = format!(
        "the directory of {unit} holds files that the node will not replace: {reason}; move them away"
    );
    CopyError { code: "OCCUPIED", why: reason }
}
