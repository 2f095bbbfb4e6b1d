//! Plans the coordinator's writes: announcing the manifest, and moving from CREATING to READY (T3) or PURGING (T4).
//!
//! Each is fenced by the operation id, the epoch and the record's revision, so the store rejects a coordinator that was
//! paused and replaced.

use std::collections::HashMap;

use kv_client::{Stored, TypedKey};
use kv_types::controls::{Control, active};

use super::spread::{Goal, Sites, required};
use super::{hold_manifest, package_of_op};
use crate::keys::{CopyKey, NodeKey, PackageKey, ReqKey, below};
use crate::names::PackageId;
use crate::nodes;
use crate::plan::{Plan, TxnBuilder, put_kept};
use crate::record::{Copy, CopyState, Manifest, Package, PackageOrigin, PackageState, Policy, ReqOutcome};
use crate::rejection::Rejection;
use crate::view::View;

/// The maximum number of copies in a plan's preconditions, to stay within a transaction's limit of compares.
pub(super) const MAX_GUARDED_COPIES: usize = 60;

/// Lets the targets start fetching. It records the manifest once the coordinator has received and hashed the files, or
/// marks the upload as complete if the reservation included the manifest. Scope: [`crate::Scope::package`] and the
/// manifest.
pub fn announce(
    view: &View,
    package: &PackageId,
    op: &str,
    epoch: u64,
    digest: &str,
    manifest: &Manifest,
) -> Result<Plan<()>, Rejection> {
    let (key, found) = creating(view, package, op, epoch)?;
    match &found.manifest {
        Some(known) if known == digest && found.uploading => {
            let mut record = found.value.clone();
            record.uploading = false;
            return Ok(TxnBuilder::new()
                .if_unchanged(&key, &found)
                .put_package(view, &key, &record)
                .returning(()));
        }
        Some(known) if known == digest => return Ok(Plan::already(())),
        Some(_) => return Err(Rejection::fenced(format!("{package} was announced with other content"))),
        None => {}
    }
    let mut record = found.value.clone();
    record.manifest = Some(digest.into());
    record.bytes = manifest.bytes();
    record.files = manifest.files.len() as u64;
    let txn = hold_manifest(view, TxnBuilder::new().if_unchanged(&key, &found), package, digest, manifest)?;
    Ok(txn.put_package(view, &key, &record).returning(()))
}

/// The progress of a create operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Progress {
    /// Some live targets do not have the package yet.
    Waiting {
        /// The names of those targets.
        on: Vec<String>,
    },
    /// The policy is met, so [`ready`] will succeed.
    Enough,
    /// The targets that are left cannot meet the policy. Call [`super::stand_in`], or [`abort`] with this reason.
    Failed {
        /// The node and its error, in one sentence.
        reason: String,
        /// True if that node's disk is full.
        disk_full: bool,
    },
    /// No target is alive.
    NobodyLeft,
}

/// Returns the progress of a create operation. If a user has selected the targets, dead ones are ignored, and a live one
/// that failed makes the operation fail unless the policy is met without it. Scope: [`crate::Scope::package`].
pub fn progress(view: &View, package: &PackageId, op: &str) -> Result<Progress, Rejection> {
    let (_, found) = package_of_op(view, package, op)?;
    judge(view, &found, &target_states(view, package, &found)?)
}

fn judge(view: &View, found: &Package, states: &TargetStates) -> Result<Progress, Rejection> {
    if states.live == 0 {
        return Ok(Progress::NobodyLeft);
    }
    if matches!(found.policy, Policy::Copies(_)) {
        return Ok(judge_copies(&Sites::of(view)?, found, Goal::needed(found), states));
    }
    if states.present.len() >= required(found.policy, states.live) {
        return Ok(Progress::Enough);
    }
    Ok(states
        .failed
        .first()
        .map_or_else(|| Progress::Waiting { on: states.missing.clone() }, FailedTarget::progress))
}

