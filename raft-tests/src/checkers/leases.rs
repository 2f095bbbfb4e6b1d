//! Checks that a lease never expires before its TTL, and does expire once it is no longer renewed.
//!
//! | finding | violation |
//! |---|---|
//! | lease-shortened | a lease expired, or reported less time left, before (call time of an acknowledged renewal) + TTL |
//! | lease-outage | a lease expired before the store had been available for a whole TTL since the last renewal |
//! | lease-lost | a response reports a lease as gone, but it is alive in the log |
//! | lease-ghost | a response reports a lease as alive that ended before the call, or with more time left than its TTL |
//! | lease-overdue | a lease outlived its last renewal by more than TTL + outage + 1 s (+ 1 s per leader change) |
//! | lease-deposed | a lease was expired by a deposed leader, or before its deadline |
//!
//! An outage is a gap between commits that is longer than the interval at which the leader commits lease time. The time
//! of a log entry is the time at which it was first observed as committed.

use std::collections::BTreeMap;
use std::time::Duration;

use meta_types::{Command, LeaseId, Response};

use super::replay::{Executed, LogEntry, Replay};
use super::{Finding, Findings};
use crate::history::{History, Input, Operation, Outcome, Reply};

/// The longest gap between commits while leases exist. A longer gap is an outage.
const MAX_COMMIT_GAP: Duration = Duration::from_millis(600);
/// How late a lease may expire, not counting outages. Each leader change adds the same again.
const EXPIRY_GRACE: Duration = Duration::from_secs(1);
/// The part of an outage that may count against a lease, because a leader cannot notice an outage at once.
const OUTAGE_DETECTION: Duration = Duration::from_secs(1);
/// Responses report TTLs in whole seconds.
const ROUNDING: Duration = Duration::from_secs(1);
/// Clocks drift by at most 1/N.
const DRIFT: u32 = 100;

/// The time bounds of the lease checker.
#[derive(Debug, Clone, Copy)]
pub struct LeaseRules {
    /// The longest delay between an entry's commit and its observation.
    pub slack: Duration,
    /// When the run ended. With `None`, leases that are still alive are not checked for being overdue.
    pub end: Option<Duration>,
}

impl Default for LeaseRules {
    fn default() -> Self {
        Self { slack: Duration::from_millis(50), end: None }
    }
}

/// A lease from its grant to its end.
#[derive(Debug, Clone)]
struct Lifetime {
    ttl: Duration,
    granted: Option<Duration>,
    renewed: Option<Duration>,
    ended: Option<End>,
}

#[derive(Debug, Clone, Copy)]
struct End {
    at: Option<Duration>,
    expired: bool,
}

/// Checks every lease operation in the history, and every lease in the log.
pub fn leases(replay: &Replay, log: &[LogEntry], history: &History, rules: &LeaseRules) -> Vec<Finding> {
    let mut findings = Findings::of("lease");
    let lives = lives(replay, &mut findings);
    let renewals = renewals(history);
    for operation in &history.operations {
        check_response(&lives, operation, rules, &mut findings);
        check_remaining_ttl(&renewals, operation, &mut findings);
    }
    let outages = Outages::of(log, rules.end);
    for (id, life) in lives.iter().flat_map(|(id, lives)| lives.iter().map(move |life| (id, life))) {
        check_late(*id, life, &outages, rules, &mut findings);
        check_outage(*id, life, &renewals, &outages, &mut findings);
    }
    findings.into_vec()
}

/// Derives the lifetimes of each lease id from the log. An id can be granted again after its lease has ended.
fn lives(replay: &Replay, findings: &mut Findings) -> BTreeMap<LeaseId, Vec<Lifetime>> {
    let mut lives: BTreeMap<LeaseId, Vec<Lifetime>> = BTreeMap::new();
    let mut due: BTreeMap<LeaseId, u64> = BTreeMap::new();
    for executed in &replay.executed {
        let Ok(response) = &executed.outcome.result else { continue };
        let Executed { at, lease_time_ms: now, .. } = *executed;
        match (&executed.command, response) {
            (Command::LeaseGrant { id, .. }, Response::LeaseGrant { ttl, .. }) => {
                let ttl = Duration::from_secs(ttl.unsigned_abs());
                due.insert(*id, now + ttl.as_millis() as u64);
                let life = Lifetime { ttl, granted: at, renewed: at, ended: None };
                lives.entry(*id).or_default().push(life);
            }
            (Command::LeaseKeepAlive { ids }, _) => {
                for id in ids {
                    let life = lives.get_mut(id).and_then(|lives| lives.last_mut());
                    if let (Some(due), Some(life)) = (due.get_mut(id), life) {
                        life.renewed = at;
                        *due = now + life.ttl.as_millis() as u64;
                    }
                }
            }
            (Command::LeaseRevoke { id }, _) => {
                due.remove(id);
                end(&mut lives, *id, End { at, expired: false });
            }
            (Command::LeaseExpire { term, ids }, _) => {
                let mut gone = Vec::new();
                for id in ids.iter().filter(|id| due.get(id).is_some_and(|due| *due <= now)) {
                    if *term == executed.term {
                        gone.push(*id);
                    }
                }
                check_expiry(executed, &gone, findings);
                for id in gone {
                    due.remove(&id);
                    end(&mut lives, id, End { at, expired: true });
                }
            }
            _ => {}
        }
    }
    lives
}

