//! Raises or clears an alarm. The command is idempotent.

use kv_types::{Alarm, Response};

use super::Effect;
use crate::core::Core;

pub(super) fn apply(core: &mut Core, alarm: Alarm, raised: bool) -> Effect {
    if raised {
        core.alarms.insert(alarm);
    } else {
        core.alarms.remove(&alarm);
    }
    Effect::silent(Response::Done)
}
