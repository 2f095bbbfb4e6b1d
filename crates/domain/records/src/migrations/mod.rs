//! Converts the records that earlier releases have stored, so that the other modules see only today's forms.
//!
//! | module | old form | converted | until then |
//! |---|---|---|---|
//! | `deployments` | a failed periodic savepoint as the deployment's failure | on read | |
//! | `jobs` | a job that does not name the dispatcher that admitted it | on read | |
//! | `stored_job` | a job with a restart delay that never ends, up to 0.6.0 | on read | |
//! | `schedules` | a history without a ledger, up to 0.6.0 | on read | |
//! | `rights` | the rights of the user who applied a deployment or a schedule, up to 0.3.0 | by writes | new jobs have only the owner's rights |
//! | `local_files` | a job's local file that needs a copy on every node, up to 0.4.0 | by a write | the file keeps that policy |
//! | `run_tokens` | a live job whose run's token has expired | by a write | the trigger id is unused |
//!
//! A conversion on read extends the record's type, so the module that decodes the record does not import this one.
//!
//! No key marks a cluster as migrated. Each record shows whether it has an old form, and a dispatcher examines them all
//! with a new [`Migrations`] whenever it registers. So the records that a restore brings back are converted too.

mod deployments;
mod jobs;
mod local_files;
mod rights;
mod run_tokens;
mod schedules;
mod stored_job;

use std::collections::HashSet;
use std::hash::Hash;

use kv_client::TypedKey;

pub use self::jobs::needs_its_run;
pub(crate) use self::rights::Migrated;
use crate::keys::{DeploymentKey, JobKey, PackageKey, ScheduleKey};
use crate::parsed::Changes;
use crate::plan::Plan;
use crate::rejection::Rejection;
use crate::view::{Scope, View};

/// The plan of a [`Step`]. Its result describes a change that an operator should review.
pub type StepPlan = Result<Plan<Option<String>>, Rejection>;

/// One transaction of the migration of a record.
pub struct Step {
    /// The record's key.
    pub key: String,
    /// The input of [`Self::plan`].
    pub scope: Scope,
    planner: Box<dyn Fn(&View) -> StepPlan + Send + Sync>,
}

impl Step {
    fn new(
        key: &impl TypedKey,
        scope: Scope,
        planner: impl Fn(&View) -> StepPlan + Send + Sync + 'static,
    ) -> Self {
        Self { key: key.encode(), scope, planner: Box::new(planner) }
    }

    /// Plans the transaction, which is empty if another dispatcher has committed it.
    pub fn plan(&self, view: &View) -> StepPlan {
        (self.planner)(view)
    }
}

/// Finds the records that need a write in successive views of a dispatcher's watch cache.
#[derive(Default)]
pub struct Migrations {
    deployments: Unchecked<DeploymentKey>,
    schedules: Unchecked<ScheduleKey>,
    packages: Unchecked<PackageKey>,
    /// The jobs whose token is not verified yet. It is `None` before the first view.
    jobs: Option<HashSet<JobKey>>,
}

impl Migrations {
    /// Returns the next step of each record that needs one. Call [`Self::committed`] for those that succeed.
    pub fn steps(&mut self, view: &View, now_ms: u64) -> Result<Vec<Step>, Rejection> {
        let mut steps = self.deployments.steps(view, rights::step)?;
        steps.extend(self.schedules.steps(view, rights::step)?);
        steps.extend(self.packages.steps(view, local_files::step)?);
        if self.jobs.is_none() {
            self.jobs = Some(run_tokens::jobs_to_verify(view)?);
        }
        for key in self.jobs.iter().flatten() {
            steps.extend(run_tokens::step(view, key, now_ms)?);
        }
        Ok(steps)
    }

    /// Records that a step has succeeded. The watch cache has no tokens, so no view shows that of a job's step.
    pub fn committed(&mut self, step: &Step) {
        if let (Some(jobs), Some(key)) = (&mut self.jobs, JobKey::decode(&step.key)) {
            jobs.remove(&key);
        }
    }
}

/// The records of one kind that have changed since they last needed no step.
struct Unchecked<K: TypedKey> {
    changes: Changes<K>,
    keys: HashSet<K>,
}

impl<K: TypedKey> Default for Unchecked<K> {
    fn default() -> Self {
        Self { changes: Changes::default(), keys: HashSet::new() }
    }
}

impl<K: TypedKey + Clone + Eq + Hash> Unchecked<K> {
    fn steps(
        &mut self,
        view: &View,
        step_of: fn(&View, &K) -> Result<Option<Step>, Rejection>,
    ) -> Result<Vec<Step>, Rejection> {
        self.keys.extend(self.changes.keys_since(view).into_iter().map(|(key, _)| key));
        let mut steps = Vec::new();
        for key in self.keys.clone() {
            if let Some(step) = step_of(view, &key)? {
                steps.push(step);
            } else {
                self.keys.remove(&key);
            }
        }
        Ok(steps)
    }
}
