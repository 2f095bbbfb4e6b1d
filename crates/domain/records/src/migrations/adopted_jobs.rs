//! Finds a job that a team's deployment adopted under 0.2.0, which left the job to the user who had submitted it.
//!
//! Handing the job to the team would let its members read a user's job. So `metactl doctor` asks for a restart, whose new job
//! belongs to the team.

use crate::keys::{DeploymentKey, JobKey};
use crate::ownership::Owned as _;
use crate::rejection::Rejection;
use crate::view::{Scope, View};

/// Checks that the current job of a team's deployment belongs to that team.
pub struct AdoptionCheck {
    deployment: String,
    team: String,
    job: JobKey,
}

impl AdoptionCheck {
    /// Returns a check for each deployment of a team that has a job. Scope: all deployments.
    pub fn all(view: &View) -> Result<Vec<Self>, Rejection> {
        let mut checks = Vec::new();
        for (key, record) in view.all::<DeploymentKey>()? {
            if let Some(team) = record.team()
                && let Some(job) = record.job()
            {
                checks.push(Self { deployment: key.name, team: team.to_owned(), job: JobKey::new(job) });
            }
        }
        Ok(checks)
    }

    /// Selects the input of [`Self::warning`].
    pub fn scope(&self) -> Scope {
        Scope::default().and_key(&self.job)
    }

    /// Returns a warning with the remedy if the job has another owner.
    pub fn warning(&self, view: &View) -> Result<Option<String>, Rejection> {
        let Self { deployment, team, job: key } = self;
        if view.readable(key)?.is_none_or(|job| job.team() == Some(team)) {
            return Ok(None);
        }
        Ok(Some(format!(
            "job {} of deployment {deployment} does not belong to team {team}: run metactl deployment restart {deployment}",
            key.job
        )))
    }
}
