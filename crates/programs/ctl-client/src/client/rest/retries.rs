//! Decides how often a request that is safe to repeat is sent.
//!
//! Each address is tried once in any case. One address may be a load balancer, so a further attempt may reach another
//! dispatcher.

use std::time::Duration;

use reqwest::{Response, header::RETRY_AFTER};
use rest_types::ErrorCode;
use retry_policy::{Backoff, Policy};
use tokio::time::{Instant, sleep};

use crate::cli::Retries;

/// The delay between two rounds over all addresses.
pub(super) const BACKOFF: Policy = Policy::new(Duration::from_millis(200), Duration::from_secs(4));

/// How long a submission is repeated while the cluster is overloaded, unless `--command-timeout` is longer.
const SUBMISSION_OVERLOAD_TIMEOUT: Duration = Duration::from_secs(30);

/// Whether a dispatcher has rejected a request for lack of capacity. `Retry-After` does not tell, because a 503 with an
/// unknown outcome has it too.
pub(super) fn is_overload(response: &Response) -> bool {
    response.headers().get(ErrorCode::HEADER).is_some_and(|code| code == ErrorCode::Overloaded.code())
}

/// The pauses of one request after its rejections.
pub(super) struct OverloadBackoff {
    timeout: Duration,
    /// Counted from the first rejection, which may follow a long upload.
    first_rejection: Option<Instant>,
    backoff: Backoff,
}

impl OverloadBackoff {
    pub(super) fn new(retries: Retries, command_timeout: Duration) -> Self {
        let timeout = match retries {
            Retries::Never => Duration::ZERO,
            Retries::Brief => command_timeout,
            Retries::Submission => command_timeout.max(SUBMISSION_OVERLOAD_TIMEOUT),
        };
        Self { timeout, first_rejection: None, backoff: Policy::OVERLOAD.start() }
    }

    /// Waits for `Retry-After` plus a backoff with jitter. Returns false at once if that would exceed the timeout.
    pub(super) async fn wait(&mut self, rejection: &Response) -> bool {
        let seconds =
            rejection.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse::<u32>().ok());
        let delay = Duration::from_secs(seconds.unwrap_or(0).into()) + self.backoff.next_delay();
        let has_time = self.first_rejection.get_or_insert_with(Instant::now).elapsed() + delay < self.timeout;
        if has_time {
            sleep(delay).await;
        }
        has_time
    }
}

/// Why an attempt has failed.
#[derive(Debug, Clone, Copy)]
pub(super) enum Setback {
    /// Another attempt at that address would fail in the same way.
    Lasting,
    /// The connection was refused, or the dispatcher responded with 503.
    Declined,
    /// The connection broke, or a proxy got no response from a dispatcher.
    Interrupted,
    TimedOut,
}

impl Retries {
    /// Returns the number of attempts, over all addresses, after which no further round begins.
    pub(super) fn attempts(self, setback: Setback) -> usize {
        match (self, setback) {
            (Self::Never, _) | (_, Setback::Lasting) | (Self::Brief, Setback::TimedOut) => 1,
            (Self::Brief, _) | (_, Setback::Declined) => 3,
            (Self::Submission, Setback::Interrupted | Setback::TimedOut) => 7,
        }
    }
}
