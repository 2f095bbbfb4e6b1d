//! Plans a node's writes to the record of its own copy (N1 to N3). Only the node's current incarnation may report in it,
//! and only while the package has the operation id that the node is working on.

use kv_client::{Stored, TypedKey};

use super::{not_ready, package_of_op};
use crate::keys::{CopyKey, NodeKey, PackageKey, PinKey, below, uses_on};
use crate::names::{JobId, PackageId};
use crate::nodes;
use crate::plan::{Plan, TxnBuilder};
use crate::record::{Copy, CopyState, NodeRef, Package, PackageState};
use crate::rejection::Rejection;
use crate::view::View;

/// Identifies a copy and the node that reports on it.
#[derive(Debug, Clone)]
pub struct CopyReport {
    /// The package's name and version.
    pub package: PackageId,
    /// The operation id that the copy belongs to.
    pub op: String,
    /// The reporting node.
    pub me: NodeRef,
    /// The job that the copy is fetched for. Its pin allows fetching while the package is REMOVING.
    pub for_job: Option<JobId>,
}

/// N1: records that the node is fetching its copy. Allowed for targets while CREATING, for every node while
/// READY, and for a pinned job while REMOVING. Scope: [`crate::Scope::package`].
pub fn fetching(view: &View, report: &CopyReport, bytes_done: u64) -> Result<Plan<()>, Rejection> {
    write(view, report, CopyUpdate { bytes_done, ..CopyUpdate::new(CopyState::Fetching) })
}

/// N1: records that the copy is verified, published and durable. Scope: [`crate::Scope::package`].
pub fn present(view: &View, report: &CopyReport, bytes: u64) -> Result<Plan<()>, Rejection> {
    write(view, report, CopyUpdate { bytes_done: bytes, ..CopyUpdate::new(CopyState::Present) })
}

/// N1: records that the node failed to fetch its copy. Scope: [`crate::Scope::package`].
pub fn failed(view: &View, report: &CopyReport, error: &str) -> Result<Plan<()>, Rejection> {
    write(view, report, CopyUpdate { error: Some(error), ..CopyUpdate::new(CopyState::Failed) })
}

/// Like [`failed`], for a full disk, which clients report separately. Scope: [`crate::Scope::package`].
pub fn disk_full(view: &View, report: &CopyReport, error: &str) -> Result<Plan<()>, Rejection> {
    write(
        view,
        report,
        CopyUpdate { error: Some(error), disk_full: true, ..CopyUpdate::new(CopyState::Failed) },
    )
}

/// Records that a published copy was found damaged. Scope: [`crate::Scope::package`].
pub fn corrupt(view: &View, report: &CopyReport, error: &str) -> Result<Plan<()>, Rejection> {
    write(view, report, CopyUpdate { error: Some(error), ..CopyUpdate::new(CopyState::Corrupt) })
}

/// The fields that a report writes to the copy record.
pub(super) struct CopyUpdate<'a> {
    pub(super) state: CopyState,
    pub(super) bytes_done: u64,
    pub(super) digest: Option<&'a str>,
    pub(super) error: Option<&'a str>,
    pub(super) disk_full: bool,
}

impl CopyUpdate<'_> {
    pub(super) const fn new(state: CopyState) -> Self {
        Self { state, bytes_done: 0, digest: None, error: None, disk_full: false }
    }
}

pub(super) fn write(view: &View, report: &CopyReport, update: CopyUpdate<'_>) -> Result<Plan<()>, Rejection> {
    let (txn, row) = begin(view, report)?;
    let (package_key, package) = package_of_op(view, &report.package, &report.op)?;
    let txn = may_hold(view, txn, report, &package_key, &package)?;
    let record = Copy {
        op: report.op.clone(),
        state: update.state,
        incarnation: report.me.incarnation,
        bytes_done: update.bytes_done,
        digest: update.digest.map(Into::into),
        uses: 0,
        error: update.error.map(Into::into),
        disk_full: update.disk_full,
        extra: row.as_ref().map(|row| row.extra.clone()).unwrap_or_default(),
    };
    if row.as_ref().is_some_and(|row| row.value == record) {
        return Ok(Plan::already(()));
    }
    let key = CopyKey::new(&report.package, &report.me.node);
    Ok(txn.if_unchanged(&key, row.as_ref()).put(&key, &record).returning(()))
}

