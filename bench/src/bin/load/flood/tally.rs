//! Counts a flood's attempts by their outcome.

use std::time::Duration;

use raft_tests::measurements::Latencies;
use serde_json::Value;

use super::attempt::Failure;
use super::milliseconds;
use crate::metrics::{Outcomes, Usage, report};
use crate::options::Options;

#[derive(Default)]
pub(crate) struct Tally {
    pub sent: u64,
    /// The acknowledged attempts, and the errors that have no counter here.
    outcomes: Outcomes,
    pub rejections: Latencies,
    timeouts: u64,
    no_leader: u64,
}

impl Tally {
    pub(crate) fn add(&mut self, result: Result<(), Failure>, latency: Duration) {
        match result {
            Ok(()) => self.outcomes.latencies.push(latency),
            Err(Failure::Rejected) => self.rejections.push(latency),
            Err(Failure::TimedOut) => self.timeouts += 1,
            Err(Failure::NoLeader) => self.no_leader += 1,
            Err(Failure::Other(error)) => *self.outcomes.errors.entry(error).or_default() += 1,
        }
    }

    /// Extends the usual report, in which `a_second` is then the goodput.
    pub(crate) fn report(&self, options: &Options, before: &Usage, after: &Usage) -> Value {
        let mut row = report(options, &self.outcomes, before, after);
        row["sent"] = self.sent.into();
        row["rejected"] = self.rejections.count().into();
        if self.rejections.count() > 0 {
            row["rejection_p50_ms"] = milliseconds(self.rejections.percentile(50)).into();
        }
        row["timeouts"] = self.timeouts.into();
        row["no_leader"] = self.no_leader.into();
        row
    }
}
