//! Moves the settings that releases up to 0.7.0 copied to the top level of a deployment into its policy.
//!
//! The first release with deployments erased them from a stored policy, so a record that it has rewritten has only the copy.

use std::mem;

use kv_client::Extra;
use serde::Deserialize;

use crate::record::{Autoscale, Deployment, SavepointFormat, TimeLimit};

#[derive(Deserialize)]
struct PolicyCopy {
    savepoint_format: Option<SavepointFormat>,
    restore_timeout: Option<TimeLimit>,
    prune_state_after: Option<TimeLimit>,
    stall_timeout: Option<TimeLimit>,
    restart_after_stall: Option<TimeLimit>,
    start_early: Option<bool>,
    autoscale: Option<Autoscale>,
    /// The fields that remain for the deployment's `extra`.
    #[serde(flatten)]
    rest: Extra,
}

impl Deployment {
    /// Removes the copy from a record that was just decoded, and fills in the settings that the policy lacks.
    pub(crate) fn take_policy_copy(&mut self) -> Result<(), serde_json::Error> {
        let copy = PolicyCopy::deserialize(mem::take(&mut self.extra))?;
        self.extra = copy.rest;

        let policy = &mut self.policy;
        policy.savepoint_format = policy.savepoint_format.or(copy.savepoint_format);
        policy.restore_timeout = policy.restore_timeout.or(copy.restore_timeout);
        policy.prune_state_after = policy.prune_state_after.or(copy.prune_state_after);
        policy.stall_timeout = policy.stall_timeout.or(copy.stall_timeout);
        policy.restart_after_stall = policy.restart_after_stall.or(copy.restart_after_stall);
        policy.start_early = policy.start_early.or(copy.start_early);
        policy.autoscale = policy.autoscale.take().or(copy.autoscale);
        Ok(())
    }
}
