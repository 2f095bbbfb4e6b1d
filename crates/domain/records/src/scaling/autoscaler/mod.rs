//! Turns the readings of a job into a parallelism for each vertex. The job grows at once, and shrinks slowly.

mod reasons;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::demand::{Demand, demands};
use super::graph::{Group, share, slots, widest};
use super::load::Load;
use super::proposal::{Proposal, short_name};
use super::suspects::mark_suspects;
use super::window::Window;
use crate::progress::{Reading, VertexReading};
use crate::record::{Autoscale, Baseline};

/// The part of the way from the target utilization to 1 at which a vertex grows.
const GROW_AT: f64 = 2.0 / 3.0;
/// A job shrinks only if that leaves at most this part of its slots. Less is not worth a restart.
const SHRINK_TO: f64 = 0.8;
/// From this share of the time in garbage collection, busy time shows a lack of memory.
const MAX_GARBAGE_COLLECTION: f64 = 0.3;
/// The growth of a source with slow fetches is undone below this speedup.
const LEAST_KEPT_SPEEDUP: f64 = 1.1;
/// The needs during `scale-down-after` are kept as this many maxima.
const PEAKS: u64 = 20;
/// After this many windows without a measurement, `scale-down-after` begins again.
const MAX_GAP_WINDOWS: u64 = 4;

/// What the autoscaler knows besides the readings.
#[derive(Debug, Clone, Copy)]
pub struct Conditions<'a> {
    /// The deployment's settings.
    pub policy: &'a Autoscale,
    /// The vertices that stay at 1.
    pub fixed: &'a BTreeSet<String>,
    /// The throughput of vertices before their last growth.
    pub baselines: &'a BTreeMap<String, Baseline>,
    /// The slots that are released together: those of a TaskManager, or 1 on a session cluster.
    pub slots_per_step: u32,
    /// The wall-clock time.
    pub now_ms: u64,
}

/// The result for one reading.
#[derive(Debug, Clone, PartialEq)]
pub struct Outcome {
    /// The parallelism that the load of the last window needs, within all limits.
    pub needed: Vec<u32>,
    /// The rescale that is due.
    pub proposal: Option<Proposal>,
    /// Why a vertex that is too slow does not grow.
    pub limit: Option<String>,
    /// The baselines that still count, with their verdicts.
    pub baselines: BTreeMap<String, Baseline>,
}

impl Outcome {
    /// While a vertex is blocked, the busy times say nothing about what the job needs.
    fn blocked(vertices: &[VertexReading], at: usize, conditions: Conditions<'_>) -> Self {
        let name = short_name(&vertices[at]);
        Self {
            needed: vertices.iter().map(|vertex| vertex.parallelism).collect(),
            proposal: None,
            limit: Some(format!("{name} is blocked: it is busy, but processes no records")),
            baselines: conditions.baselines.clone(),
        }
    }
}

/// The recent past of one job.
#[derive(Debug, Default)]
pub struct Autoscaler {
    window: Window,
    /// The highest needs of each period, with its start.
    peaks: VecDeque<(u64, Vec<u32>)>,
    measured_at_ms: u64,
    was_blocked: bool,
    shrink: Option<Shrink>,
}

/// The last shrink that was proposed, until the job has caught up after it.
#[derive(Debug)]
struct Shrink {
    before: Vec<u32>,
    after: Vec<u32>,
}

impl Autoscaler {
    /// Returns `None` until the job has run undisturbed, and with all its metrics, for a whole window.
    pub fn observe(&mut self, reading: &Reading, conditions: Conditions<'_>) -> Option<Outcome> {
        let window_ms = conditions.policy.window.millis();
        let mut loads = self.window.measure(reading, window_ms)?;
        if let Some(at) = loads.iter().rposition(|load| load.is_blocked) {
            self.was_blocked = true;
            return Some(Outcome::blocked(&reading.vertices, at, conditions));
        }
        // The wait would count as work, so the window begins again.
        if std::mem::take(&mut self.was_blocked) {
            self.window = Window::default();
            return None;
        }
        let current = reading.vertices.iter().map(|vertex| &vertex.parallelism);
        self.shrink.take_if(|shrink| !current.eq(&shrink.after));
        mark_suspects(&reading.vertices, &mut loads, conditions, self.shrink.is_some());
        let job = Measured::new(&reading.vertices, &loads, conditions, self.window.garbage_collection());
        let needed = job.needed();
        let peak = self.peak(&job.kept(&needed), reading.now_ms, conditions.policy);
        let before_shrink = self.shrink.as_ref().map(|shrink| &shrink.before[..]);
        let mut proposal = job.undo().or_else(|| job.growth(&needed, before_shrink));
        let has_lag = loads.iter().filter_map(|load| load.source).any(|source| source.has_lag());
        let is_on_probation = self.shrink.is_some() && has_lag;
        if proposal.is_none() && !is_on_probation {
            proposal = peak.and_then(|peak| job.shrinkage(&peak));
            self.shrink = proposal
                .as_ref()
                .map(|shrink| Shrink { before: shrink.before(), after: shrink.parallelism.clone() });
        }
        let proposal = proposal.filter(|_| !loads.iter().any(|load| load.is_stalled || load.has_slowed));
        Some(Outcome { needed, proposal, limit: job.limit(), baselines: job.baselines })
    }

