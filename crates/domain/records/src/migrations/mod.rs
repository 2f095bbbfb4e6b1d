//! Converts the records that earlier releases have stored, so that the other modules see only today's forms.
//!
//! | module | old form | converted | until then |
//! |---|---|---|---|
//! | `deployments` | a failed periodic savepoint as the deployment's failure | on read | |
//! | `jobs` | a job that does not name the dispatcher that admitted it | on read | |
//! | `job_log` | a job whose oldest attempts were discarded without being logged | on read | |
//! | `restores` | a deployment's restore without its revision, up to 0.5.0 | on read | |
//! | `run_code` | a job without the name of its JAR, up to 0.6.0 | on read | |
//! | `system_properties` | configuration keys of engine `process` that have no effect, up to 0.6.0 | on read | |
//! | `stored_job` | a job with a restart delay that never ends, up to 0.6.0 | on read | |
//! | `task_starts` | a start of a Flink job's tasks that has only its time, up to 0.5.0 | on read | |
//! | `schedules` | a history without a ledger, up to 0.6.0 | on read | |
//! | `wait_reasons` | a wait reason without its cause, up to 0.6.0, and the wording of its text | on read | |
//! | `policy_copy` | a deployment's settings outside its policy, up to 0.7.0 | on read | |
//! | `capabilities` | the name of a capability that every process has | on read | |
//! | `rights` | the rights of the user who applied a deployment or a schedule, up to 0.3.0 | by writes | new jobs have only the owner's rights |
//! | `local_files` | a job's local file that needs a copy on every node, up to 0.4.0 | by a write | the file keeps that policy |
//! | `run_tokens` | a live job whose run's token has expired | by a write | the trigger id is unused |
//! | `stuck_removals` | the removal of a package that a schedule or a deployment holds, up to 0.6.0 | by creating the package again | the removal waits |
//! | `adopted_jobs` | a user's job in a team's deployment, in 0.2.0 | by a restart of the deployment | `metactl doctor` warns |
//!
//! A field that an old record lacks needs no conversion if its default is a value that this release also writes. So a package's
//! `for_all_nodes` (up to 0.5.0), its `records_modes` and a pin's `of_job` (up to 0.6.0) are false in a record that predates them.
//!
//! A conversion on read extends the record's type, so the module that decodes the record does not import this one. If the converted
//! value must not be written back, or needs a second record, it is a method that the other modules call in place of the field.
//!
//! No key marks a cluster as migrated. Each record shows whether it has an old form, and a dispatcher examines them all
//! with a new [`Migrations`] whenever it registers. So the records that a restore brings back are converted too.

mod adopted_jobs;
mod capabilities;
mod deployments;
mod job_log;
mod jobs;
mod local_files;
mod policy_copy;
mod restores;
mod rights;
mod run_code;
mod run_tokens;
mod schedules;
mod stored_job;
mod stuck_removals;
mod system_properties;
mod task_starts;
mod wait_reasons;

use std::collections::HashSet;
use std::hash::Hash;

use kv_client::TypedKey;

pub use self::adopted_jobs::AdoptionCheck;
pub use self::jobs::needs_its_run;
pub(crate) use self::rights::{kept_package_warning, visit_owner_rights};
pub use self::stuck_removals::{cancel_removal, stuck_removal};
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
