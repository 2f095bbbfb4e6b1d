//! Writes one key.

use kv_types::{PutRequest, Rejection, Response};

use super::Effect;
use crate::core::Core;
use crate::values::Loaded;
use crate::write::{Write, check_ignored, check_lease};

pub(super) fn apply(core: &mut Core, request: PutRequest, loaded: &Loaded) -> Result<Effect, Rejection> {
    check_lease(&core.leases, &request)?;
    check_ignored(&core.keys, &request)?;
    let mut write = Write::begin(&mut core.keys, &mut core.leases);
    let reply = write.put(request, loaded);
    Ok(Effect::of(Response::Put(reply), write))
}
