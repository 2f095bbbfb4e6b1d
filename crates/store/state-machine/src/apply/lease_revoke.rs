//! Revokes a lease and deletes its keys, in key order and in one revision.

use kv_types::{LeaseId, Rejection, Response};

use super::Effect;
use crate::core::Core;
use crate::history::Written;
use crate::write::Write;

pub(super) fn apply(core: &mut Core, id: LeaseId) -> Result<Effect, Rejection> {
    if !core.leases.exists(id) {
        return Err(Rejection::LeaseNotFound);
    }
    Ok(Effect::new(Response::Done, revoke(core, id)))
}

/// Removes a lease that exists, and its keys.
pub(super) fn revoke(core: &mut Core, id: LeaseId) -> Option<Written> {
    let keys = core.leases.keys(id);
    core.leases.remove(id);
    let mut write = Write::begin(&mut core.keys, &mut core.leases);
    write.delete_keys(&keys);
    write.finish()
}
