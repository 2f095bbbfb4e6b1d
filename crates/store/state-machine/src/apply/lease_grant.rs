//! Creates a lease whose TTL starts at this entry's lease time.

use kv_types::{LeaseId, Rejection, Response};

use super::Effect;
use crate::core::Core;

pub(super) fn apply(core: &mut Core, id: LeaseId, ttl: i64) -> Result<Effect, Rejection> {
    let ttl = core.leases.grant(id, ttl)?;
    Ok(Effect::silent(Response::LeaseGrant { id, ttl }))
}
