//! Checks that a lease never expires before its TTL, and does expire once it is no longer renewed. The checker compares
//! the lease responses that clients received with the grants, renewals and expiries in the committed log.
//!
//! An *outage* is a period in which the cluster commits nothing, for example because it has no quorum. Clients cannot
//! renew leases then. A leader commits regularly while leases exist, so an outage is a long gap between commits.
//!
//! | finding | violation |
//! |---|---|
//! | lease-shortened | a lease expired less than one TTL after a client sent a grant or renewal that succeeded |
//! | lease-shortened | a response reports a wrong TTL, or less time left than the last renewal guarantees |
//! | lease-outage | a lease expired only because the time of an outage was counted against its TTL |
//! | lease-lost | a response reports a lease as gone, but the lease is alive in the log |
//! | lease-ghost | a response reports an ended lease as alive, or reports more time left than the lease's TTL |
//! | lease-overdue | a lease outlived its last renewal by more than TTL + outages + 1 s (+ 1 s per leader change) |
//! | lease-deposed | an expiry deleted a lease's keys although a deposed leader proposed it, or the lease was not due |

use std::collections::BTreeMap;
use std::time::Duration;

use kv_types::{Command, LeaseId, Response};

use super::replay::{Committed, LogEntry, Replay};
use super::{Finding, Findings};
use crate::history::{History, Input, Operation, Outcome, Reply};

/// For `lease-overdue`, a gap between commits counts as an outage if it is longer than this.
const MAX_COMMIT_GAP: Duration = Duration::from_millis(600);
/// How late a lease may expire, not counting outages. Each leader change adds the same again.
const EXPIRY_GRACE: Duration = Duration::from_secs(1);
/// The first second of an outage may count against a TTL, because a leader cannot notice an outage at once.
const OUTAGE_DETECTION: Duration = Duration::from_secs(1);
/// Responses report TTLs in whole seconds.
const TTL_ROUNDING: Duration = Duration::from_secs(1);
/// Clocks drift by at most 1%, so a lease may be shorter or longer by its TTL divided by this number.
const DRIFT_DIVISOR: u32 = 100;

/// The time bounds of the lease checker.
#[derive(Debug, Clone, Copy)]
pub struct LeaseRules {
    /// The longest delay between an entry's commit and `committed_at`, the time at which the test observed the commit.
    pub slack: Duration,
    /// When the simulation ended. With `None`, leases that are still alive are not checked for being overdue.
    pub end: Option<Duration>,
}

impl Default for LeaseRules {
    fn default() -> Self {
        Self { slack: Duration::from_millis(50), end: None }
    }
}

/// A lease from its grant to its end. Each time is that of a commit, or `None` if the test did not observe the commit.
#[derive(Debug, Clone)]
struct Lifetime {
    ttl: Duration,
    granted_at: Option<Duration>,
    renewed_at: Option<Duration>,
    end: Option<LeaseEnd>,
}

#[derive(Debug, Clone, Copy)]
struct LeaseEnd {
    time: Option<Duration>,
    expired: bool, // False if a client revoked the lease.
}

/// Checks every lease operation in the history, and every lease in the log.
pub fn leases(replay: &Replay, log: &[LogEntry], history: &History, rules: &LeaseRules) -> Vec<Finding> {
    let mut findings = Findings::new("lease");
    let lifetimes = derive_lifetimes(replay, &mut findings);
    let renewals = renewals(history);
    for operation in &history.operations {
        check_response(&lifetimes, operation, rules, &mut findings);
        check_remaining_ttl(&renewals, operation, &mut findings);
    }
    let outages = Outages::from_log(log, rules.end);
    for (id, lease) in lifetimes.iter().flat_map(|(id, all)| all.iter().map(move |lease| (id, lease))) {
        check_overdue(*id, lease, &outages, rules.slack, &mut findings);
        check_outage(*id, lease, &renewals, &outages, &mut findings);
    }
    findings.into_vec()
}