    /// Returns the highest needs during `scale-down-after`, if the job has been measured for that long.
    fn peak(&mut self, needed: &[u32], now_ms: u64, policy: &Autoscale) -> Option<Vec<u32>> {
        let raise = |peak: &mut [u32], other: &[u32]| {
            peak.iter_mut().zip(other).for_each(|(peak, other)| *peak = (*other).max(*peak));
        };
        let gap_ms = now_ms.checked_sub(std::mem::replace(&mut self.measured_at_ms, now_ms));
        if gap_ms.is_none_or(|gap_ms| gap_ms > MAX_GAP_WINDOWS * policy.window.millis()) {
            self.peaks.clear();
        }
        let length_ms = policy.scale_down_after.millis();
        match self.peaks.back_mut().filter(|(start_ms, _)| now_ms - start_ms < length_ms / PEAKS) {
            Some((_, peak)) => raise(peak, needed),
            None => self.peaks.push_back((now_ms, needed.to_vec())),
        }
        let is_old = |(start_ms, _): &(u64, Vec<u32>)| now_ms - start_ms >= length_ms;
        while self.peaks.get(1).is_some_and(is_old) {
            self.peaks.pop_front();
        }
        let mut highest = needed.to_vec();
        self.peaks.iter().for_each(|(_, peak)| raise(&mut highest, peak));
        self.peaks.front().is_some_and(is_old).then_some(highest)
    }
}

/// A job during one window.
struct Measured<'a> {
    vertices: &'a [VertexReading],
    loads: &'a [Load],
    conditions: Conditions<'a>,
    garbage_collection: f64,
    groups: Vec<Group>,
    baselines: BTreeMap<String, Baseline>,
    /// What the input asks of each vertex.
    asked: Vec<Demand>,
    /// The part of that which the slowest vertex can let through, once it has grown as far as it may.
    feasible: Vec<Demand>,
}

impl<'a> Measured<'a> {
    fn new(
        vertices: &'a [VertexReading],
        loads: &'a [Load],
        conditions: Conditions<'a>,
        garbage_collection: f64,
    ) -> Self {
        let mut reachable = vec![f64::INFINITY; vertices.len()];
        let asked = demands(vertices, loads, &reachable, conditions.policy);
        let (groups, baselines, feasible) = (Group::all(vertices), BTreeMap::new(), Vec::new());
        let mut job =
            Self { vertices, loads, conditions, garbage_collection, groups, baselines, asked, feasible };
        for (at, vertex) in vertices.iter().enumerate() {
            let is_overloaded = job.is_overloaded(at, &job.asked);
            let baseline = conditions.baselines.get(&vertex.id);
            let judged = baseline
                .and_then(|it| it.clone().judged((vertex, &loads[at]), is_overloaded, conditions.now_ms));
            job.baselines.extend(judged.map(|judged| (vertex.id.clone(), judged)));
        }
        for group in &job.groups {
            let (_, most) = job.range(group);
            group.members.iter().for_each(|at| reachable[*at] = 1.0 / job.busy_with(*at, most));
        }
        job.feasible = demands(vertices, loads, &reachable, conditions.policy);
        job
    }