fn end(lives: &mut BTreeMap<LeaseId, Vec<Lifetime>>, id: LeaseId, end: End) {
    if let Some(life) = lives.get_mut(&id).and_then(|lives| lives.last_mut()) {
        life.ended.get_or_insert(end);
    }
}

/// An expiry deletes only the keys of leases in `gone`, which were due and were expired by the current leader.
fn check_expiry(executed: &Executed, gone: &[LeaseId], findings: &mut Findings) {
    for event in executed.events.iter().flat_map(|events| events.events.iter()) {
        let lease = event.prev.as_ref().map_or(0, |prev| prev.lease);
        if !gone.contains(&lease) {
            let text = format!("entry {} of term {} deleted {event:?}", executed.index, executed.term);
            findings.add_as("lease-deposed", executed.at, text);
        }
    }
}

fn check_response(
    lives: &BTreeMap<LeaseId, Vec<Lifetime>>,
    operation: &Operation,
    rules: &LeaseRules,
    findings: &mut Findings,
) {
    let (Outcome::Ok { reply, .. }, Some(ret)) = (&operation.outcome, operation.ret) else { return };
    let none = Vec::new();
    let lives_of = |id: &LeaseId| lives.get(id).unwrap_or(&none);
    let call = operation.call;
    match (&operation.input, reply) {
        (Input::LeaseGrant { .. }, Reply::LeaseGrant { id, ttl })
        | (Input::LeaseKeepAlive(id), Reply::LeaseKeepAlive(Some(ttl))) => {
            check_alive(*id, lives_of(id), call, ret, findings);
            check_ttl_honoured(*id, lives_of(id), call, ret, *ttl, rules, findings);
        }
        (Input::LeaseTimeToLive(id), Reply::LeaseTimeToLive(Some(left))) => {
            check_alive(*id, lives_of(id), call, ret, findings);
            if lives_of(id).iter().all(|life| *left > life.ttl) {
                let text = format!("lease {id} has {left:?} left, more than was granted");
                findings.add_as("lease-ghost", Some(ret), text);
            }
        }
        (Input::LeaseKeepAlive(id), Reply::LeaseKeepAlive(None))
        | (Input::LeaseTimeToLive(id), Reply::LeaseTimeToLive(None)) => {
            let alive = lives_of(id).iter().find(|life| life.was_alive_throughout(call, ret + rules.slack));
            if let Some(life) = alive {
                let text = format!("{} got \"not found\" for live lease {id}: {life:?}", operation.client);
                findings.add_as("lease-lost", Some(ret), text);
            }
        }
        _ => {}
    }
}

impl Lifetime {
    /// True if the lease was certainly alive for the whole interval.
    fn was_alive_throughout(&self, from: Duration, to: Duration) -> bool {
        let began = self.granted.is_some_and(|granted| granted < from);
        began && self.ended.is_none_or(|end| end.at.is_some_and(|at| at > to))
    }

    /// True if the lease may have been alive at or after `from`.
    fn may_be_alive_at(&self, from: Duration) -> bool {
        self.ended.is_none_or(|end| end.at.is_none_or(|at| at >= from))
    }
}

fn check_alive(id: LeaseId, lives: &[Lifetime], call: Duration, ret: Duration, findings: &mut Findings) {
    if !lives.iter().any(|life| life.may_be_alive_at(call)) {
        let text = format!("lease {id} was reported alive to a call at {call:?}; the log has {lives:?}");
        findings.add_as("lease-ghost", Some(ret), text);
    }
}

/// After an acknowledged renewal, the lease lives for its TTL, counted from the call.
fn check_ttl_honoured(
    id: LeaseId,
    lives: &[Lifetime],
    call: Duration,
    ret: Duration,
    ttl: Duration,
    rules: &LeaseRules,
    findings: &mut Findings,
) {
    // The renewal applies to the last lifetime that began before the response.
    let began = |life: &&Lifetime| life.granted.is_none_or(|granted| granted <= ret + rules.slack);
    let Some(life) = lives.iter().rfind(began) else { return };
    if life.ttl != ttl {
        let text = format!("lease {id} was granted {:?} but the response has TTL {ttl:?}", life.ttl);
        findings.add_as("lease-shortened", Some(ret), text);
    }
    let Some(End { at: Some(at), expired: true }) = life.ended else { return };
    // A fast clock shortens the lease by its drift.
    if at >= call && at < call + ttl - ttl / DRIFT {
        let text = format!("lease {id} was renewed at {call:?} for {ttl:?} and expired at {at:?}");
        findings.add_as("lease-shortened", Some(at), text);
    }
}

