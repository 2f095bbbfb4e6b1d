//! Decides from beacons and appends whether this follower suspects its leader of having failed.
//!
//! Three rules keep a live leader from being suspected. Any append counts as a sign of life. The timeout grows to twice
//! the longest recent gap between beacons, which covers a lossy link or an overloaded host. And silence is counted in
//! steps, so a pause of this replica, however long, counts as one step.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::Notify;
use tokio::time::Instant;

/// The longest wait that counts as silence at once. It exceeds the beacon interval, so no timer fires in a healthy
/// cluster.
const STEP: Duration = Duration::from_millis(150);
/// How long a gap between beacons extends the timeout.
const GAP_MEMORY: Duration = Duration::from_secs(60);
/// How long after the timeout a connection without beacons is given up.
const GIVE_UP: Duration = Duration::from_secs(5);

/// This follower's opinion of its leader, which the peer server reports to other voters.
pub(crate) struct Suspicion {
    state: Mutex<Observed>,
    raised: Notify,
}

struct Observed {
    last_append: Instant,
    /// The term whose leader is suspected.
    suspected: Option<u64>,
}

impl Suspicion {
    pub(crate) fn new() -> Self {
        let state = Mutex::new(Observed { last_append: Instant::now(), suspected: None });
        Self { state, raised: Notify::new() }
    }

    /// Records that entries or a heartbeat have arrived.
    pub(crate) fn on_append(&self) {
        *self.state.lock() = Observed { last_append: Instant::now(), suspected: None };
    }

    /// Returns true while the leader of `term` is suspected.
    pub(crate) fn holds(&self, term: u64) -> bool {
        self.state.lock().suspected == Some(term)
    }

    /// Waits until the leader of `term` is suspected.
    pub(super) async fn raised(&self, term: u64) {
        while !self.holds(term) {
            self.raised.notified().await;
        }
    }

    /// Reads the beacons of the leader of `term`, and suspects it whenever it has been silent for `timeout`. Returns,
    /// without a suspicion, when the connection ends or is given up.
    pub(super) async fn listen(&self, mut beacons: impl AsyncRead + Unpin, term: u64, timeout: Duration) {
        let (mut longest, mut longest_at) = (Duration::ZERO, Instant::now());
        let mut gap = Duration::ZERO;
        let mut buffer = [0; 64];
        loop {
            let limit = timeout.max(2 * longest);
            if gap.saturating_sub(limit) > GIVE_UP {
                break;
            }
            let left = self.judge(term, gap, limit);
            let (step, began) = (if left.is_zero() { STEP } else { left.min(STEP) }, Instant::now());
            let read = tokio::time::timeout(step, beacons.read(&mut buffer)).await;
            gap += began.elapsed().min(step);
            match read {
                Ok(Ok(0) | Err(_)) => break,
                Ok(Ok(_)) => {
                    if gap >= longest || longest_at.elapsed() > GAP_MEMORY {
                        (longest, longest_at) = (gap, Instant::now());
                    }
                    gap = Duration::ZERO;
                }
                Err(_) => {}
            }
        }
        self.clear();
    }

    /// Withdraws the suspicion.
    pub(super) fn clear(&self) {
        self.state.lock().suspected = None;
    }

    /// Updates the suspicion after `gap` without a beacon. Returns how much more silence would raise it.
    fn judge(&self, term: u64, gap: Duration, limit: Duration) -> Duration {
        let mut state = self.state.lock();
        let left = limit.saturating_sub(gap.min(state.last_append.elapsed()));
        state.suspected = left.is_zero().then_some(term);
        if left.is_zero() {
            self.raised.notify_one();
        }
        left
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncWriteExt, DuplexStream};
    use tokio::time::sleep;

    use super::*;
    use crate::transport::beacon::BEACON_INTERVAL;

    const TERM: u64 = 7;
    const TIMEOUT: Duration = Duration::from_millis(450);

    /// Runs `leader`, and returns how long after its end it is suspected.
    async fn suspected_after(leader: impl AsyncFnOnce(&mut DuplexStream, &Suspicion)) -> Duration {
        let suspicion = Suspicion::new();
        let (mut sender, beacons) = tokio::io::duplex(64);
        let measure = async {
            leader(&mut sender, &suspicion).await;
            let ended = Instant::now();
            // Let the listener read the last beacon.
            sleep(Duration::from_millis(1)).await;
            suspicion.raised(TERM).await;
            assert!(!suspicion.holds(TERM + 1));
            ended.elapsed()
        };
        tokio::select! {
            () = suspicion.listen(beacons, TERM, TIMEOUT) => panic!("the listener gave up"),
            after = measure => after,
        }
    }

    async fn send(to: &mut DuplexStream, beacons: u32, interval: Duration) {
        for _ in 0..beacons {
            sleep(interval).await;
            to.write_all(&[0]).await.unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_is_suspected_after_the_timeout() {
        assert_eq!(suspected_after(async |to, _| send(to, 10, BEACON_INTERVAL).await).await, TIMEOUT);
    }

    #[tokio::test(start_paused = true)]
    async fn a_gap_extends_the_timeout_for_a_minute() {
        let gap = Duration::from_millis(700);
        for (regular_beacons, expected) in [(0, 2 * gap), (500, 2 * gap), (700, TIMEOUT)] {
            let leader = async |to: &mut DuplexStream, _: &Suspicion| {
                send(to, 1, gap).await;
                send(to, regular_beacons, BEACON_INTERVAL).await;
            };
            assert_eq!(suspected_after(leader).await, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn appends_count_as_signs_of_life() {
        let leader = async |_: &mut DuplexStream, suspicion: &Suspicion| {
            for _ in 0..5 {
                sleep(TIMEOUT - BEACON_INTERVAL).await;
                assert!(!suspicion.holds(TERM));
                suspicion.on_append();
            }
        };
        assert_eq!(suspected_after(leader).await, TIMEOUT);
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_of_the_follower_counts_as_one_step() {
        let pause = async |_: &mut DuplexStream, _: &Suspicion| {
            sleep(BEACON_INTERVAL).await;
            tokio::time::advance(10 * TIMEOUT).await;
        };
        assert_eq!(suspected_after(pause).await, TIMEOUT - STEP);
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_connection_is_given_up_and_leaves_no_suspicion() {
        let (suspicion, (_sender, beacons)) = (Suspicion::new(), tokio::io::duplex(64));
        tokio::time::timeout(2 * GIVE_UP, suspicion.listen(beacons, TERM, TIMEOUT)).await.unwrap();
        assert!(!suspicion.holds(TERM));
    }
}