    /// Returns the busy time that the vertex's busiest subtask would have at the measured rate.
    fn busy_with(&self, at: usize, parallelism: u32) -> f64 {
        let (vertex, load) = (&self.vertices[at], &self.loads[at]);
        let busy =
            load.busiest.unwrap_or(0.0) * share(vertex, parallelism) / share(vertex, vertex.parallelism);
        // Subtasks that are mostly idle do not compete for CPUs, and so look faster than they are under load.
        let under_load = self
            .baselines
            .get(&vertex.id)
            .filter(|baseline| parallelism < vertex.parallelism && baseline.records_per_hour > 0);
        under_load.map_or(busy, |baseline| busy.max(load.rate / baseline.expected_rate(vertex, parallelism)))
    }

    /// Returns the busy time above which a vertex grows.
    fn busy_limit(&self) -> f64 {
        let target = self.conditions.policy.target_utilization.share();
        target + (1.0 - target) * GROW_AT
    }

    fn is_overloaded(&self, at: usize, demands: &[Demand]) -> bool {
        let busy = self.loads[at].busiest.unwrap_or(0.0);
        busy * demands[at].certain > self.busy_limit() || busy * demands[at].in_time > 1.0
    }

    /// Returns the member of a group whose last growth has not helped.
    fn stuck(&self, group: &Group) -> Option<(usize, &Baseline)> {
        let baseline = |at: &usize| Some((*at, self.baselines.get(&self.vertices[*at].id)?));
        group.members.iter().filter_map(baseline).find(|(_, baseline)| baseline.has_helped == Some(false))
    }

    /// True if a group has a suspect, and nothing says yet whether more subtasks make it faster.
    fn is_trial(&self, group: &Group) -> bool {
        let verdict = |at: usize| self.baselines.get(&self.vertices[at].id)?.has_helped;
        group.members.iter().any(|at| self.loads[*at].is_suspect() && verdict(*at).is_none())
    }

    fn current(&self) -> Vec<u32> {
        self.vertices.iter().map(|vertex| vertex.parallelism).collect()
    }

    /// Returns the lowest and the highest parallelism that a group may get.
    fn range(&self, group: &Group) -> (u32, u32) {
        let (Conditions { policy, fixed, .. }, current) = (self.conditions, group.parallelism(self.vertices));
        let allowed = group.most(self.vertices, fixed).min(policy.max_parallelism);
        if group.members.iter().any(|at| self.loads[*at].busiest.is_none()) {
            return (current.min(allowed), current.min(allowed));
        }
        let least = policy.min_parallelism.min(allowed);
        let may_grow = self.stuck(group).is_none() && self.garbage_collection < MAX_GARBAGE_COLLECTION;
        let most = match may_grow {
            true if self.is_trial(group) => (2 * current).clamp(least, allowed),
            true => allowed,
            false => current.clamp(least, allowed),
        };
        (least, group.aligned(self.vertices, most, least))
    }

    fn needed(&self) -> Vec<u32> {
        let (mut needed, target) =
            (vec![1; self.vertices.len()], self.conditions.policy.target_utilization.share());
        for group in &self.groups {
            let suffices = |parallelism: &u32| {
                group.members.iter().all(|at| {
                    let Demand { likely, with_margin, .. } = self.feasible[*at];
                    self.busy_with(*at, *parallelism) * (likely / target).max(with_margin) <= 1.0
                })
            };
            let (least, most) = self.range(group);
            group.set(&mut needed, (least..most).find(suffices).unwrap_or(most));
        }
        needed
    }

    /// Returns the parallelism below which no vertex may shrink. One that is working off a lag keeps what it has.
    fn kept(&self, needed: &[u32]) -> Vec<u32> {
        let mut kept = needed.to_vec();
        for group in &self.groups {
            if group.members.iter().any(|at| self.loads[*at].busiest >= Some(self.busy_limit())) {
                group.set(&mut kept, needed[group.members[0]].max(group.parallelism(self.vertices)));
            }
        }
        kept
    }

    /// Returns a rescale if a source fetches no more than before its growth.
    fn undo(&self) -> Option<Proposal> {
        let (mut parallelism, mut subject) = (self.current(), None);
        for group in &self.groups {
            let Some((at, baseline)) = self.stuck(group) else { continue };
            let (load, before) = (&self.loads[at], baseline.parallelism.max(self.range(group).0));
            if load.waits_for_fetches()
                && before < parallelism[at]
                && baseline.speedup(&self.vertices[at], load) < Some(LEAST_KEPT_SPEEDUP)
            {
                group.set(&mut parallelism, before);
                subject = Some(at);
            }
        }
        let cause =
            format!("{} fetches no more than before its growth", short_name(&self.vertices[subject?]));
        Some(Proposal { is_undo: true, ..self.proposal(parallelism, cause, subject) })
    }

