//! Compares this process's clock with the store's leader, and keeps the calendar and steady time current.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::calendar::{self, PRECISION_MS, now_ms, offset_ms};
use crate::host::{host_ms, kernel_id, monotonic_ms};
use crate::message::{Ballot, Query, Role, Verdict, Voter, describe_offset};
use crate::now::Now;
use crate::tally::{TOLERANCE_MS, VOTE_EVERY_MS};

const VOTE_EVERY: Duration = Duration::from_millis(VOTE_EVERY_MS);
/// The interval at which a process checks whether its clock has stepped. A replica votes as often, so that a new leader
/// soon learns the calendar.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The interval between attempts while the store does not respond, or the calendar is not settled.
const RETRY_EVERY: Duration = Duration::from_millis(250);
/// How long a process keeps the cluster's time while the store responds without it.
const FORGET_AFTER: Duration = Duration::from_secs(60);
/// A slower exchange does not show precisely enough when the leader read its clock.
const MAX_ROUND_TRIP_MS: u64 = 2 * PRECISION_MS;

/// One process's view of the cluster's clocks.
#[derive(Debug)]
pub struct ClusterClock {
    /// The process and its host, unless it only reads the time.
    voter: Option<(Voter, u64)>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The id of the leader's tally, and the leader's monotonic clock minus ours.
    leader: Option<(u64, i64)>,
    /// Steady time, and when it was received.
    steady: Option<(u64, Instant)>,
    is_settled: bool,
    has_compared: bool,
    /// True if the log says that this host's clock is wrong.
    is_reported: bool,
}

impl ClusterClock {
    /// Creates the clock of a process whose own wall clock counts.
    pub fn voting(role: Role, name: &str) -> Self {
        let host = kernel_id().unwrap_or_else(rand::random);
        Self { voter: Some((Voter { role, name: name.to_owned() }, host)), state: Mutex::default() }
    }

    /// Creates a clock that only reads the cluster's time.
    pub fn reading() -> Self {
        Self { voter: None, state: Mutex::default() }
    }

    /// Returns the time for a planner.
    pub fn now(&self) -> Now {
        let steady = self.state.lock().steady;
        Now { date_ms: now_ms(), steady_ms: steady.map(|(ms, at)| ms + at.elapsed().as_millis() as u64) }
    }

    /// False until the store has responded once. Until then, [`Self::now`] is only this host's clock.
    pub fn has_compared(&self) -> bool {
        self.state.lock().has_compared
    }

    /// False while the calendar rests on the first few hosts of a cluster that is starting. It then dates records, but
    /// must not start a run.
    pub fn is_settled(&self) -> bool {
        let state = self.state.lock();
        state.is_settled || state.steady.is_none()
    }

    /// Votes, and adopts the leader's time. `ask` sends a query, and returns `None` if the store has no such call.
    pub async fn compare<E, F>(&self, ask: impl Fn(Query) -> F) -> Result<Option<Verdict>, E>
    where
        F: Future<Output = Result<Option<Verdict>, E>>,
    {
        let ballot = self.ballot();
        let tally = ballot.as_ref().map(|ballot| ballot.tally);
        match self.exchange(ballot, &ask).await? {
            // A ballot is relative to the leader's clock, which this exchange has just measured.
            Some(verdict) if self.voter.is_some() && tally != Some(verdict.tally) => {
                self.exchange(self.ballot(), &ask).await
            }
            verdict => Ok(verdict),
        }
    }

    /// Calls [`Self::compare`] whenever that is due.
    pub async fn follow<E: std::fmt::Display, F>(&self, ask: impl Fn(Query) -> F) -> !
    where
        F: Future<Output = Result<Option<Verdict>, E>>,
    {
        let is_replica = self.voter.as_ref().is_some_and(|(voter, _)| voter.role == Role::Replica);
        let is_off = || offset_ms().is_some_and(|offset_ms| offset_ms.unsigned_abs() > PRECISION_MS);
        loop {
            let compared = self.compare(&ask).await.map_err(|error| {
                tracing::debug!(%error, "failed to compare the clock with the store's leader; retrying");
            });
            match compared {
                Ok(Some(verdict)) if verdict.is_settled || is_replica => {
                    self.report();
                    let votes_often = is_replica || is_off();
                    let next = Instant::now() + VOTE_EVERY;
                    sleep(CHECK_EVERY).await;
                    while !votes_often && !is_off() && Instant::now() < next {
                        sleep(CHECK_EVERY).await;
                    }
                }
                Ok(None) => sleep(VOTE_EVERY).await,
                Ok(Some(_)) | Err(()) => sleep(RETRY_EVERY).await,
            }
        }
    }

