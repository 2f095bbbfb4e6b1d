//! Executes the package agent's tasks, each of which concerns one package.

use std::sync::Arc;

use client_runtime::session::ActiveSession;
use records::packages::{abort, draining};
use records::record::PackageRef;
use records::{Class, JobId, Scope};

use crate::copies::{EnsureError, Requester, drop_copy, ensure, forget, report};
use crate::failover::take_over;
use crate::register::target::{confirm, take_part};
use crate::standby::{follow_upload, stands_by};
use crate::state::PackageNode;

/// One step of the package agent for one package.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Task {
    /// Fetch or verify the copy, so that it is PRESENT. The standby of a create starts while the files are uploaded.
    Ensure(PackageRef),
    /// Fetch a copy that a dispatcher has assigned to this node, usually to replace one that another node lost.
    MakeGood(PackageRef),
    /// Run the next step of a registration that targets this node.
    TakePart(PackageRef),
    /// Record on disk that the package was READY, so that the registered files now belong to it.
    Confirm(PackageRef),
    /// Report the copy again under this incarnation: the package is being removed, but this job may still start from
    /// it.
    Keep(PackageRef, JobId),
    /// Report the copy as DRAINING, with this number of uses.
    Drain(PackageRef, usize),
    /// Delete the copy and its record.
    Drop(PackageRef),
    /// Dispose of a copy that has no package record, after checking that again in the store.
    Forget(PackageRef),
    /// Roll back a create of this node that no coordinator is running: the response to its reservation was lost, or the
    /// store was unavailable during its rollback. Has the create's epoch and request id.
    Abort(PackageRef, u64, Option<String>),
    /// Take over a create whose coordinator is lost. This node has the complete package.
    TakeOver(PackageRef),
}

impl Task {
    /// Returns the package that the task concerns.
    pub(crate) fn package(&self) -> &PackageRef {
        match self {
            Self::Ensure(package)
            | Self::MakeGood(package)
            | Self::TakePart(package)
            | Self::Confirm(package)
            | Self::Keep(package, _)
            | Self::Drain(package, _)
            | Self::Drop(package)
            | Self::Forget(package)
            | Self::TakeOver(package)
            | Self::Abort(package, _, _) => package,
        }
    }

    /// Returns the name of the reconciler counter for this task.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Self::Ensure(_) => "copies-ensured",
            Self::MakeGood(_) => "lost-copies-made-good",
            Self::TakePart(_) => "register-steps",
            Self::Confirm(_) => "registered-confirmed",
            Self::Keep(..) => "kept-for-jobs",
            Self::Drain(..) => "drains-told",
            Self::Drop(_) => "copies-dropped",
            Self::Forget(_) => "unknown-disposed",
            Self::Abort(..) => "creates-aborted",
            Self::TakeOver(_) => "creates-taken-over",
        }
    }

    /// Returns true if the task can leave files for garbage collection.
    pub(crate) fn leaves_something(&self) -> bool {
        matches!(self, Self::Drop(_) | Self::Forget(_) | Self::Abort(..))
    }
}

/// How a task ended.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The task succeeded.
    Done,
    /// The records have changed. The next view determines what to do.
    MovedOn,
    /// The task cannot run yet, and is retried after a delay.
    NotYet,
    /// The disk or the sources failed. The task is retried after a delay.
    Failed(String),
}

/// Executes one task, and logs its failure.
pub(crate) async fn execute(node: &Arc<PackageNode>, session: &ActiveSession, task: &Task) -> Outcome {
    let package = task.package();
    let outcome = match task {
        Task::TakePart(package) => take_part(node, session, package).await,
        Task::Ensure(package) if stands_by(node, session, package) => {
            follow_upload(node, session, package).await
        }
        Task::Confirm(package) => confirm(node, package).await,
        Task::Ensure(package) | Task::MakeGood(package) => {
            ensure(node, session, package, Requester::Node).await
        }
        Task::Keep(package, job) => ensure(node, session, package, Requester::Pin(job)).await,
        Task::Drain(package, uses) => {
            let report = report(session, package);
            let uses = *uses as u64;
            let scope = Scope::copy_on(&package.id, &session.me.node, None);
            session.commit(&*node.kv, &scope, |view| draining(view, &report, uses)).await.map_err(Into::into)
        }
        Task::Drop(package) => drop_copy(node, session, package).await,
        Task::TakeOver(package) => take_over(node, session, package).await,
        Task::Forget(package) => forget(node, session, package).await,
        Task::Abort(package, epoch, request) => {
            let scope = Scope::version(&package.id);
            let scope = request.iter().fold(scope, |scope, request| scope.and_request(request));
            let reason = "the coordinator abandoned the create because the store did not respond in time";
            let PackageRef { id, op, .. } = package;
            let given_up =
                session.commit(&*node.kv, &scope, |view| abort(view, id, op, *epoch, reason)).await;
            if given_up.is_ok() {
                tracing::warn!(package = %id, op, "rolled back an abandoned package create");
            }
            given_up.map_err(Into::into)
        }
    };
    match outcome {
        Ok(()) => Outcome::Done,
        Err(EnsureError::Rejected(rejection)) => {
            tracing::debug!(package = %package.id, task = task.kind(), %rejection, "package task rejected");
            if rejection.class == Class::NotYet { Outcome::NotYet } else { Outcome::MovedOn }
        }
        Err(EnsureError::Failed(reason)) => {
            tracing::warn!(
                package = %package.id,
                task = task.kind(),
                error = %reason,
                "package task failed; retrying later"
            );
            Outcome::Failed(reason.to_string())
        }
    }
}