    /// Returns a rescale if a vertex is overloaded, or outside the policy's limits. Other vertices grow with it.
    fn growth(&self, needed: &[u32], before_shrink: Option<&[u32]>) -> Option<Proposal> {
        let most = self.conditions.policy.max_parallelism;
        let wanted = |at: usize| self.vertices[at].parallelism.min(most).max(needed[at]);
        let mut parallelism: Vec<_> = (0..needed.len()).map(wanted).collect();
        let grows = |at: &usize| needed[*at] > self.vertices[*at].parallelism;
        let overloaded = (0..needed.len()).filter(grows).filter(|at| self.is_overloaded(*at, &self.feasible));
        if let Some(at) = self.busiest(overloaded) {
            // A trial changes nothing else, so that it can be undone.
            if self.groups.iter().any(|group| group.members.contains(&at) && self.is_trial(group)) {
                for group in self.groups.iter().filter(|group| !self.is_trial(group)) {
                    group.set(&mut parallelism, group.parallelism(self.vertices));
                }
            }
            // The first vertex that has become too small hides the others, so the whole shrink is undone.
            for (count, before) in parallelism.iter_mut().zip(before_shrink.unwrap_or_default()) {
                *count = (*count).max(most.min(*before));
            }
            let mut proposal = self.proposal(parallelism, self.symptoms(at), Some(at));
            for (id, measured) in &mut proposal.throughput {
                let was_hidden = self.baselines.get(id).is_some_and(|known| known.has_hidden_load);
                measured.has_hidden_load = was_hidden || before_shrink.is_some();
            }
            return Some(proposal);
        }
        let is_outside =
            |group: &Group| !(self.range(group).0..=most).contains(&group.parallelism(self.vertices));
        let cause = "the parallelism is outside min-parallelism and max-parallelism";
        self.groups.iter().any(is_outside).then(|| self.proposal(parallelism, cause.into(), None))
    }

    /// Returns a rescale if that frees enough slots. A vertex loses at most half of its subtasks in one step.
    fn shrinkage(&self, peak: &[u32]) -> Option<Proposal> {
        if self.loads.iter().filter_map(|load| load.source).any(|source| source.is_behind()) {
            return None;
        }
        let current = self.current();
        let mut lowest = current.clone();
        for group in &self.groups {
            let (before, needed) = (group.parallelism(self.vertices), peak[group.members[0]]);
            let lowered = group.aligned(self.vertices, needed.max(before.div_ceil(2)), needed);
            group.set(&mut lowest, lowered.min(before));
        }
        let (before, after) = (slots(self.vertices, &current), slots(self.vertices, &lowest));
        let step = self.conditions.slots_per_step.max(1);
        if after.div_ceil(step) >= before.div_ceil(step) || f64::from(after) > SHRINK_TO * f64::from(before) {
            return None;
        }
        // A vertex that fits into the remaining slots keeps its subtasks.
        let (remaining, mut parallelism) = (widest(self.vertices, &lowest), current.clone());
        let is_too_wide = |at: &usize| current[*at] > remaining[self.vertices[*at].sharing_group.as_str()];
        for group in self.groups.iter().filter(|group| group.members.iter().any(is_too_wide)) {
            group.set(&mut parallelism, lowest[group.members[0]]);
        }
        let at = self.busiest((0..current.len()).filter(is_too_wide))?;
        let after = self.conditions.policy.scale_down_after;
        let cause = format!("the job has needed fewer slots for {after}; {}", self.busy_text(at));
        Some(self.proposal(parallelism, cause, Some(at)))
    }

    fn busiest(&self, among: impl Iterator<Item = usize>) -> Option<usize> {
        let busy = |at: &usize| self.loads[*at].busiest.unwrap_or(0.0);
        among.max_by(|one, other| busy(one).total_cmp(&busy(other)))
    }

    fn proposal(&self, parallelism: Vec<u32>, cause: String, subject: Option<usize>) -> Proposal {
        let measured = self.vertices.iter().zip(self.loads);
        let throughput =
            measured.filter_map(|(vertex, load)| Some((vertex.id.clone(), Baseline::of(vertex, load)?)));
        let (vertices, throughput) = (self.vertices.to_vec(), throughput.collect());
        Proposal { vertices, parallelism, cause, limit: None, throughput, subject, is_undo: false }
    }
}
