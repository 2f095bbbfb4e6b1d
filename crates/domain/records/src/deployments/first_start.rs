//! Decides where a deployment's first job starts, so that it does not ignore the state of an earlier one (P9).
//!
//! A deployment that was deleted, or that a restore has forgotten, has no record. A dispatcher therefore looks for what it
//! has left: files in the state directory, and the records of its jobs. If there are any, only the request can say where
//! to start. The run's savepoint cannot, because it may have stayed in the file since the earlier deployment's first start.

use kv_client::{Kv, KvError, TypedKey as _};
use kv_types::{KeyRange, RangeRequest};

use super::validate::{DEPLOYMENT_LABEL, is_stateful};
use crate::index::Facet;
use crate::keys::{JobIndexKey, JobKey};
use crate::record::{Deployment, DeploymentPolicy, Job, RunTemplate, StartFrom};
use crate::rejection::{Class, Rejection};

/// The ended jobs that are searched. Each job of a stateful deployment has state or names some, so a few are enough.
const MAX_EARLIER_JOBS: i64 = 32;

/// What earlier deployments of the same name have left.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EarlierState {
    /// Nothing was found.
    Absent,
    /// They have left state.
    Found {
        /// The newest savepoint or checkpoint, if that is known and the user may read it.
        newest: Option<String>,
    },
    /// The search has failed, for this reason.
    Unknown(String),
}

impl EarlierState {
    /// True if a new deployment with these settings would lose such state without saying so.
    pub fn concerns(run: &RunTemplate, policy: &DeploymentPolicy, start: Option<&StartFrom>) -> bool {
        start.is_none() && is_stateful(run, policy)
    }

    /// Returns the last ended jobs with a deployment's label, newest first.
    pub async fn find_jobs(kv: &dyn Kv, name: &str) -> Result<Vec<JobKey>, KvError> {
        let request = RangeRequest {
            range: KeyRange::prefix(Facet::Label(DEPLOYMENT_LABEL.into(), name.into()).prefix()),
            limit: MAX_EARLIER_JOBS,
            keys_only: true,
            ..RangeRequest::default()
        };
        let found = kv.range(request).await?.value.kvs;
        let keys = found.iter().filter_map(|kv| JobIndexKey::decode(std::str::from_utf8(&kv.key).ok()?));
        Ok(keys.map(|key| JobKey::new(&key.job)).collect())
    }

    /// True if the job has had state as a job of the deployment `name`. Any run can have that deployment's label.
    pub fn is_shown_by(job: &Job, name: &str) -> bool {
        job.membership.as_ref().is_some_and(|member| member.deployment == name)
            && job.state_policy.is_stateful
            && (job.snapshots.latest().is_some() || job.spec.savepoint_path.is_some())
    }

    /// Rejects a new deployment that it [concerns](Self::concerns), unless there is none.
    pub(super) fn check(&self, name: &str, run: &RunTemplate) -> Result<(), Rejection> {
        let newest = match self {
            Self::Absent => return Ok(()),
            Self::Found { newest } => newest,
            Self::Unknown(cause) => {
                let text = format!(
                    "failed to check whether an earlier deployment {name} has left state, so nothing was changed: \
                     {cause}; try again, or run metactl deployment apply once with --from-savepoint PATH or \
                     --without-state"
                );
                return Err(Rejection::new(Class::NotYet, text));
            }
        };
        let of_file =
            if run.stated.savepoint_path.is_some() { ", which may be newer than run.savepoint" } else { "" };
        let (path, hint) = match newest {
            Some(path) => (path.as_str(), String::new()),
            None => ("PATH", format!(". An admin can find the path with metactl deployment state {name}")),
        };
        Err(Rejection::wrong_state(format!(
            "an earlier deployment {name} has left state{of_file}: run metactl deployment apply once with \
             --from-savepoint {path} to continue, or with --without-state to start empty{hint}"
        )))
    }
}

impl Deployment {
    /// Returns the start for a file whose savepoint has changed before any generation was healthy. The file does not
    /// replace a start that a request has named, or state that may have moved on since a backup.
    pub(super) fn start_of_file(&self, savepoint: Option<&String>) -> Result<Option<StartFrom>, Rejection> {
        let start_at = |path: Option<&String>| path.cloned().map_or(StartFrom::Empty, StartFrom::Savepoint);
        let current = self.start.clone().map_or(StartFrom::Empty, |(_, start)| start);
        if self.restored_at_ms == 0 && current == start_at(self.initial_savepoint.as_ref()) {
            return Ok(Some(start_at(savepoint)));
        }
        match savepoint {
            None => Ok(None),
            Some(path) => Err(Rejection::wrong_state(format!(
                "the deployment's state does not come from its file, so run.savepoint cannot replace it: pass \
                 --from-savepoint {path}, or remove that key"
            ))),
        }
    }
}
