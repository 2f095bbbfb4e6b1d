//! Adapts the released functions of [`crate::deployments`].

use crate::deployments::{Tick, step};
use crate::keys::DeploymentKey;
use crate::{Plan, Rejection, View};

#[deprecated(note = "renamed to `DeploymentHealth`")]
pub use crate::deployments::DeploymentHealth as Health;

#[deprecated(note = "use `step`")]
pub fn reconcile(view: &View, key: &DeploymentKey, tick: &Tick) -> Result<Plan<Option<u64>>, Rejection> {
    Ok(step(view, key, tick, None)?.map(|stepped| stepped.due_ms))
}
