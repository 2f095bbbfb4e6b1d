//! Probes every other member, to measure the round-trip time and to count the failures of one that does not respond.
//!
//! A probe is a request for state hashes. A member responds to it from memory, without involving openraft.
//! It has its own connection, so it waits for no disk and no large message.
//!
//! As in etcd, the histogram receives a moving average. Its 99th percentile would otherwise be the slowest single
//! probe of the last minutes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::transport::message::Request;
use crate::transport::peers::Peers;
use crate::types::status::{MemberStatus, RaftStatus};

/// Interval between two probes of a member, and the timeout of each.
const PROBE_INTERVAL: Duration = Duration::from_secs(4);
/// A probe contributes 1/N of the moving average, as in TCP's smoothed round-trip time.
const SMOOTHING: u32 = 8;

/// The task that probes the other members.
pub(crate) struct RoundTripMonitor {
    pub(crate) peers: Arc<Peers>,
    pub(crate) status: watch::Receiver<RaftStatus>,
}

impl RoundTripMonitor {
    /// Runs until the replica stops.
    pub(crate) async fn run(self) {
        let mut averages = BTreeMap::new();
        let mut next_round = Instant::now() + PROBE_INTERVAL;
        loop {
            tokio::time::sleep_until(next_round).await;
            next_round = Instant::now() + PROBE_INTERVAL;
            let members = self.status.borrow().members.clone();
            let others = members.iter().filter(|other| other.id != self.peers.me.member_id);
            let probes = others.map(|other| self.probe(other, averages.get(&other.id).copied()));
            averages = join_all(probes).await.into_iter().flatten().collect();
        }
    }

    /// Returns the member's id and its new average, or `None` if the probe failed.
    async fn probe(&self, other: &MemberStatus, average: Option<Duration>) -> Option<(u64, Duration)> {
        let link = self.peers.links(other.id, &other.member.peer_addr).probes.clone();
        // The link counts a failure to send. The time to connect is not part of the round trip.
        let pending = link.start(Request::StateHashes, vec![]).await.ok()?;
        let sent_at = Instant::now();
        pending.wait(PROBE_INTERVAL).await.inspect_err(|_| link.meter.count_failure()).ok()?;
        let average = smooth(average, sent_at.elapsed());
        link.meter.round_trips.record(average);
        Some((other.id, average))
    }
}

fn smooth(average: Option<Duration>, sample: Duration) -> Duration {
    average.map_or(sample, |average| (average * (SMOOTHING - 1) + sample) / SMOOTHING)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_delay_raises_the_average_to_etcds_threshold() {
        let average = |millis: &[u64]| {
            millis.iter().fold(None, |average, sample| Some(smooth(average, Duration::from_millis(*sample))))
        };
        let threshold = Some(Duration::from_millis(150));
        assert!(average(&[1, 1, 800]) < threshold);
        assert!(average(&[1, 300, 300, 300, 300, 300, 300]) > threshold);
    }
}
