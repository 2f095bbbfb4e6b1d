//! Deletes the live keys of a range. If there are none, the revision does not change.

use kv_types::{DeleteRangeRequest, Response};

use super::Effect;
use crate::core::Core;
use crate::write::Write;

pub(super) fn apply(core: &mut Core, request: &DeleteRangeRequest) -> Effect {
    let mut write = Write::begin(&mut core.keys, &mut core.leases);
    let reply = write.delete_range(request);
    Effect::of(Response::DeleteRange(reply), write)
}
