//! Waiting for the store to say something: woken by a watch, looked at again by a timer, never beyond a deadline.

use std::time::Duration;

use jobmaster::changes::change_after;
use records::{Refusal, Scope, View};
use tokio::time::Instant;

use crate::error::ApiError;
use crate::state::Front;

/// Without a word from the watch it is looked again after so long.
const LOOK_EVERY: Duration = Duration::from_secs(10);

/// What `look` finds in the scope, as soon as it finds something; `None` at the deadline, and when this dispatcher stops.
pub async fn wait_until<T>(
    front: &Front,
    scope: Scope,
    deadline: Instant,
    look: impl Fn(&View) -> Result<Option<T>, Refusal>,
) -> Result<Option<T>, ApiError> {
    loop {
        let view = front.fresh(scope.clone()).await?;
        if let Some(found) = look(&view)? {
            return Ok(Some(found));
        }
        let now = Instant::now();
        if now >= deadline {
            return Ok(None);
        }
        let pause = LOOK_EVERY.min(deadline - now);
        tokio::select! {
            () = front.ending.cancelled() => return Ok(None),
            _ = tokio::time::timeout(pause, change_after(&*front.kv, &scope, view.revision())) => {}
        }
    }
}
