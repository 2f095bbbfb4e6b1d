//! Checks the rules for state transitions, by comparing the records before and after one transaction.

use kv_client::TypedKey;

use super::Violation;
use crate::keys::{JobKey, JobOwnerKey, PackageKey, RunKey};
use crate::packages::held_by;
use crate::record::{Job, OnLostStore, PackageState};
use crate::rejection::Rejection;
use crate::view::View;

/// Returns the violations of these rules by the transaction that turned `before` into `after`:
///
/// * S1: a package's state only moves forward, and its operation id does not change. Only a package that a schedule
///   or a deployment holds may return from REMOVING to READY.
/// * S2: a job that has ended does not change.
/// * S3: a run's result does not change.
/// * S4: the attempt number never decreases, and increases by at most one.
/// * S5: a kept job gets no new attempt or owner until its last attempt is known to be dead.
pub fn step_violations(before: &View, after: &View) -> Vec<Violation> {
    let mut found = Vec::new();
    if let Err(rejection) = check(before, after, &mut found) {
        found.push(Violation { invariant: "S0", key: String::new(), text: rejection.text });
    }
    found
}

/// True if a kept job's last attempt may still be running: neither its owner nor a later one has released the job.
fn may_run(job: &Job) -> bool {
    let last = job.attempts.last();
    last.is_some_and(|last| job.released_epoch.is_none_or(|released| released < last.epoch))
}

/// True if the step wrote or deleted the key.
fn is_changed(before: &View, after: &View, key: &impl TypedKey) -> bool {
    let key = key.encode();
    before.snapshot().get(key.as_bytes()) != after.snapshot().get(key.as_bytes())
}

/// Parses only the records that the step changed: no other can break a rule, and tests check every step of long histories.
fn check(before: &View, after: &View, found: &mut Vec<Violation>) -> Result<(), Rejection> {
    for (key, was) in
        before.selected(PackageKey::PREFIX, &|key: &PackageKey| is_changed(before, after, key))?
    {
        if let Some(is) = after.get(&key)?.filter(|is| is.op == was.op && is.state < was.state) {
            let is_taken_back = (was.state, is.state) == (PackageState::Removing, PackageState::Ready);
            if !is_taken_back || held_by(before, &key.package)?.is_empty() {
                note(found, "S1", &key, "its state moved backward");
            }
        }
        if after.get(&key)?.is_some_and(|is| is.op != was.op) {
            note(found, "S1", &key, "was replaced without having been removed");
        }
    }
    let job_or_owner_changed = |key: &JobKey| {
        is_changed(before, after, key) || is_changed(before, after, &JobOwnerKey::new(&key.job))
    };
    for (key, was) in before.selected(JobKey::PREFIX, &job_or_owner_changed)? {
        let Some(is) = after.get(&key)? else { continue };
        if was.state.is_terminal() && is.value != was.value {
            note(found, "S2", &key, format!("changed after it was {}", was.state.as_str()));
        }
        if is.attempt < was.attempt || is.attempt > was.attempt + 1 {
            note(
                found,
                "S4",
                &key,
                format!("the attempt number changed to {} from {}", is.attempt, was.attempt),
            );
        }
        let keeps = was.spec.on_lost_store == OnLostStore::Keep && may_run(&was);
        if keeps && is.attempt > was.attempt {
            note(
                found,
                "S5",
                &key,
                format!("attempt {} started while attempt {} may be running", is.attempt, was.attempt),
            );
        }
        let owner = |view: &View| {
            Ok::<_, Rejection>(view.get(&JobOwnerKey::new(&key.job))?.map(|o| o.create_revision))
        };
        let moved = owner(before)? != owner(after)?;
        if keeps && moved && may_run(&is) && !is.state.is_terminal() {
            note(found, "S5", &key, "lost its owner while an attempt may be running");
        }
    }
    for (key, was) in before.selected(RunKey::PREFIX, &|key: &RunKey| is_changed(before, after, key))? {
        let Some(is) = after.get(&key)? else { continue };
        if was.result.is_some() && is.result != was.result {
            note(found, "S3", &key, "its result changed");
        }
    }
    Ok(())
}

fn note(found: &mut Vec<Violation>, invariant: &'static str, key: &impl TypedKey, text: impl Into<String>) {
    found.push(Violation { invariant, key: key.encode(), text: text.into() });
}