/// Derives the lifetimes of each lease id from the log. An id can be granted again after its lease has ended.
fn derive_lifetimes(replay: &Replay, findings: &mut Findings) -> BTreeMap<LeaseId, Vec<Lifetime>> {
    let mut lifetimes: BTreeMap<LeaseId, Vec<Lifetime>> = BTreeMap::new();
    // Deadlines are in milliseconds of lease time, the replicated clock by which leases expire.
    let mut deadlines: BTreeMap<LeaseId, u64> = BTreeMap::new();
    for executed in &replay.executed {
        let Ok(response) = &executed.outcome.result else { continue };
        let Committed { committed_at, lease_time_ms, .. } = *executed;
        match (&executed.command, response) {
            (Command::LeaseGrant { id, .. }, Response::LeaseGrant { ttl, .. }) => {
                let ttl = Duration::from_secs(ttl.unsigned_abs());
                deadlines.insert(*id, lease_time_ms + ttl.as_millis() as u64);
                let lease = Lifetime { ttl, granted_at: committed_at, renewed_at: committed_at, end: None };
                lifetimes.entry(*id).or_default().push(lease);
            }
            (Command::LeaseKeepAlive { ids }, _) => {
                for id in ids {
                    let lease = lifetimes.get_mut(id).and_then(|lifetimes| lifetimes.last_mut());
                    if let (Some(deadline), Some(lease)) = (deadlines.get_mut(id), lease) {
                        lease.renewed_at = committed_at;
                        *deadline = lease_time_ms + lease.ttl.as_millis() as u64;
                    }
                }
            }
            (Command::LeaseRevoke { id }, _) => {
                deadlines.remove(id);
                record_end(&mut lifetimes, *id, LeaseEnd { time: committed_at, expired: false });
            }
            (Command::LeaseExpire { term, ids }, _) => {
                // `term` is that of the proposing leader. If the entry has another term, that leader was deposed.
                let is_due = |id: &LeaseId| deadlines.get(id).is_some_and(|time| *time <= lease_time_ms);
                let expired_ids: Vec<LeaseId> =
                    ids.iter().copied().filter(|id| *term == executed.term && is_due(id)).collect();
                check_expiry(executed, &expired_ids, findings);
                for id in expired_ids {
                    deadlines.remove(&id);
                    record_end(&mut lifetimes, id, LeaseEnd { time: committed_at, expired: true });
                }
            }
            _ => {}
        }
    }
    lifetimes
}

fn record_end(lifetimes: &mut BTreeMap<LeaseId, Vec<Lifetime>>, id: LeaseId, end: LeaseEnd) {
    if let Some(lease) = lifetimes.get_mut(&id).and_then(|lifetimes| lifetimes.last_mut()) {
        lease.end.get_or_insert(end);
    }
}

/// Checks that an expiry deleted only keys of `expired_ids`: leases that were due, and named by the current leader.
fn check_expiry(executed: &Committed, expired_ids: &[LeaseId], findings: &mut Findings) {
    for event in executed.events.iter().flat_map(|events| events.events.iter()) {
        let lease_id = event.prev.as_ref().map_or(0, |prev| prev.lease);
        if !expired_ids.contains(&lease_id) {
            let text = format!("entry {} of term {} deleted {event:?}", executed.index, executed.term);
            findings.add_as("lease-deposed", executed.committed_at, text);
        }
    }
}

fn check_response(
    lifetimes: &BTreeMap<LeaseId, Vec<Lifetime>>,
    operation: &Operation,
    rules: &LeaseRules,
    findings: &mut Findings,
) {
    let Outcome::Ok { reply, .. } = &operation.outcome else { return };
    let Some(returned_at) = operation.returned_at else { return };
    let lifetimes_of = |id: &LeaseId| lifetimes.get(id).map(Vec::as_slice).unwrap_or_default();
    let invoked_at = operation.invoked_at;
    match (&operation.input, reply) {
        (Input::LeaseGrant { .. }, Reply::LeaseGrant { id, ttl })
        | (Input::LeaseKeepAlive(id), Reply::LeaseKeepAlive(Some(ttl))) => {
            check_alive(*id, lifetimes_of(id), invoked_at, returned_at, findings);
            check_ttl_honoured(*id, lifetimes_of(id), invoked_at, returned_at, *ttl, rules, findings);
        }
        (Input::LeaseTimeToLive(id), Reply::LeaseTimeToLive(Some(remaining))) => {
            check_alive(*id, lifetimes_of(id), invoked_at, returned_at, findings);
            if lifetimes_of(id).iter().all(|lease| *remaining > lease.ttl) {
                let text = format!("lease {id} has {remaining:?} left, more than was granted");
                findings.add_as("lease-ghost", Some(returned_at), text);
            }
        }
        (Input::LeaseKeepAlive(id), Reply::LeaseKeepAlive(None))
        | (Input::LeaseTimeToLive(id), Reply::LeaseTimeToLive(None)) => {
            let alive = lifetimes_of(id)
                .iter()
                .find(|lease| lease.was_alive_throughout(invoked_at, returned_at + rules.slack));
            if let Some(lease) = alive {
                let text = format!("{} got \"not found\" for live lease {id}: {lease:?}", operation.client);
                findings.add_as("lease-lost", Some(returned_at), text);
            }
        }
        _ => {}
    }
}

