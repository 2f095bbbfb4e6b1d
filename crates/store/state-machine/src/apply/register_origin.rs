//! Registers the batch's origin. This retires the member's previous boot, whose commands are rejected from then on.

use kv_types::{Origin, Rejection};

use crate::core::Core;

pub(super) fn apply(core: &mut Core, origin: Origin, low_water: u64) -> Result<(), Rejection> {
    core.dedup.register(origin, low_water)
}
