//! Ends the right of a deployment or a schedule to start from the state of a job that has joined another team.
//!
//! The right was checked when a user named the state. Its end is stored, because the record of that job may expire.

use std::collections::BTreeSet;

use kv_client::TypedKey;

use crate::keys::{DeploymentKey, JobKey};
use crate::ownership::Owned;
use crate::plan::{Plan, TxnBuilder};
use crate::record::{Deployment, Schedule};
use crate::rejection::Rejection;
use crate::view::{Scope, View};

/// A record whose jobs may read the directories of other jobs.
pub trait ReadsState: Owned + Clone {
    /// Returns those directories.
    fn directories(&self) -> BTreeSet<String>;
    /// Removes one of them.
    fn withdraw(&mut self, directory: &str);
}

impl ReadsState for Deployment {
    fn directories(&self) -> BTreeSet<String> {
        self.state_grants.values().flatten().cloned().collect()
    }

    fn withdraw(&mut self, directory: &str) {
        let mut grants = self.state_grants.clone();
        grants.retain(|_, directories| !directories.contains(directory));
        self.state_grants = grants;
    }
}

impl ReadsState for Schedule {
    fn directories(&self) -> BTreeSet<String> {
        self.readable_state.clone()
    }

    /// All of its directories belong to one savepoint.
    fn withdraw(&mut self, _: &str) {
        self.readable_state = BTreeSet::new();
    }
}

/// Selects the input of [`withdraw`].
pub fn scope(key: &impl TypedKey, directory: &str) -> Scope {
    let scope = Scope::default().and_key(key);
    match Writer::of(directory) {
        Some(Writer::Run(key)) => scope.and_key(&key),
        Some(Writer::Deployment(key, _)) => scope.and_key(&key),
        None => scope,
    }
}

/// Takes a directory from a record, if `team` owns that directory and not the record.
pub fn withdraw<K: TypedKey<Value: ReadsState>>(
    view: &View,
    key: &K,
    directory: &str,
    team: &str,
) -> Result<Plan<()>, Rejection> {
    let is_of_team = match Writer::of(directory) {
        Some(Writer::Run(key)) => {
            view.readable(&key)?.is_some_and(|job| job.is_application() && job.team() == Some(team))
        }
        Some(Writer::Deployment(key, name)) => view
            .readable(&key)?
            .is_some_and(|record| record.keeps_state_in(name) && record.team() == Some(team)),
        None => false,
    };
    match view.readable(key)? {
        Some(stored)
            if is_of_team && stored.team() != Some(team) && stored.directories().contains(directory) =>
        {
            let mut record = stored.value.clone();
            record.withdraw(directory);
            Ok(TxnBuilder::new().if_unchanged(key, &stored).put(key, &record).returning(()))
        }
        _ => Ok(Plan::already(())),
    }
}

/// The record that owns a directory below the state directory.
enum Writer<'a> {
    Run(JobKey),
    /// With the name of its directory.
    Deployment(DeploymentKey, &'a str),
}

impl<'a> Writer<'a> {
    fn of(directory: &'a str) -> Option<Self> {
        let mut parts = directory.split('/');
        match (parts.next()?, parts.next()?) {
            ("runs", id) => Some(Self::Run(JobKey { job: id.parse().ok()? })),
            ("deployments", name) => {
                Some(Self::Deployment(DeploymentKey { name: Deployment::name_in(name).into() }, name))
            }
            _ => None,
        }
    }
}