/// Judges a create for which any nodes will do. A target that has died does not lower the goal while another node can
/// replace it.
fn judge_copies(sites: &Sites, found: &Package, goal: Goal, states: &TargetStates) -> Progress {
    let has_not_failed = |node: &str| !states.failed.iter().any(|target| target.node == node);
    let suffice = |nodes: &[&str]| {
        !nodes.is_empty() && sites.additions(found, goal, nodes, has_not_failed).next().is_none()
    };
    if suffice(&states.holders()) {
        // Accept a single copy only if every failure was a full disk. After other errors,
        // the coordinator may be the node that is at fault.
        let is_single = states.present.len() == 1 && goal.copies > 1;
        let unexcused = states.failed.iter().find(|target| is_single && !target.disk_full);
        return unexcused.map_or(Progress::Enough, FailedTarget::progress);
    }
    if suffice(&states.usable()) {
        return Progress::Waiting { on: states.missing.clone() };
    }
    let too_few = || Progress::Failed { reason: "too few targets are alive".into(), disk_full: false };
    states.failed.first().map_or_else(too_few, FailedTarget::progress)
}

/// T3: makes the package READY. Scope: [`crate::Scope::package`] and the request.
pub fn ready(view: &View, package: &PackageId, op: &str, epoch: u64) -> Result<Plan<()>, Rejection> {
    let (_, found) = package_of_op(view, package, op)?;
    if found.state == PackageState::Ready {
        return Ok(Plan::already(()));
    }
    let (key, found) = creating(view, package, op, epoch)?;
    if found.manifest.is_none() || found.uploading {
        return Err(Rejection::wrong_state(format!("{package} has no content yet")));
    }
    let states = target_states(view, package, &found)?;
    if judge(view, &found, &states)? != Progress::Enough {
        return Err(Rejection::not_yet(format!("{package} is not yet on enough nodes")));
    }
    let mut record = found.value.clone();
    record.state = PackageState::Ready;
    record.error = None;
    let mut txn = TxnBuilder::new();
    // The injected bug omits the preconditions, and so overwrites concurrent changes with READY.
    if !active(Control::ReadyWithoutGuard) {
        txn = txn.if_unchanged(&key, &found);
        for (key, copy) in states.present.iter().take(MAX_GUARDED_COPIES) {
            // A node that has died since the view was read must not count.
            let node = NodeKey { node: key.node.clone() };
            txn = txn.if_unchanged(key, copy).if_created_at(&node, copy.incarnation);
        }
    }
    let txn = settle_request(view, txn, &found, ReqOutcome::Ok)?;
    Ok(txn.put_package(view, &key, &record).returning(()))
}

/// T4: aborts a create operation, so that the nodes delete their copies. Scope: [`crate::Scope::package`] and the
/// request.
pub fn abort(
    view: &View,
    package: &PackageId,
    op: &str,
    epoch: u64,
    reason: &str,
) -> Result<Plan<()>, Rejection> {
    let key = PackageKey::new(package);
    match view.get(&key)? {
        // The rollback has finished or is in progress.
        None => return Ok(Plan::already(())),
        Some(found) if found.op == op && found.state == PackageState::Purging => {
            return Ok(Plan::already(()));
        }
        Some(_) => {}
    }
    let (key, found) = creating(view, package, op, epoch)?;
    purge(view, &key, &found, TxnBuilder::new(), reason)
}

/// Moves the package from CREATING to PURGING, and records the reason as the request's outcome.
pub(super) fn purge(
    view: &View,
    key: &PackageKey,
    found: &Stored<Package>,
    txn: TxnBuilder,
    reason: &str,
) -> Result<Plan<()>, Rejection> {
    let mut record = found.value.clone();
    record.state = PackageState::Purging;
    record.aborted = true;
    record.error = Some(reason.into());
    let txn = settle_request(view, txn.if_unchanged(key, found), found, ReqOutcome::Failed(reason.into()))?;
    Ok(txn.put_package(view, key, &record).returning(()))
}

