//! Finds stale responses in a history of status queries and writes.
//!
//! A trigger id goes through *incarnations*, one for each run that has used it. Within one, the run and its job only move
//! forward. So does the store's revision. Every acknowledged write and every response therefore sets a lower bound for the
//! queries that begin after it has ended, and a response below that bound is stale.
//!
//! A 404 does not name an incarnation. It counts as the earliest one that respects the bound, among those that can have
//! ended in that way before the response arrived.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::time::Duration;

/// The stages of a trigger id within one incarnation, in order. Any stage can be skipped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RunStage {
    InProgress,
    Completed,
    /// Only the result is left.
    Expired,
    Deleted,
    /// The trigger id has no record, and can be used again.
    Free,
}

/// The stages of a job, in order. A job can move back and forth between the states of `Live`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum JobStage {
    Live,
    Cancelling,
    Ended,
    Expired,
}

/// What a response shows, or what an acknowledged write guarantees.
#[derive(Debug, Clone, Default)]
pub(super) struct Facts {
    /// It counts from 1, and is `None` for a 404.
    pub incarnation: Option<u32>,
    pub run: Option<RunStage>,
    pub job: Option<JobStage>,
    pub attempts: Option<u32>,
    pub revision: Option<i64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Write,
    /// A query of the process with this index.
    Query(usize),
}

/// A request that got a definite response. Its times count from the start of the test.
#[derive(Debug, Clone)]
pub(super) struct Request {
    pub kind: Kind,
    pub trigger: u32,
    pub began: Duration,
    pub ended: Duration,
    pub facts: Facts,
}

/// The earliest time at which an incarnation can be `Deleted` or `Free`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Ending {
    pub trigger: u32,
    pub incarnation: u32,
    pub stage: RunStage,
    pub from: Duration,
}

#[derive(Debug, Default)]
pub(super) struct History {
    pub requests: Vec<Request>,
    pub endings: Vec<Ending>,
}

/// The highest value that requests have shown, over time. Each entry raises it, and they are in the order of their ends.
struct Bound<'a, T>(Vec<(&'a Request, T)>);

impl<T> Default for Bound<'_, T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<'a, T: Ord + Copy + Debug> Bound<'a, T> {
    /// Returns the highest value of the requests that ended before `request` began.
    fn before(&self, request: &Request) -> Option<(&'a Request, T)> {
        let count = self.0.partition_point(|(earlier, _)| earlier.ended < request.began);
        self.0[..count].last().copied()
    }

    /// Adds the request that ends next. Returns a finding if it is a query, and `value` is below the bound.
    fn add(&mut self, request: &'a Request, value: Option<T>) -> Option<String> {
        let value = value?;
        if self.0.last().is_none_or(|(_, highest)| *highest < value) {
            self.0.push((request, value));
        }
        let (earlier, bound) = self.before(request)?;
        (request.kind != Kind::Write && value < bound)
            .then(|| format!("{value:?} is older than {bound:?}:\n  {request:?}\n  follows {earlier:?}"))
    }
}

/// The bounds of one trigger id. Each value starts with the incarnation.
#[derive(Default)]
struct TriggerBounds<'a> {
    run: Bound<'a, (u32, RunStage)>,
    job: Bound<'a, (u32, JobStage)>,
    attempts: Bound<'a, (u32, u32)>,
}

