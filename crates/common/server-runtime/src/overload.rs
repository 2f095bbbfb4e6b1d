//! Counts the requests that a process rejects for lack of capacity, decides when it is overloaded, and logs the callers.
//!
//! The verdict, the metrics and the log all come from here, so they agree.

use std::fmt::{self, Display, Write as _};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric as _};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use tokio::time::Instant;

/// A process is overloaded if it has rejected requests in [`MIN_SECONDS`] of this many last seconds.
const WINDOW_SECONDS: u32 = 15;
/// One burst that exceeds a queue is not an overload.
const MIN_SECONDS: u32 = 3;
/// Minimum interval between two log lines.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// Number of callers that are counted. A caller with more than 1/N of the rejections is always among them.
const COUNTED_CALLERS: usize = 16;
/// Number of callers that a log line names.
const NAMED_CALLERS: usize = 5;

/// A kind of request that can be rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Work {
    /// A write to the store.
    Write,
    /// A read whose response is large.
    Read,
    /// A check of a password.
    Login,
    /// A run's submission, or an upload.
    Submission,
    /// A list of records.
    List,
}

impl Work {
    const ALL: [Self; 5] = [Self::Write, Self::Read, Self::Login, Self::Submission, Self::List];

    fn name(self) -> &'static str {
        match self {
            Self::Write => "writes",
            Self::Read => "reads",
            Self::Login => "logins",
            Self::Submission => "submissions",
            Self::List => "lists",
        }
    }
}

/// The rejections of one process. Clones share them.
#[derive(Debug, Clone)]
pub struct Overload(Arc<Mutex<Rejections>>);

#[derive(Debug)]
struct Rejections {
    started: Instant,
    by_work: [History; Work::ALL.len()],
    last_log: Option<Instant>,
    last_rejection: Instant,
    since_last_log: u64,
    callers: Vec<(String, u64)>,
    /// Reused for each caller's name, because a rejection must cost little.
    name: String,
}

/// The rejections of one kind of work.
#[derive(Debug, Clone, Copy, Default)]
struct History {
    total: u64,
    /// The second of the last rejection, counted from the start of the process.
    last_second: u64,
    /// Bit N is set if there was a rejection N seconds before `last_second`.
    seconds: u32,
}

impl History {
    fn seconds_before(self, second: u64) -> u32 {
        let age = u32::try_from(second - self.last_second).unwrap_or(u32::MAX);
        self.seconds.checked_shl(age).unwrap_or(0) & ((1 << WINDOW_SECONDS) - 1)
    }
}

impl Overload {
    pub(crate) fn new() -> Self {
        let started = Instant::now();
        Self(Arc::new(Mutex::new(Rejections {
            started,
            by_work: Default::default(),
            last_log: None,
            last_rejection: started,
            since_last_log: 0,
            callers: Vec::new(),
            name: String::new(),
        })))
    }

    /// Counts a request that was rejected for lack of capacity. `caller` is a user's name or an address.
    pub fn rejected(&self, work: Work, caller: impl Display) {
        let summary = self.0.lock().record(work, &caller);
        if let Some(Summary { work, rejected, callers }) = summary {
            tracing::warn!(
                work,
                rejected,
                busiest_callers = callers,
                "overloaded: rejecting the excess requests"
            );
        }
    }

    /// Returns the kinds of work that are being rejected, such as `logins, writes`, while the process is overloaded.
    /// It names no caller, because every user may see it.
    pub fn rejected_work(&self) -> Option<String> {
        self.0.lock().rejected_work()
    }
}

/// The content of a log line.
#[derive(Debug, PartialEq, Eq)]
struct Summary {
    work: String,
    rejected: u64,
    callers: String,
}