impl Lifetime {
    /// True if the lease was certainly alive for the whole interval.
    fn was_alive_throughout(&self, from: Duration, to: Duration) -> bool {
        let began = self.granted_at.is_some_and(|granted_at| granted_at < from);
        began && self.end.is_none_or(|end| end.time.is_some_and(|time| time > to))
    }

    /// True if the lease may have been alive at or after `from`.
    fn may_be_alive_at(&self, from: Duration) -> bool {
        self.end.is_none_or(|end| end.time.is_none_or(|time| time >= from))
    }
}

/// Checks a response that reported a lease as alive: the lease must not have ended before the call at `from`.
fn check_alive(id: LeaseId, lifetimes: &[Lifetime], from: Duration, to: Duration, findings: &mut Findings) {
    if !lifetimes.iter().any(|lease| lease.may_be_alive_at(from)) {
        let text = format!("lease {id} was reported alive to a call at {from:?}; the log has {lifetimes:?}");
        findings.add_as("lease-ghost", Some(to), text);
    }
}

/// Checks that after a successful grant or renewal, the lease lived for its TTL, counted from the call.
fn check_ttl_honoured(
    id: LeaseId,
    lifetimes: &[Lifetime],
    invoked_at: Duration,
    returned_at: Duration,
    ttl: Duration,
    rules: &LeaseRules,
    findings: &mut Findings,
) {
    // The renewal applies to the last lifetime that began before the response.
    let began = |lease: &&Lifetime| lease.granted_at.is_none_or(|time| time <= returned_at + rules.slack);
    let Some(lease) = lifetimes.iter().rfind(began) else { return };
    if lease.ttl != ttl {
        let text = format!("lease {id} was granted {:?} but the response has TTL {ttl:?}", lease.ttl);
        findings.add_as("lease-shortened", Some(returned_at), text);
    }
    let Some(LeaseEnd { time: Some(time), expired: true }) = lease.end else { return };
    // A fast clock shortens the lease by its drift.
    if time >= invoked_at && time < invoked_at + ttl - ttl / DRIFT_DIVISOR {
        let text = format!("lease {id} was renewed at {invoked_at:?} for {ttl:?} and expired at {time:?}");
        findings.add_as("lease-shortened", Some(time), text);
    }
}

/// The acknowledged grants and renewals of each lease: call time, return time and TTL.
type Renewals = BTreeMap<LeaseId, Vec<(Duration, Duration, Duration)>>;

fn renewals(history: &History) -> Renewals {
    let mut renewals: Renewals = BTreeMap::new();
    for operation in &history.operations {
        let Outcome::Ok { reply, .. } = &operation.outcome else { continue };
        let Some(returned_at) = operation.returned_at else { continue };
        let (id, ttl) = match (&operation.input, reply) {
            (Input::LeaseGrant { .. }, Reply::LeaseGrant { id, ttl }) => (*id, *ttl),
            (Input::LeaseKeepAlive(id), Reply::LeaseKeepAlive(Some(ttl))) => (*id, *ttl),
            _ => continue,
        };
        renewals.entry(id).or_default().push((operation.invoked_at, returned_at, ttl));
    }
    renewals
}

