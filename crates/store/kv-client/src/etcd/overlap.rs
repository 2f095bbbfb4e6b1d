//! Keeps the attempts of a lease call in flight while later ones are made.
//!
//! A client cannot tell a frozen replica from a slow commit. It must try another replica soon, but if every commit takes
//! longer than an attempt's timeout, only an earlier attempt can succeed.

use std::pin::Pin;
use std::time::Duration;

use futures_util::future::select_all;
use tonic::Status;

/// The attempts that have no response yet, each with the index of its endpoint. The last is the newest.
pub(super) struct Attempts<F>(Vec<(usize, Pin<Box<F>>)>);

impl<T, F: Future<Output = Result<T, Status>>> Attempts<F> {
    pub(crate) fn new() -> Self {
        Self(Vec::new())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds an attempt at endpoint `at`. Returns the first success of any attempt with its endpoint, or the error of
    /// this attempt, or `None` after `limit`.
    pub(crate) async fn add(
        &mut self,
        at: usize,
        attempt: F,
        limit: Duration,
    ) -> Option<Result<(usize, T), Status>> {
        self.0.push((at, Box::pin(attempt)));
        let decided = async {
            loop {
                let (result, index, _) = select_all(self.0.iter_mut().map(|(_, attempt)| attempt)).await;
                let (at, _) = self.0.remove(index);
                let was_newest = index == self.0.len();
                if result.is_ok() || was_newest {
                    return result.map(|response| (at, response));
                }
            }
        };
        tokio::time::timeout(limit, decided).await.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_millis(1500);

    async fn respond(after_ms: u64, is_ok: bool) -> Result<u64, Status> {
        tokio::time::sleep(Duration::from_millis(after_ms)).await;
        if is_ok { Ok(after_ms) } else { Err(Status::unavailable(after_ms.to_string())) }
    }

    #[tokio::test(start_paused = true)]
    async fn an_attempt_that_has_timed_out_can_still_succeed() {
        let mut attempts = Attempts::new();
        assert!(attempts.add(0, respond(1600, false), LIMIT).await.is_none());
        assert!(
            attempts.add(1, respond(2000, true), LIMIT).await.is_none(),
            "an earlier error decides nothing"
        );
        assert_eq!(attempts.add(2, respond(1, false), LIMIT).await.unwrap().unwrap_err().message(), "1");
        assert_eq!(attempts.add(0, respond(1000, true), LIMIT).await.unwrap().unwrap(), (1, 2000));
    }
}
