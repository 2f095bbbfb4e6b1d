//! Adapts the released functions of [`crate::deployments`].

use crate::deployments::{Tick, step};
use crate::keys::DeploymentKey;
use crate::{Plan, Rejection, View};

#[deprecated(note = "use `step`")]
pub fn reconcile(view: &View, key: &DeploymentKey, tick: &Tick) -> Result<Plan<Option<u64>>, Rejection> {
    Ok(step(view, key, tick, None)?.map(|stepped| stepped.due_ms))
}
