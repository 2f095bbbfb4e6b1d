//! Decides which state outside the deployment's own directory the sandbox of its next application shows.
//!
//! A dispatcher authorizes a path when a user names it, and the record keeps the resulting directories under that path.
//! A path that a job reports is never trusted, because the job's code could report any. It only selects among the
//! directories that the deployment already has a right to.

use std::collections::BTreeSet;

use crate::jobs::NEWEST_STATE;
use crate::keys::JobKey;
use crate::names::JobId;
use crate::record::{Deployment, Goal, SavedState, StartFrom, UpgradeMode};
use crate::rejection::Rejection;
use crate::view::View;

/// The state that an application is to start from, which a dispatcher checks before it stores the request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NextState {
    /// The savepoint or checkpoint that the request names.
    Named(String),
    /// One that the record has. A job may have reported it, so the user does not vouch for it.
    Recorded(String),
    /// A snapshot that a job on a session cluster has yet to write, in or beside this path.
    OfSessionJob(String),
}

/// Returns the directory of an application that was submitted as a single run, relative to the state directory.
pub(super) fn run_directory(job: &JobId) -> String {
    format!("runs/{job}")
}

impl Deployment {
    /// Returns the directories that its jobs may read without a further check of their owner.
    pub fn granted_directories(&self) -> BTreeSet<String> {
        self.state_grants.values().flatten().cloned().chain(self.adopted_directories()).collect()
    }

    fn adopted_directories(&self) -> impl Iterator<Item = String> {
        let jobs = self.generations.iter().filter_map(|generation| generation.job.as_ref());
        jobs.filter(|job| !job.as_str().ends_with(&self.uid)).map(run_directory)
    }

    /// Returns the directories that a job needs to start from `state`.
    pub(super) fn directories_for(&self, state: &SavedState) -> BTreeSet<String> {
        let SavedState::At { path, .. } = state else { return BTreeSet::new() };
        if path == NEWEST_STATE {
            // Only the JobManager finds out which path the index names.
            return self.granted_directories();
        }
        let mut directories = self.state_grants.get(path).cloned().unwrap_or_default();
        directories.extend(self.adopted_directories().filter(|own| path.contains(&format!("/{own}/"))));
        directories
    }

    /// Stores the directories of a path, and drops those of the paths that no job can start from any more.
    pub(super) fn grant(&mut self, path: &str, directories: BTreeSet<String>) {
        let current = self.current.as_ref().map(|current| current.from.clone());
        let in_use = [Some(self.next_state()), Some(self.state.clone()), current];
        let mut grants = self.state_grants.clone();
        grants.retain(|other, _| other != path && in_use.contains(&Some(SavedState::at(other.clone()))));
        if !directories.is_empty() {
            grants.insert(path.to_owned(), directories);
        }
        self.state_grants = grants;
    }

    /// Returns the state to check for a request that has made this record out of `before`. Scope: the deployment's job,
    /// and the one that it is to adopt.
    pub(super) fn unchecked_state(
        &self,
        view: &View,
        name: &str,
        before: Option<&Self>,
    ) -> Result<Option<NextState>, Rejection> {
        let starts_a_job = before.is_none_or(|before| {
            before.desired != self.desired || (before.goal != Goal::Run && self.goal == Goal::Run)
        });
        let is_application = self.generation(self.desired).is_some_and(|it| it.run.options.is_application());
        if !starts_a_job || !is_application {
            return Ok(None);
        }
        let is_named_now = before.is_none_or(|before| before.start != self.start);
        match (&self.start, self.job()) {
            (Some((_, StartFrom::Savepoint(path))), _) if is_named_now => {
                Ok(Some(NextState::Named(path.clone())))
            }
            (Some((_, StartFrom::Adopt(job))), _) | (None, Some(job)) => self.state_of_session_job(view, job),
            // State outside its own directory may have no grant, as when a job on a session cluster has left it.
            _ => Ok(match self.next_state() {
                state if !self.directories_for(&state).is_empty() => None,
                SavedState::At { path, .. }
                    if !path.contains(&format!("/deployments/{}/", self.state_name(name))) =>
                {
                    Some(NextState::Recorded(path))
                }
                SavedState::At { .. } | SavedState::Empty | SavedState::Missing(_) => None,
            }),
        }
    }

    /// The session cluster's default directory for savepoints is not recorded, so earlier snapshots stand in for it.
    fn state_of_session_job(&self, view: &View, id: &JobId) -> Result<Option<NextState>, Rejection> {
        let job = view.readable(&JobKey::new(id))?.filter(|job| self.is_stateful() && !job.is_application());
        let Some(job) = job else { return Ok(None) };
        let mut snapshots = job.snapshots.clone();
        let savepoint = match self.policy.upgrade_mode {
            UpgradeMode::Savepoint => {
                self.policy.savepoint_dir.clone().or_else(|| snapshots.savepoints.pop()?.path)
            }
            UpgradeMode::LastState | UpgradeMode::Stateless => None,
        };
        Ok(savepoint.or_else(|| snapshots.checkpoint?.path).map(NextState::OfSessionJob))
    }
}