impl History {
    /// Returns a description of each stale response.
    pub(super) fn stale_responses(&self) -> Vec<String> {
        let mut requests: Vec<_> = self.requests.iter().collect();
        requests.sort_by_key(|request| request.ended);
        let mut endings = BTreeMap::<u32, Vec<&Ending>>::new();
        for ending in &self.endings {
            endings.entry(ending.trigger).or_default().push(ending);
        }
        let (mut revision, mut triggers) = (Bound::default(), BTreeMap::<u32, TriggerBounds<'_>>::new());
        let mut findings = Vec::new();
        for request in requests {
            let (facts, bounds) = (&request.facts, triggers.entry(request.trigger).or_default());
            let incarnation = facts.incarnation.or_else(|| {
                let endings = endings.get(&request.trigger).map_or(&[][..], Vec::as_slice);
                incarnation_of_404(request, endings, bounds.run.before(request).map(|(_, bound)| bound))
            });
            if incarnation.is_none() && facts.run.is_some() {
                let earlier = bounds.run.before(request).map(|(earlier, _)| earlier);
                findings.push(format!(
                    "no run can have ended in this way:\n  {request:?}\n  follows {earlier:?}"
                ));
            }
            let of_each_bound = [
                bounds.run.add(request, incarnation.zip(facts.run)),
                bounds.job.add(request, incarnation.zip(facts.job)),
                bounds.attempts.add(request, incarnation.zip(facts.attempts)),
                revision.add(request, facts.revision),
            ];
            findings.extend(of_each_bound.into_iter().flatten().next());
        }
        findings
    }

    /// Returns the facts of the responses of one process.
    pub(super) fn responses_of(&self, process: usize) -> impl Iterator<Item = (u32, &Facts)> {
        let queries = self.requests.iter().filter(move |request| request.kind == Kind::Query(process));
        queries.map(|query| (query.trigger, &query.facts))
    }

    /// Counts the runs with a reused trigger id that a process has shown after an earlier run of that id.
    pub(super) fn reuses_seen_by(&self, process: usize) -> usize {
        let responses = self.responses_of(process);
        let runs: BTreeSet<_> =
            responses.filter_map(|(trigger, facts)| Some((trigger, facts.incarnation?))).collect();
        runs.iter().filter(|(trigger, incarnation)| runs.contains(&(*trigger, incarnation - 1))).count()
    }
}

fn incarnation_of_404(request: &Request, endings: &[&Ending], bound: Option<(u32, RunStage)>) -> Option<u32> {
    let stage = request.facts.run?;
    let possible = endings.iter().filter(|ending| ending.stage == stage && ending.from <= request.ended);
    // Incarnation 0 stands for the time before the first run.
    let unused = (stage == RunStage::Free).then_some(0);
    let incarnations = possible.map(|ending| ending.incarnation).chain(unused);
    incarnations.filter(|incarnation| Some((*incarnation, stage)) >= bound).min()
}

mod tests {
    use super::RunStage::{Completed, Deleted, Free, InProgress};
    use super::*;

    fn run(incarnation: u32, stage: RunStage) -> Facts {
        Facts { incarnation: Some(incarnation), run: Some(stage), ..Facts::default() }
    }

    fn job(stage: JobStage, attempts: u32) -> Facts {
        Facts { job: Some(stage), attempts: Some(attempts), ..run(1, Completed) }
    }

    fn not_found(stage: RunStage) -> Facts {
        Facts { run: Some(stage), ..Facts::default() }
    }

    fn at_revision(revision: i64) -> Facts {
        Facts { revision: Some(revision), ..Facts::default() }
    }

    /// Counts the findings about a request from second 10 to 12, and a query from `began` to 20. Incarnation 1 can be
    /// deleted from second 5, and free from second 6. Incarnation 2 cannot end before second 30.
    fn count_findings(kind: Kind, first: &Facts, began: u64, second: &Facts) -> usize {
        let request = |kind, began, ended, facts: &Facts| {
            let (began, ended) = (Duration::from_secs(began), Duration::from_secs(ended));
            Request { kind, trigger: 0, began, ended, facts: facts.clone() }
        };
        let endings = [(1, Deleted, 5), (1, Free, 6), (2, Deleted, 30), (2, Free, 30)].map(
            |(incarnation, stage, from)| Ending {
                trigger: 0,
                incarnation,
                stage,
                from: Duration::from_secs(from),
            },
        );
        let requests = vec![request(Kind::Query(1), began, 20, second), request(kind, 10, 12, first)];
        History { requests, endings: endings.into() }.stale_responses().len()
    }

    #[test]
    fn a_response_is_stale_only_if_a_newer_state_was_known_before_its_query_began() {
        for (older, newer) in [
            (run(1, InProgress), run(1, Completed)),
            (run(1, Completed), run(1, Deleted)),
            (run(1, Completed), not_found(Deleted)),
            (run(1, Completed), run(2, InProgress)),
            (not_found(Deleted), run(1, Free)),
            (not_found(Deleted), run(2, InProgress)),
            (not_found(Free), run(2, InProgress)),
            (job(JobStage::Live, 1), job(JobStage::Cancelling, 1)),
            (job(JobStage::Live, 1), job(JobStage::Live, 2)),
            (at_revision(7), at_revision(8)),
        ] {
            for kind in [Kind::Write, Kind::Query(0)] {
                let case = format!("{kind:?}, {older:?}, {newer:?}");
                assert_eq!(count_findings(kind, &newer, 13, &older), 1, "stale: {case}");
                assert_eq!(count_findings(kind, &newer, 11, &older), 0, "concurrent: {case}");
                assert_eq!(count_findings(kind, &older, 13, &newer), 0, "in order: {case}");
                assert_eq!(count_findings(kind, &newer, 13, &newer), 0, "repeated: {case}");
            }
        }
    }
}
