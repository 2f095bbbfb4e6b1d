//! Builds the run whose job is held back, for an upgrade or a dry run, and names the state to compare that job with.

use super::Tick;
use super::change::{ChangeRequest, decide};
use super::grants::run_directory;
use super::situation::Situation;
use super::timers::Timers;
use crate::jobs::NEWEST_STATE;
use crate::keys::{DeploymentKey, JobKey};
use crate::names::JobId;
use crate::record::{Goal, Job, SavedState, StateCheck};
use crate::rejection::Rejection;
use crate::runs::{Admission, Trial};
use crate::view::View;

/// The savepoint of a held job until its state is known. No such file exists, so a process that knows nothing of the
/// hold fails instead of starting the job.
const HELD_BACK: &str = "/metastore/held-back";

/// Returns the run that the deployment would start after the request. Scope: [`super::change_scope`].
pub fn trial(view: &View, request: &ChangeRequest, tick: &Tick) -> Result<Trial, Rejection> {
    let (record, _) = decide(view, &ChangeRequest { retries: None, ..request.clone() })?;
    let timers = &Timers::of(&record, None, tick);
    let situation = Situation { view, live: None, name: &request.name, tick, timers, record: &record };
    let job = record.job().map(JobKey::new).filter(|key| view.knows(key));
    let job = job.map(|key| view.readable(&key)).transpose()?.flatten();
    let mut held = situation.held_admission(record.job().zip(job.as_deref()))?;
    // The check is no job of the deployment, and only reads its directory. One that is not in use yet could go to
    // another owner meanwhile.
    let has_directory =
        view.get(&DeploymentKey::new(&request.name))?.is_some_and(|stored| stored.has_application());
    if has_directory && held.managed.state_check.is_some() {
        held.readable_state.insert(situation.directory());
    }
    Ok(Trial {
        request: situation.admission()?,
        replaced: record.job().cloned(),
        held,
        is_unproven: record.stable != Some(record.desired) && record.goal == Goal::Run,
        timeout: record.policy.health_timeout,
    })
}

impl Situation<'_> {
    /// Returns the next run of the desired generation, with its job held back.
    pub(super) fn held_admission(&self, running: Option<(&JobId, &Job)>) -> Result<Admission, Rejection> {
        let mut request = self.admission()?;
        request.managed.is_held = true;
        request.spec.savepoint_path = Some(HELD_BACK.to_owned());
        request.submission.stated.savepoint_path = None;
        // The sandbox is built before the running job has written the state that this one starts from.
        if let Some((id, job)) = running
            && is_adopted_application(job)
            && self.record.is_stateful()
        {
            request.readable_state.insert(run_directory(id));
        }
        request.managed.state_check = self.state_check(running);
        Ok(request)
    }

    /// The state that a running job has started from says nothing, because that job may have dropped a part of it.
    fn state_check(&self, running: Option<(&JobId, &Job)>) -> Option<StateCheck> {
        match (running, self.record.next_state()) {
            (Some((id, job)), _) if self.record.start.is_none() && self.record.is_stateful() => {
                let mut snapshots = job.snapshots.clone();
                let checkpoint = snapshots.checkpoint.and_then(|checkpoint| checkpoint.path);
                let directory =
                    if is_adopted_application(job) { run_directory(id) } else { self.directory() };
                Some(StateCheck {
                    path: checkpoint.or_else(|| snapshots.savepoints.pop()?.path),
                    is_final: false,
                    writer_dir: Some(format!("{directory}/ha/{id}")),
                    extra: Default::default(),
                })
            }
            (_, SavedState::At { path, .. }) => Some(StateCheck {
                path: (path != NEWEST_STATE).then_some(path),
                is_final: true,
                writer_dir: None,
                extra: Default::default(),
            }),
            (_, SavedState::Empty | SavedState::Missing(_)) => None,
        }
    }

    fn directory(&self) -> String {
        format!("deployments/{}", self.record.state_name(self.name))
    }
}

fn is_adopted_application(job: &Job) -> bool {
    job.is_application() && job.state_deployment().is_none()
}
