//! Checks that a run is consistent with its job, owner and token (I7 to I9, I13).

use super::Findings;
use crate::keys::{JobKey, NodeKey, RunKey, RunOwnerKey, RunTokenKey};
use crate::record::{Phase, TokenEnd};
use crate::rejection::Rejection;
use crate::view::View;

/// I7: a trigger id has created only the job that its run names.
pub(super) fn one_job(view: &View, found: &mut Findings) -> Result<(), Rejection> {
    for (key, job) in view.all::<JobKey>()? {
        let run = or_skip!(view.get(&RunKey::new(&job.trigger)));
        let other = run.filter(|run| {
            !job.kind.is_auxiliary() && run.job != key.job && job.create_revision >= run.create_revision
        });
        if let Some(run) = other {
            found.note(&key, format!("run {} also created job {}", job.trigger, run.job));
        }
    }
    let mut seen = std::collections::BTreeMap::new();
    for (key, run) in view.all::<RunKey>()? {
        if let Some(first) = seen.insert(run.job.clone(), key.trigger.clone()) {
            found.note(&key, format!("has the same job as run {first}"));
        }
    }
    Ok(())
}

/// I8: a run has a result if and only if it is COMPLETED; until then, its job's record exists.
pub(super) fn results(view: &View, found: &mut Findings) -> Result<(), Rejection> {
    for (key, run) in view.all::<RunKey>()? {
        let completed = run.phase == Phase::Completed;
        if completed != run.result.is_some() || completed != run.completed_at_ms.is_some() {
            found.note(
                &key,
                format!(
                    "phase {:?} is inconsistent with result {:?} or the completion time",
                    run.phase, run.result
                ),
            );
        }
        let job = or_skip!(view.get(&JobKey::new(&run.job)));
        if !completed && job.is_none_or(|job| job.trigger != key.trigger) {
            found.note(&key, format!("is in progress, but its job {} is missing", run.job));
        }
    }
    Ok(())
}

/// I9: a run's owner is alive, and the run is in progress.
pub(super) fn owners(view: &View, found: &mut Findings) -> Result<(), Rejection> {
    for (key, owner) in view.all::<RunOwnerKey>()? {
        if or_skip!(view.get(&RunKey::new(&key.trigger))).is_none_or(|run| run.phase == Phase::Completed) {
            found.note(&key, "its run has completed or does not exist");
        }
        let node = or_skip!(view.get(&NodeKey::new(&owner.node)));
        if node.is_none_or(|node| node.create_revision != owner.incarnation || node.lease != owner.lease) {
            found.note(&key, format!("the registration of its node {} has expired", owner.node));
        }
    }
    Ok(())
}

/// I13: a deleted run has no record, and a completed run has a token with the same result.
pub(super) fn tokens(view: &View, found: &mut Findings) -> Result<(), Rejection> {
    for (key, token) in view.all::<RunTokenKey>()? {
        let Some(run) = or_skip!(view.get(&RunKey::new(&key.trigger))) else { continue };
        let remembered = match &token.end {
            TokenEnd::Deleted => None,
            TokenEnd::Completed(result) => Some(result),
        };
        if remembered.is_none() || run.result.as_ref() != remembered || run.job != token.job {
            found.note(&key, "does not match the run's record");
        }
    }
    for (key, run) in view.all::<RunKey>()? {
        if run.phase == Phase::Completed && or_skip!(view.get(&RunTokenKey::new(&key.trigger))).is_none() {
            found.note(&key, "is completed, but its run token is missing");
        }
    }
    Ok(())
}