/// The acknowledged grants and renewals of each lease: call time, return time and TTL.
type Renewals = BTreeMap<LeaseId, Vec<(Duration, Duration, Duration)>>;

fn renewals(history: &History) -> Renewals {
    let mut renewals: Renewals = BTreeMap::new();
    for operation in &history.operations {
        let (Outcome::Ok { reply, .. }, Some(ret)) = (&operation.outcome, operation.ret) else { continue };
        let (id, ttl) = match (&operation.input, reply) {
            (Input::LeaseGrant { .. }, Reply::LeaseGrant { id, ttl }) => (*id, *ttl),
            (Input::LeaseKeepAlive(id), Reply::LeaseKeepAlive(Some(ttl))) => (*id, *ttl),
            _ => continue,
        };
        renewals.entry(id).or_default().push((operation.call, ret, ttl));
    }
    renewals
}

/// The reported remaining TTL is at least what the last acknowledged renewal guarantees.
fn check_remaining_ttl(renewals: &Renewals, operation: &Operation, findings: &mut Findings) {
    let Input::LeaseTimeToLive(id) = &operation.input else { return };
    let Outcome::Ok { reply: Reply::LeaseTimeToLive(Some(left)), .. } = &operation.outcome else { return };
    let (Some(renewals), Some(ret)) = (renewals.get(id), operation.ret) else { return };
    let before = renewals.iter().filter(|(_, returned, _)| *returned < operation.call);
    let Some((call, _, ttl)) = before.max() else { return };
    let min_left = ttl.saturating_sub(ret - *call + *ttl / DRIFT + ROUNDING);
    if *left < min_left {
        let text = format!("lease {id} was renewed at {call:?} for {ttl:?} and has {left:?} left");
        findings.add_as("lease-shortened", Some(ret), text);
    }
}

/// The time and term of every commit, which reveal outages and leader changes.
struct Outages {
    commits: Vec<(Duration, u64)>,
    end: Option<Duration>,
}

impl Outages {
    fn of(log: &[LogEntry], end: Option<Duration>) -> Self {
        Self { commits: log.iter().filter_map(|entry| Some((entry.at?, entry.term))).collect(), end }
    }

    /// Returns the time between `from` and `to` that may count against a lease.
    fn available(&self, from: Duration, to: Duration) -> Duration {
        let commits = self.commits.iter().map(|(at, _)| *at).filter(|at| (from..to).contains(at));
        let times: Vec<_> = [from].into_iter().chain(commits).chain([to]).collect();
        times.windows(2).map(|pair| pair[1].saturating_sub(pair[0]).min(OUTAGE_DETECTION)).sum()
    }

    /// Returns how late a lease may expire that was renewed at `from` and is alive until `to`.
    fn allowed_delay(&self, from: Duration, to: Duration) -> Duration {
        let mut last = (from, None);
        let mut delay = EXPIRY_GRACE;
        let within = self.commits.iter().filter(|(at, _)| (from..=to).contains(at));
        for (at, term) in within.map(|(at, term)| (*at, Some(*term))).chain([(to, None)]) {
            let gap = at.saturating_sub(last.0);
            if gap > MAX_COMMIT_GAP {
                delay += gap;
            }
            if last.1.is_some() && term.is_some() && term != last.1 {
                delay += EXPIRY_GRACE;
            }
            last = (at, term.or(last.1));
        }
        delay
    }
}

/// A holder cannot renew during an outage, so only the time in which the store was available counts against the TTL.
fn check_outage(
    id: LeaseId,
    life: &Lifetime,
    renewals: &Renewals,
    outages: &Outages,
    findings: &mut Findings,
) {
    let Some(End { at: Some(end), expired: true }) = life.ended else { return };
    let answered = renewals.get(&id).into_iter().flatten().filter(|(_, returned, _)| *returned < end);
    let Some((renewed, ..)) = answered.max() else { return };
    let available = outages.available(*renewed, end);
    let had_outage = available < end - *renewed;
    if had_outage && available < life.ttl - life.ttl / DRIFT {
        let text = format!(
            "lease {id} of {:?} was renewed at {renewed:?} and expired at {end:?}, but the store was available for only {available:?}",
            life.ttl
        );
        findings.add_as("lease-outage", Some(end), text);
    }
}

fn check_late(id: LeaseId, life: &Lifetime, outages: &Outages, rules: &LeaseRules, findings: &mut Findings) {
    let Some(renewed) = life.renewed else { return };
    let alive_until = match life.ended {
        Some(End { expired: false, .. }) => return,
        Some(End { at, .. }) => at,
        None => outages.end,
    };
    let Some(until) = alive_until else { return };
    let max_lifetime = life.ttl + life.ttl / DRIFT + outages.allowed_delay(renewed, until) + rules.slack;
    if until > renewed + max_lifetime {
        let text =
            format!("lease {id} of {:?} was last renewed at {renewed:?} and lived until {until:?}", life.ttl);
        findings.add_as("lease-overdue", Some(until), text);
    }
}
