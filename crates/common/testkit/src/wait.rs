//! Polls a condition until it holds, with a timeout.

use std::future::{Future, ready};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Calls `condition` until it returns `Ok`. After `within`, panics with `what` and the last error.
pub fn eventually<T>(within: Duration, what: &str, mut condition: impl FnMut() -> Result<T, String>) -> T {
    let deadline = Instant::now() + within;
    loop {
        match condition() {
            Ok(value) => return value,
            Err(last) => assert!(Instant::now() < deadline, "{what}: not within {within:?}; last: {last}"),
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// The same for an asynchronous condition.
pub async fn eventually_async<T, F>(within: Duration, what: &str, mut condition: impl FnMut() -> F) -> T
where
    F: Future<Output = Result<T, String>>,
{
    let deadline = Instant::now() + within;
    loop {
        match condition().await {
            Ok(value) => return value,
            Err(last) => assert!(Instant::now() < deadline, "{what}: not within {within:?}; last: {last}"),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Like [`eventually_async`], for a condition that has neither a value nor an error to report.
pub async fn eventually_true(within: Duration, what: &str, mut condition: impl FnMut() -> bool) {
    eventually_async(within, what, || ready(if condition() { Ok(()) } else { Err("false".to_owned()) }))
        .await;
}