impl Rejections {
    fn record(&mut self, work: Work, caller: &dyn Display) -> Option<Summary> {
        let now = Instant::now();
        // The callers of an earlier overload must not be named for this one.
        if now - std::mem::replace(&mut self.last_rejection, now) > Duration::from_secs(WINDOW_SECONDS.into())
        {
            self.since_last_log = 0;
            self.callers.clear();
        }
        let second = (now - self.started).as_secs();
        let history = &mut self.by_work[work as usize];
        *history = History {
            total: history.total + 1,
            last_second: second,
            seconds: history.seconds_before(second) | 1,
        };
        self.since_last_log += 1;
        self.count_caller(caller);
        if self.last_log.is_some_and(|logged| now - logged < LOG_INTERVAL) {
            return None;
        }
        let work = self.rejected_work()?;
        self.last_log = Some(now);
        Some(Summary {
            work,
            rejected: std::mem::take(&mut self.since_last_log),
            callers: self.take_busiest(),
        })
    }

    /// Counts by the Misra-Gries algorithm, so a count can be too low when there are many callers.
    fn count_caller(&mut self, caller: &dyn Display) {
        self.name.clear();
        let _ = write!(self.name, "{caller}");
        if let Some((_, count)) = self.callers.iter_mut().find(|(name, _)| *name == self.name) {
            *count += 1;
        } else if self.callers.len() < COUNTED_CALLERS {
            self.callers.push((self.name.clone(), 1));
        } else {
            self.callers.iter_mut().for_each(|(_, count)| *count -= 1);
            self.callers.retain(|(_, count)| *count > 0);
        }
    }

    fn take_busiest(&mut self) -> String {
        let mut callers = std::mem::take(&mut self.callers);
        callers.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        let named: Vec<_> =
            callers.iter().take(NAMED_CALLERS).map(|(name, count)| format!("{name} ({count})")).collect();
        named.join(", ")
    }

    fn rejected_work(&self) -> Option<String> {
        let second = self.started.elapsed().as_secs();
        let is_rejected =
            |work: &Work| self.by_work[*work as usize].seconds_before(second).count_ones() >= MIN_SECONDS;
        let names: Vec<_> = Work::ALL.into_iter().filter(is_rejected).map(Work::name).collect();
        (!names.is_empty()).then(|| names.join(", "))
    }
}

impl Collector for Overload {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let rejections = self.0.lock();
        let help = "1 while the process keeps rejecting requests for lack of capacity";
        let gauge = ConstGauge::new(i64::from(rejections.rejected_work().is_some()));
        gauge.encode(encoder.encode_descriptor("metastore_overloaded", help, None, MetricType::Gauge)?)?;
        let help = "Requests that were rejected for lack of capacity";
        let mut family =
            encoder.encode_descriptor("metastore_overload_rejections", help, None, MetricType::Counter)?;
        for work in Work::ALL {
            let total = rejections.by_work[work as usize].total;
            ConstCounter::new(total).encode(family.encode_family(&[("work", work.name())])?)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn a_burst_is_no_overload_and_an_overload_ends_by_itself() {
        let overload = Overload::new();
        (0..1000).for_each(|_| overload.rejected(Work::Write, "ada"));
        assert_eq!(overload.rejected_work(), None);
        for _ in 1..MIN_SECONDS {
            advance(2 * SECOND).await;
            overload.rejected(Work::Write, "ada");
        }
        overload.rejected(Work::Login, "ada");
        assert_eq!(overload.rejected_work().as_deref(), Some("writes"));
        advance(WINDOW_SECONDS * SECOND).await;
        assert_eq!(overload.rejected_work(), None);
        advance(Duration::from_secs(365 * 24 * 3600)).await;
        overload.rejected(Work::Write, "ada");
        assert_eq!(overload.rejected_work(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn the_log_names_the_busiest_of_many_callers_at_a_bounded_rate() {
        let overload = Overload::new();
        let mut summaries = Vec::new();
        for second in 0..20 {
            for other in 0..100 {
                let mut rejections = overload.0.lock();
                summaries.extend(rejections.record(Work::Submission, &format!("user-{second}-{other}")));
                summaries.extend(rejections.record(Work::Submission, &"lee"));
                assert!(rejections.callers.len() <= COUNTED_CALLERS);
            }
            advance(SECOND).await;
        }
        assert_eq!(summaries.len(), 2);
        assert_eq!((summaries[1].work.as_str(), summaries[1].rejected), ("submissions", 2000));
        assert!(summaries.iter().all(|summary| summary.callers.starts_with("lee (")), "{summaries:?}");
    }
}