    fn ballot(&self) -> Option<Ballot> {
        let (voter, host) = self.voter.clone()?;
        let state = self.state.lock();
        let (tally, leader_lead_ms) = state.leader?;
        let calendar_lead_ms = calendar::lead_ms().filter(|_| state.is_settled);
        Some(Ballot {
            voter,
            host,
            tally,
            wall_lead_ms: host_ms() as i64 - monotonic_ms() as i64 - leader_lead_ms,
            calendar_lead_ms: calendar_lead_ms.map(|lead_ms| lead_ms - leader_lead_ms),
        })
    }

    async fn exchange<E, F>(
        &self,
        ballot: Option<Ballot>,
        ask: impl Fn(Query) -> F,
    ) -> Result<Option<Verdict>, E>
    where
        F: Future<Output = Result<Option<Verdict>, E>>,
    {
        let sent_ms = monotonic_ms();
        let verdict = ask(Query { ballot, wants_agreement: self.voter.is_none() }).await?;
        match &verdict {
            Some(verdict) => self.adopt(verdict, sent_ms, monotonic_ms()),
            None => self.forget_if_outdated(),
        }
        self.state.lock().has_compared = true;
        Ok(verdict)
    }

    fn adopt(&self, verdict: &Verdict, sent_ms: u64, received_ms: u64) {
        let mut state = self.state.lock();
        state.steady = Some((verdict.steady_ms, Instant::now()));
        let earlier = state.leader.filter(|(tally, _)| *tally == verdict.tally).map(|(_, lead_ms)| lead_ms);
        let leader_lead_ms = match earlier {
            _ if received_ms - sent_ms <= MAX_ROUND_TRIP_MS => {
                verdict.leader_ms - sent_ms.midpoint(received_ms) as i64
            }
            Some(lead_ms) => lead_ms,
            // A slow call has mostly waited for a connection or a leader, so its response is recent.
            None => verdict.leader_ms - received_ms as i64,
        };
        state.leader = Some((verdict.tally, leader_lead_ms));
        let Some(lead_ms) = verdict.calendar_lead_ms.filter(|_| verdict.is_settled || !state.is_settled)
        else {
            return;
        };
        let lead_ms = lead_ms + leader_lead_ms;
        let step_ms = calendar::lead_ms().map_or(0, |before_ms| lead_ms - before_ms);
        if state.is_settled && step_ms.unsigned_abs() > TOLERANCE_MS {
            let step = describe_offset(step_ms);
            tracing::warn!(step, "the clocks of most hosts have stepped; following them");
        }
        calendar::set_lead_ms(Some(lead_ms));
        state.is_settled = verdict.is_settled;
    }

    /// Returns to this host's clock once the store has stopped reporting the time, as after a move back to etcd.
    fn forget_if_outdated(&self) {
        let mut state = self.state.lock();
        if state.steady.is_some_and(|(_, received)| received.elapsed() > FORGET_AFTER) {
            *state = State::default();
            calendar::set_lead_ms(None);
            tracing::warn!("the store no longer reports the cluster's time; using this host's clock");
        }
    }

    /// Logs when this host's clock begins or ceases to disagree.
    fn report(&self) {
        let wrong_ms = offset_ms().filter(|offset_ms| offset_ms.unsigned_abs() > TOLERANCE_MS);
        match (wrong_ms, std::mem::replace(&mut self.state.lock().is_reported, wrong_ms.is_some())) {
            (Some(offset_ms), false) => tracing::warn!(
                offset = describe_offset(offset_ms),
                "this host's clock differs from the cluster's time; using the cluster's time until the clock is corrected"
            ),
            (None, true) => tracing::info!("this host's clock agrees with the cluster's time again"),
            _ => {}
        }
    }
}
