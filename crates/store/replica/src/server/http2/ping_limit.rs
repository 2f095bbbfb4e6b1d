//! Enforces `grpc.keepalive-min-time`.
//!
//! As in gRPC, a ping that comes too soon after the previous one is a strike, and a response clears the strikes. The
//! third strike closes the connection with `GOAWAY too_many_pings`, at which gRPC clients double their interval.

use std::time::Duration;

use tokio::time::Instant;

use super::frames::{DATA, FrameHeader, GOAWAY, HEADERS, PING};

const MAX_STRIKES: u8 = 2;
const REASON: &[u8] = b"too_many_pings";
// A flag and an error code of RFC 9113.
const ACK: u8 = 1;
const ENHANCE_YOUR_CALM: u32 = 11;

/// Counts the early pings of one connection.
pub(super) struct PingLimit {
    min_time: Duration,
    /// `None` if a response was sent since. Clients ping after a response to measure the bandwidth.
    last_ping: Option<Instant>,
    strikes: u8,
    /// The highest stream that the client has opened.
    last_stream: u32,
}

impl PingLimit {
    pub(super) fn new(min_time: Duration) -> Self {
        Self { min_time, last_ping: None, strikes: 0, last_stream: 0 }
    }

    pub(super) fn received(&mut self, [_, _, _, kind, flags, stream @ ..]: FrameHeader) {
        if kind == HEADERS {
            self.last_stream = self.last_stream.max(u32::from_be_bytes(stream) & (u32::MAX >> 1));
        } else if kind == PING && flags & ACK == 0 {
            let now = Instant::now();
            let is_early = self.last_ping.replace(now).is_some_and(|last| now - last < self.min_time);
            self.strikes = self.strikes.saturating_add(is_early.into());
        }
    }

    pub(super) fn sent(&mut self, [_, _, _, kind, ..]: FrameHeader) {
        if kind == DATA || kind == HEADERS {
            (self.last_ping, self.strikes) = (None, 0);
        }
    }

    /// Returns the frame that ends the connection, if the client has exceeded the limit.
    pub(super) fn go_away(&self) -> Option<Vec<u8>> {
        let header: FrameHeader = [0, 0, 8 + REASON.len() as u8, GOAWAY, 0, 0, 0, 0, 0];
        let frame = || {
            [&header[..], &self.last_stream.to_be_bytes(), &ENHANCE_YOUR_CALM.to_be_bytes(), REASON].concat()
        };
        (self.strikes > MAX_STRIKES).then(frame)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_early_pings_since_the_last_response_count() {
        let header = |kind, flags| [0, 0, 0, kind, flags, 0, 0, 0, 1];
        let mut limit = PingLimit::new(Duration::from_secs(5));
        let ping = |limit: &mut PingLimit| {
            limit.received(header(PING, 0));
            limit.strikes
        };
        assert_eq!(ping(&mut limit), 0);
        limit.received(header(PING, ACK));
        limit.received(header(HEADERS, 0));
        assert_eq!(ping(&mut limit), 1);
        tokio::time::advance(limit.min_time).await;
        limit.sent(header(PING, ACK));
        assert_eq!([ping(&mut limit), ping(&mut limit)], [1, 2]);
        limit.sent(header(DATA, 0));
        assert_eq!((ping(&mut limit), limit.last_stream), (0, 1));
    }
}
