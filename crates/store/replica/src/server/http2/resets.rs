//! Logs the streams that the HTTP/2 server resets as malformed. No handler sees such a request, and its client gets no reason.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The shortest time between two lines of one port.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The resets of one port.
#[derive(Clone, Default)]
pub(super) struct ResetLog(Arc<Mutex<Unlogged>>);

#[derive(Default)]
struct Unlogged {
    streams: u64,
    since: Option<Instant>,
}

impl ResetLog {
    pub(super) fn record(&self, client: Option<SocketAddr>) {
        if let Some(streams) = self.count() {
            let client = client.map(tracing::field::display);
            tracing::warn!(
                client,
                streams,
                "reset an HTTP/2 stream for a protocol error; its request is malformed"
            );
        }
    }

    /// Counts a reset. If a line is due, returns the resets since the last line.
    fn count(&self) -> Option<u64> {
        let mut unlogged = self.0.lock();
        unlogged.streams += 1;
        if unlogged.since.is_some_and(|since| since.elapsed() < LOG_INTERVAL) {
            return None;
        }
        unlogged.since = Some(Instant::now());
        Some(std::mem::take(&mut unlogged.streams))
    }

    #[cfg(test)]
    pub(super) fn has_logged(&self) -> bool {
        self.0.lock().since.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn resets_within_the_interval_are_counted_in_the_next_line() {
        let log = ResetLog::default();
        assert_eq!([log.count(), log.count(), log.count()], [Some(1), None, None]);
        tokio::time::advance(LOG_INTERVAL).await;
        assert_eq!(log.count(), Some(3));
    }
}
