//! Applies a change to users and roles.

use std::sync::Arc;

use kv_types::{AuthChange, Rejection, Response};

use super::Effect;
use crate::core::Core;

pub(super) fn apply(core: &mut Core, change: &AuthChange) -> Result<Effect, Rejection> {
    Arc::make_mut(&mut core.auth).change(change)?;
    Ok(Effect::silent(Response::Done))
}