/// Checks what every report requires: the node is still registered, and any copy record has the same operation id.
fn begin(view: &View, report: &CopyReport) -> Result<(TxnBuilder, Option<Stored<Copy>>), Rejection> {
    nodes::check_alive(view, &report.me)?;
    let row = view.get(&CopyKey::new(&report.package, &report.me.node))?;
    if let Some(row) = &row
        && row.op != report.op
    {
        return Err(Rejection::fenced(format!(
            "{}: the copy record belongs to operation {}",
            report.package, row.op
        )));
    }
    Ok((TxnBuilder::new().if_created_at(&NodeKey::new(&report.me.node), report.me.incarnation), row))
}

/// Checks that the package's state allows the node to hold a copy, and adds that state as a precondition.
fn may_hold(
    view: &View,
    txn: TxnBuilder,
    report: &CopyReport,
    key: &PackageKey,
    package: &Stored<Package>,
) -> Result<TxnBuilder, Rejection> {
    let txn = txn.if_unchanged(key, package);
    match package.state {
        PackageState::Creating if package.uploading => {
            Err(Rejection::not_yet(format!("{} is still being uploaded", report.package)))
        }
        PackageState::Creating if package.targets.contains(&report.me.node) => Ok(txn),
        PackageState::Creating => Err(not_ready(&report.package, "is being created on other nodes")),
        PackageState::Ready => Ok(txn),
        PackageState::Removing => {
            let pin = report.for_job.as_ref().map(|job| PinKey::new(&report.package, job));
            let held = match &pin {
                Some(pin) => view.get(pin)?.filter(|held| held.op == report.op),
                None => None,
            };
            match (&pin, &held) {
                (Some(pin), Some(held)) => Ok(txn.if_unchanged(pin, held)),
                _ => Err(not_ready(&report.package, "is being removed")),
            }
        }
        PackageState::Purging => Err(not_ready(&report.package, "is being deleted")),
    }
}

/// N2: records that only pinned jobs may start on this copy, and that `uses` are still running. Only a usable copy
/// drains: one that is FETCHING (for a pinned job), FAILED or CORRUPT keeps its state.
/// Scope: [`crate::Scope::package`].
pub fn draining(view: &View, report: &CopyReport, uses: u64) -> Result<Plan<()>, Rejection> {
    let (txn, row) = begin(view, report)?;
    let (package_key, package) = package_of_op(view, &report.package, &report.op)?;
    if package.state < PackageState::Removing {
        return Err(Rejection::wrong_state(format!("{} is not being removed", report.package)));
    }
    let Some(row) = row.filter(|row| drains(row.state)) else { return Ok(Plan::already(())) };
    let mut record = row.value.clone();
    record.state = CopyState::Draining;
    record.incarnation = report.me.incarnation;
    record.uses = uses;
    if record == row.value {
        return Ok(Plan::already(()));
    }
    let key = CopyKey::new(&report.package, &report.me.node);
    Ok(txn.if_unchanged(&package_key, &package).if_unchanged(&key, &row).put(&key, &record).returning(()))
}

/// True if a copy in this state is usable, so that jobs may be starting on it.
pub const fn drains(state: CopyState) -> bool {
    match state {
        CopyState::Present | CopyState::Draining => true,
        CopyState::Fetching | CopyState::Failed | CopyState::Corrupt => false,
    }
}

/// N3: deletes the copy record, which allows the node to delete the files. While PURGING this is always allowed. While
/// REMOVING it requires that no job pins the package and nothing runs on the copy, even if there is no record: a node
/// that was down loses its record but keeps its files. Scope: [`crate::Scope::package`].
pub fn dropped(view: &View, report: &CopyReport) -> Result<Plan<()>, Rejection> {
    let (txn, row) = begin(view, report)?;
    let (package_key, package) = match (package_of_op(view, &report.package, &report.op), &row) {
        (Ok(found), _) => found,
        // The removal has already finished.
        (Err(_), None) => return Ok(Plan::already(())),
        (Err(rejection), Some(_)) => return Err(rejection),
    };
    let key = CopyKey::new(&report.package, &report.me.node);
    let txn = txn.if_unchanged(&package_key, &package);
    let gone = |txn: TxnBuilder| match &row {
        Some(row) => Ok(txn.if_unchanged(&key, row).delete(&key).returning(())),
        None => Ok(Plan::already(())),
    };
    match package.state {
        PackageState::Purging => gone(txn),
        PackageState::Removing => {
            let (pins, uses) =
                (below(PinKey::PREFIX, &report.package), uses_on(&report.package, &report.me.node));
            if view.count(&pins)? + view.count(&uses)? > 0 {
                return Err(Rejection::not_yet(format!("{} is still in use", report.package)));
            }
            gone(txn.if_prefix_empty(&pins).if_prefix_empty(&uses))
        }
        PackageState::Creating | PackageState::Ready => {
            Err(Rejection::wrong_state(format!("{} is not being removed", report.package)))
        }
    }
}
