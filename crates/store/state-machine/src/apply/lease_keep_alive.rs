//! Renews leases for their full TTL, counted from this entry's lease time. A lease that has expired but is not yet
//! revoked is renewed too: log order decides the race.

use kv_types::{LeaseId, Response};

use super::Effect;
use crate::core::Core;

pub(super) fn apply(core: &mut Core, ids: &[LeaseId]) -> Effect {
    let ttls = ids.iter().map(|id| core.leases.renew(*id).unwrap_or(0)).collect();
    Effect::silent(Response::LeaseKeepAlive { ttls })
}