/// Records the outcome for retries of the client's request, if the request has an id and is in the view.
pub(super) fn settle_request(
    view: &View,
    txn: TxnBuilder,
    found: &Package,
    outcome: ReqOutcome,
) -> Result<TxnBuilder, Rejection> {
    let Some(id) = &found.request else { return Ok(txn) };
    let key = ReqKey { request: id.clone() };
    // A reconciler does not load requests. The client then learns the outcome by finding the package gone.
    let Ok(Some(req)) = view.get(&key) else { return Ok(txn) };
    let mut record = req.value.clone();
    record.outcome = outcome;
    Ok(put_kept(txn.if_unchanged(&key, &req), &key, &req, &record))
}

pub(super) fn creating(
    view: &View,
    package: &PackageId,
    op: &str,
    epoch: u64,
) -> Result<(PackageKey, Stored<Package>), Rejection> {
    let (key, found) = package_of_op(view, package, op)?;
    if found.epoch != epoch {
        return Err(Rejection::fenced(format!(
            "{package}: node {} took over as coordinator",
            found.coordinator.node
        )));
    }
    if found.state != PackageState::Creating {
        let reason = found.error.clone().unwrap_or_else(|| "it is being removed".into());
        return Err(Rejection::fenced(format!("{package} is no longer being created: {reason}")));
    }
    Ok((key, found))
}

pub(super) struct TargetStates {
    live: usize,
    present: Vec<(CopyKey, Stored<Copy>)>,
    missing: Vec<String>,
    failed: Vec<FailedTarget>,
}

impl TargetStates {
    fn holders(&self) -> Vec<&str> {
        self.present.iter().map(|(key, _)| key.node.as_str()).collect()
    }

    /// Returns the targets that have the package or may still get it.
    pub(super) fn usable(&self) -> Vec<&str> {
        self.holders().into_iter().chain(self.missing.iter().map(String::as_str)).collect()
    }
}

struct FailedTarget {
    node: String,
    error: String,
    disk_full: bool,
}

impl FailedTarget {
    fn progress(&self) -> Progress {
        let reason = format!("node {} failed: {}", self.node, self.error);
        Progress::Failed { reason, disk_full: self.disk_full }
    }
}

/// Groups the live targets by the state of their copies. Records of an earlier incarnation are ignored.
pub(super) fn target_states(
    view: &View,
    package: &PackageId,
    found: &Package,
) -> Result<TargetStates, Rejection> {
    let mut states = TargetStates { live: 0, present: vec![], missing: vec![], failed: vec![] };
    let rows = view.under::<CopyKey>(&below(CopyKey::PREFIX, package))?;
    let rows: HashMap<&str, _> = rows.iter().map(|row| (row.0.node.as_str(), row)).collect();
    for target in &found.targets {
        let Some(now) = nodes::current(view, target)? else { continue };
        states.live += 1;
        let row = rows.get(target.as_str()).copied();
        let row = row.filter(|(_, copy)| copy.op == found.op && copy.incarnation == now.incarnation);
        match row {
            // In a register operation, each node reports the digest of the files that it adopted.
            Some((_, copy)) if is_other_content(found, copy) => {
                let error = "its files differ from the manifest".into();
                states.failed.push(FailedTarget { node: target.clone(), error, disk_full: false });
            }
            Some((key, copy)) if copy.state == CopyState::Present => {
                states.present.push((key.clone(), copy.clone()));
            }
            Some((_, copy)) if copy.state == CopyState::Failed => {
                let error = copy.error.clone().unwrap_or_default();
                states.failed.push(FailedTarget { node: target.clone(), error, disk_full: copy.disk_full });
            }
            _ => states.missing.push(target.clone()),
        }
    }
    Ok(states)
}

fn is_other_content(found: &Package, copy: &Copy) -> bool {
    found.origin == PackageOrigin::Register
        && copy.state == CopyState::Present
        && copy.digest != found.manifest
}
