//! Plans a node's writes to the record of its own copy (N1 to N3). Only the node's current incarnation may report in it,
//! and only while the package has the operation id that the node is working on.

use kv_client::{Stored, TypedKey};

use super::{not_ready, unit_of_op};
use crate::keys::{CopyKey, NodeKey, PinKey, UnitKey, below, uses_on};
use crate::names::{JobId, UnitId};
use crate::nodes;
use crate::plan::{Plan, TxnBuilder};
use crate::record::{Copy, CopyState, NodeRef, Unit, UnitState};
use crate::refusal::Rejection;
use crate::view::View;

/// Identifies a copy and the node that reports on it.
#[derive(Debug, Clone)]
pub struct CopyReport {
    /// The package's name and version.
    pub unit: UnitId,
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
    let (unit_key, unit) = unit_of_op(view, &report.unit, &report.op)?;
    let txn = may_hold(view, txn, report, &unit_key, &unit)?;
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
    let key = CopyKey::new(&report.unit, &report.me.node);
    Ok(txn.if_unchanged(&key, row.as_ref()).put(&key, &record).returning(()))
}

/// Checks what every report requires: the node is still registered, and any copy record has the same operation id.
fn begin(view: &View, report: &CopyReport) -> Result<(TxnBuilder, Option<Stored<Copy>>), Rejection> {
    nodes::check_alive(view, &report.me)?;
    let row = view.get(&CopyKey::new(&report.unit, &report.me.node))?;
    if let Some(row) = &row
        && row.op != report.op
    {
        return Err(Rejection::fenced(format!(
            "{}: the copy record belongs to operation {}",
            report.unit, row.op
        )));
    }
    Ok((TxnBuilder::new().if_created_at(&NodeKey::new(&report.me.node), report.me.incarnation), row))
}

/// Checks that the package's state allows the node to hold a copy, and adds that state as a precondition.
fn may_hold(
    view: &View,
    txn: TxnBuilder,
    report: &CopyReport,
    key: &UnitKey,
    unit: &Stored<Unit>,
) -> Result<TxnBuilder, Rejection> {
    let txn = txn.if_unchanged(key, unit);
    match unit.state {
        UnitState::Creating if unit.uploading => {
            Err(Rejection::not_yet(format!("{} is still being uploaded", report.unit)))
        }
        UnitState::Creating if unit.targets.contains(&report.me.node) => Ok(txn),
        UnitState::Creating => Err(not_ready(&report.unit, "is being created on other nodes")),
        UnitState::Ready => Ok(txn),
        UnitState::Removing => {
            let pin = report.for_job.as_ref().map(|job| PinKey::new(&report.unit, job));
            let held = match &pin {
                Some(pin) => view.get(pin)?.filter(|held| held.op == report.op),
                None => None,
            };
            match (&pin, &held) {
                (Some(pin), Some(held)) => Ok(txn.if_unchanged(pin, held)),
                _ => Err(not_ready(&report.unit, "is being removed")),
            }
        }
        UnitState::Purging => Err(not_ready(&report.unit, "is being deleted")),
    }
}

/// N2: records that only pinned jobs may start on this copy, and that `uses` are still running. Only a usable copy
/// drains: one that is FETCHING (for a pinned job), FAILED or CORRUPT keeps its state.
/// Scope: [`crate::Scope::package`].
pub fn draining(view: &View, report: &CopyReport, uses: u64) -> Result<Plan<()>, Rejection> {
    let (txn, row) = begin(view, report)?;
    let (unit_key, unit) = unit_of_op(view, &report.unit, &report.op)?;
    if unit.state < UnitState::Removing {
        return Err(Rejection::wrong_state(format!("{} is not being removed", report.unit)));
    }
    let Some(row) = row.filter(|row| drains(row.state)) else { return Ok(Plan::already(())) };
    let mut record = row.value.clone();
    record.state = CopyState::Draining;
    record.incarnation = report.me.incarnation;
    record.uses = uses;
    if record == row.value {
        return Ok(Plan::already(()));
    }
    let key = CopyKey::new(&report.unit, &report.me.node);
    Ok(txn.if_unchanged(&unit_key, &unit).if_unchanged(&key, &row).put(&key, &record).returning(()))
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
    let (unit_key, unit) = match (unit_of_op(view, &report.unit, &report.op), &row) {
        (Ok(found), _) => found,
        // The removal has already finished.
        (Err(_), None) => return Ok(Plan::already(())),
        (Err(rejection), Some(_)) => return Err(rejection),
    };
    let key = CopyKey::new(&report.unit, &report.me.node);
    let txn = txn.if_unchanged(&unit_key, &unit);
    let gone = |txn: TxnBuilder| match &row {
        Some(row) => Ok(txn.if_unchanged(&key, row).delete(&key).returning(())),
        None => Ok(Plan::already(())),
    };
    match unit.state {
        UnitState::Purging => gone(txn),
        UnitState::Removing => {
            let (pins, uses) = (below(PinKey::PREFIX, &report.unit), uses_on(&report.unit, &report.me.node));
            if view.count(&pins)? + view.count(&uses)? > 0 {
                return Err(Rejection::not_yet(format!("{} is still in use", report.unit)));
            }
            gone(txn.if_prefix_empty(&pins).if_prefix_empty(&uses))
        }
        UnitState::Creating | UnitState::Ready => {
            Err(Rejection::wrong_state(format!("{} is not being removed", report.unit)))
        }
    }
}
