//! Lets the submissions of one JAR share the confirmation of its copies, so that a backfill does not make the nodes hash that
//! JAR for each run.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// A confirmation serves the requests that arrive up to this long after it has begun. A failure within that time counts as
/// one during the submission.
const MAX_AGE: Duration = Duration::from_millis(100);

struct Confirmation {
    begun_at: Instant,
    is_confirmed: bool,
}

impl Confirmation {
    fn serves(&self, arrived_at: Instant) -> bool {
        arrived_at <= self.begun_at + MAX_AGE
    }
}

/// Locked while a confirmation is in flight.
type Latest = Arc<tokio::sync::Mutex<Option<Confirmation>>>;

/// The latest confirmations, by the operation id of their package. Only those in flight or younger than [`MAX_AGE`] are kept.
#[derive(Default)]
pub(crate) struct Confirmations(Mutex<HashMap<String, Latest>>);

impl Confirmations {
    /// Returns the outcome of a recent confirmation of the package, or else that of `confirm`.
    pub(crate) async fn recent_or<E>(
        &self,
        op: &str,
        confirm: impl Future<Output = Result<bool, E>>,
    ) -> Result<bool, E> {
        let arrived_at = Instant::now();
        let latest = self.latest(op, arrived_at);
        let mut latest = latest.lock().await;
        if let Some(recent) = latest.as_ref().filter(|latest| latest.serves(arrived_at)) {
            return Ok(recent.is_confirmed);
        }
        let begun_at = Instant::now();
        let is_confirmed = confirm.await?;
        *latest = Some(Confirmation { begun_at, is_confirmed });
        Ok(is_confirmed)
    }

    fn latest(&self, op: &str, now: Instant) -> Latest {
        let mut all = self.0.lock();
        all.retain(|_, latest| {
            Arc::strong_count(latest) > 1
                || latest
                    .try_lock()
                    .is_ok_and(|latest| latest.as_ref().is_some_and(|latest| latest.serves(now)))
        });
        all.entry(op.to_owned()).or_default().clone()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::future::join_all;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_confirmation_serves_only_requests_that_arrive_before_it_or_just_after_its_start() {
        let (confirmations, calls) = (Confirmations::default(), Cell::new(0));
        // Only the first confirmation succeeds, and each takes a second.
        let ask_after = async |delay_ms| {
            sleep(Duration::from_millis(delay_ms)).await;
            let confirm = async {
                calls.set(calls.get() + 1);
                sleep(Duration::from_secs(1)).await;
                Ok::<_, ()>(calls.get() == 1)
            };
            confirmations.recent_or("op", confirm).await.unwrap()
        };
        assert_eq!(join_all([0, 50, 500, 900].map(&ask_after)).await, [true, true, false, false]);
        assert_eq!(calls.get(), 2);
        confirmations.latest("other", Instant::now());
        assert_eq!(confirmations.0.lock().len(), 1, "an old confirmation is forgotten");
    }
}