/// Checks that a reported remaining TTL is at least what the last acknowledged renewal guarantees.
fn check_remaining_ttl(renewals: &Renewals, operation: &Operation, findings: &mut Findings) {
    let Input::LeaseTimeToLive(id) = &operation.input else { return };
    let Outcome::Ok { reply: Reply::LeaseTimeToLive(Some(remaining)), .. } = &operation.outcome else {
        return;
    };
    let (Some(renewals), Some(returned_at)) = (renewals.get(id), operation.returned_at) else { return };
    let earlier = renewals.iter().filter(|(_, returned_at, _)| *returned_at < operation.invoked_at);
    let Some((invoked_at, _, ttl)) = earlier.max() else { return };
    let min_remaining = ttl.saturating_sub(returned_at - *invoked_at + *ttl / DRIFT_DIVISOR + TTL_ROUNDING);
    if *remaining < min_remaining {
        let text = format!("lease {id} was renewed at {invoked_at:?} for {ttl:?} and has {remaining:?} left");
        findings.add_as("lease-shortened", Some(returned_at), text);
    }
}

/// The time and term of every commit, which reveal outages and leader changes.
struct Outages {
    commits: Vec<(Duration, u64)>,
    end: Option<Duration>, // When the simulation ended.
}

impl Outages {
    fn from_log(log: &[LogEntry], end: Option<Duration>) -> Self {
        let commits = log.iter().filter_map(|entry| Some((entry.committed_at?, entry.term))).collect();
        Self { commits, end }
    }

    /// Returns for how long the store was available. Each gap between commits counts for at most `OUTAGE_DETECTION`.
    fn available(&self, from: Duration, to: Duration) -> Duration {
        let commits = self.commits.iter().map(|(time, _)| *time).filter(|time| (from..to).contains(time));
        let times: Vec<_> = [from].into_iter().chain(commits).chain([to]).collect();
        times.windows(2).map(|pair| pair[1].saturating_sub(pair[0]).min(OUTAGE_DETECTION)).sum()
    }

    /// Returns how late a lease may expire, given the outages and leader changes between `from` and `to`.
    fn allowed_delay(&self, from: Duration, to: Duration) -> Duration {
        let (mut last_time, mut last_term) = (from, None);
        let mut delay = EXPIRY_GRACE;
        let within = self.commits.iter().filter(|(time, _)| (from..=to).contains(time));
        for (time, term) in within.map(|(time, term)| (*time, Some(*term))).chain([(to, None)]) {
            let gap = time.saturating_sub(last_time);
            if gap > MAX_COMMIT_GAP {
                delay += gap;
            }
            if last_term.is_some() && term.is_some() && term != last_term {
                delay += EXPIRY_GRACE;
            }
            (last_time, last_term) = (time, term.or(last_term));
        }
        delay
    }
}

/// Checks that the store was available for a whole TTL between the last renewal of a lease and its expiry.
fn check_outage(
    id: LeaseId,
    lease: &Lifetime,
    renewals: &Renewals,
    outages: &Outages,
    findings: &mut Findings,
) {
    let Some(LeaseEnd { time: Some(end), expired: true }) = lease.end else { return };
    let acknowledged = renewals.get(&id).into_iter().flatten().filter(|(_, returned, _)| *returned < end);
    let Some((renewed_at, ..)) = acknowledged.max() else { return };
    let available = outages.available(*renewed_at, end);
    let had_outage = available < end - *renewed_at;
    if had_outage && available < lease.ttl - lease.ttl / DRIFT_DIVISOR {
        let text = format!(
            "lease {id} of {:?} was renewed at {renewed_at:?} and expired at {end:?}, but the store was available for only {available:?}",
            lease.ttl
        );
        findings.add_as("lease-outage", Some(end), text);
    }
}

fn check_overdue(id: LeaseId, lease: &Lifetime, outages: &Outages, slack: Duration, findings: &mut Findings) {
    let Some(renewed_at) = lease.renewed_at else { return };
    let was_revoked = lease.end.is_some_and(|end| !end.expired);
    let alive_until = lease.end.map_or(outages.end, |end| end.time);
    let (Some(until), false) = (alive_until, was_revoked) else { return };
    let ttl = lease.ttl;
    let max_lifetime = ttl + ttl / DRIFT_DIVISOR + outages.allowed_delay(renewed_at, until) + slack;
    if until > renewed_at + max_lifetime {
        let text =
            format!("lease {id} of {ttl:?} was last renewed at {renewed_at:?} and lived until {until:?}");
        findings.add_as("lease-overdue", Some(until), text);
    }
}
