//! Retries a coordinator's calls to the store.

use retry_policy::Policy;
use tokio::time::{Instant, sleep};

use crate::transfer::error::CreateError;

/// The failures after which a call is repeated.
#[derive(Debug, Clone, Copy)]
pub(crate) enum RetryOn {
    /// The store did not respond, as during an election. Every step is idempotent, so an unknown outcome is safe to retry.
    StoreErrors,
    /// A planner's rejection will end by itself, such as that of a name whose previous package is still being deleted.
    TransientRejections,
    /// Both of them.
    Both,
}

impl RetryOn {
    fn matches(self, error: &CreateError) -> bool {
        match error {
            CreateError::Unknown(_) => matches!(self, Self::StoreErrors | Self::Both),
            CreateError::Rejected(rejection) => {
                rejection.transient && matches!(self, Self::TransientRejections | Self::Both)
            }
            _ => false,
        }
    }
}

/// Repeats `call` with backoff. The first attempt that starts after `deadline` is the last.
pub(crate) async fn retry<T, F: Future<Output = Result<T, CreateError>>>(
    on: RetryOn,
    deadline: Instant,
    call: impl Fn() -> F,
) -> Result<T, CreateError> {
    let mut backoff = Policy::UNAVAILABLE.start();
    loop {
        let is_last = Instant::now() >= deadline;
        match call().await {
            Err(error) if !is_last && on.matches(&error) => sleep(backoff.next_delay()).await,
            outcome => return outcome,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::time::Duration;

    use records::Rejection;

    use super::*;

    /// Returns whether a call that always fails with `error` is repeated.
    async fn is_retried(on: RetryOn, error: fn() -> CreateError) -> bool {
        let attempts = Cell::new(0);
        let call = || async {
            attempts.set(attempts.get() + 1);
            Err::<(), _>(error())
        };
        assert!(retry(on, Instant::now() + Duration::from_secs(5), call).await.is_err());
        attempts.get() > 1
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_selected_failures_are_retried_and_the_deadline_ends_the_retries() {
        let store_error = || CreateError::Unknown("no leader".into());
        let transient = || Rejection::wrong_state("being deleted").for_now().into();
        let permanent = || Rejection::wrong_state("exists").into();
        for (on, retries_store_error, retries_transient) in [
            (RetryOn::StoreErrors, true, false),
            (RetryOn::TransientRejections, false, true),
            (RetryOn::Both, true, true),
        ] {
            assert_eq!(is_retried(on, store_error).await, retries_store_error, "{on:?}");
            assert_eq!(is_retried(on, transient).await, retries_transient, "{on:?}");
            assert!(!is_retried(on, permanent).await, "{on:?}");
        }
    }
}
