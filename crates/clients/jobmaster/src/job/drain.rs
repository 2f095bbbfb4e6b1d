//! Decides when a started job leaves a cordoned or draining node.
//!
//! A Flink application restarts when any of its processes moves. So those on cordoned nodes leave together with one on a
//! draining node, and all of them after the start of their replacements and a checkpoint.
//!
//! If moving would lose state, they stay until the job has stopped with
//! a savepoint, and its deployment starts the next job on other nodes.

use std::time::Duration;

use records::applications::move_scope;
use records::jobs::Restart;
use records::keys::{JobKey, NodeDrainKey};
use records::nodes::{is_cordoned, must_leave};
use records::record::{Job, JobKind, JobState};
use records::{JobId, Scope, View};
use tokio::time::sleep;

use crate::job::flink::prepare_move;
use crate::job::owner::Owner;

/// The interval at which a job on a cordoned or draining node checks whether it must leave.
const RECHECK: Duration = Duration::from_secs(1);

/// How an operator has closed a node to new jobs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Closure {
    /// It keeps its jobs.
    Cordoned,
    Draining,
}

fn closure_of(view: &View, node: &str) -> Option<Closure> {
    view.created_at(&NodeDrainKey { node: node.to_owned() }).ok()??;
    Some(if is_cordoned(view, node) == Ok(true) { Closure::Cordoned } else { Closure::Draining })
}

fn has_node_that_is(view: &View, closure: Closure) -> bool {
    view.keys::<NodeDrainKey>()
        .unwrap_or_default()
        .iter()
        .any(|key| closure_of(view, &key.node) == Some(closure))
}

fn needs_savepoint(application: &Job) -> bool {
    application.is_application()
        && application.state == JobState::Running
        && application.forbids(Restart::Move).is_some()
}

/// Returns once the started job must leave this node.
pub(crate) async fn until_drained(owner: &Owner, job: &Job) {
    let mut views = owner.node.views.clone();
    let node = &owner.node.options.name;
    let application = match &job.kind {
        JobKind::Application(_) | JobKind::Check(_) => Some(owner.id.clone()),
        JobKind::TaskManager(_) | JobKind::Standby(_) => {
            job.task_manager().map(|own| own.application.clone())
        }
        JobKind::Process | JobKind::SessionJob => None,
    };
    loop {
        // A view that predates the claim may show a drain that is over.
        let is_closed = |view: &View| view.revision() >= owner.epoch && closure_of(view, node).is_some();
        let Ok(view) = views.wait_for(is_closed).await.map(|view| view.clone()) else {
            return std::future::pending().await;
        };
        match &application {
            Some(id) if leaves_with_application(owner, &view, id, job).await => return,
            Some(_) => {}
            None => {
                // A deployment may have adopted the job since it started.
                let cached = view.readable(&JobKey::new(&owner.id)).ok().flatten();
                let job = cached.as_ref().map_or(job, |cached| &cached.value);
                if is_due(owner, &view, node, job)
                    && read_drain(owner).await.is_some_and(|view| is_due(owner, &view, node, job))
                {
                    return;
                }
            }
        }
        sleep(RECHECK).await;
    }
}

/// Reads this node's drain request. Returns `None` during an outage of the store, in which a job must stay because no
/// other node could start it.
async fn read_drain(owner: &Owner) -> Option<View> {
    let key = NodeDrainKey::new(&owner.node.options.name);
    View::load(&*owner.node.kv, Scope::default().and_key(&key)).await.ok()
}

/// Returns true, after a checkpoint, if this process of the application `id` must leave now.
async fn leaves_with_application(owner: &Owner, view: &View, id: &JobId, own: &Job) -> bool {
    if !has_node_that_is(view, Closure::Draining) {
        return false;
    }
    let key = JobKey::new(id);
    let Ok(records) = View::load(&*owner.node.kv, Scope::default().and_key(&key)).await else {
        return false;
    };
    let node = &owner.node.options.name;
    let Some(application) = records.readable(&key).ok().flatten().map(|found| found.value) else {
        return is_due(owner, view, node, own);
    };
    let is_leaving =
        is_due(owner, view, node, &application) || has_leaving_process(owner, id, &application).await;
    let must_stop_first = |job: &Job| job.membership.is_some() && needs_savepoint(job);
    if !is_leaving || must_stop_first(&application) {
        return false;
    }
    // Each process decides for itself, once per `RECHECK`. If this one left at once, those on cordoned nodes would
    // never see it on the draining node, and would stay for a second restart.
    let notice = sleep(if has_node_that_is(view, Closure::Cordoned) { RECHECK * 2 } else { Duration::ZERO });
    let may_stay = closure_of(view, node) == Some(Closure::Cordoned);
    let ((), moves) = tokio::join!(notice, Box::pin(prepare_move(owner, id, &application, own, may_stay)));
    if !moves {
        return false;
    }
    // The drain may have been cancelled meanwhile, and the job may have taken a savepoint.
    let Ok(view) =
        View::load(&*owner.node.kv, Scope::default().and_key(&key).and_all::<NodeDrainKey>()).await
    else {
        return false;
    };
    closure_of(&view, node).is_some()
        && has_node_that_is(&view, Closure::Draining)
        && !view.readable(&key).ok().flatten().is_some_and(|current| must_stop_first(&current))
}

/// Reads from the store, because the watch cache has only this node's jobs. False during an outage.
async fn has_leaving_process(owner: &Owner, id: &JobId, application: &Job) -> bool {
    let view = View::load(&*owner.node.kv, move_scope(id, application)).await;
    view.is_ok_and(|view| application.must_move(&view, id, owner.node.clock.now()))
}

/// True if one of the processes of this JobMaster's application waits on a draining node.
pub(crate) async fn must_stop_for_drain(owner: &Owner, job: &Job) -> bool {
    let view = owner.node.views.borrow().clone();
    let closed = view.keys::<NodeDrainKey>().unwrap_or_default();
    let is_any_due = || closed.iter().any(|key| is_due(owner, &view, &key.node, job));
    if !job.is_application() || job.forbids(Restart::Move).is_none() || !is_any_due() {
        return false;
    }
    let Ok(job) = owner.read().await else { return false };
    needs_savepoint(&job) && has_leaving_process(owner, &owner.id, &job).await
}

fn is_due(owner: &Owner, view: &View, node: &str, job: &Job) -> bool {
    must_leave(view, node, job, owner.node.clock.now())
}
