//! Compacts the history below a revision. It becomes unreadable immediately, and its memory is freed incrementally.

use kv_types::{Rejection, Response, Revision};

use super::Effect;
use crate::core::Core;

pub(super) fn apply(core: &mut Core, revision: Revision) -> Result<Effect, Rejection> {
    core.keys.compact(revision)?;
    Ok(Effect::silent(Response::Done))
}
