//! Words why a vertex is rescaled, or cannot grow.

use std::time::Duration;

use super::{Conditions, MAX_GARBAGE_COLLECTION, Measured};
use crate::record::{Baseline, TimeLimit};
use crate::scaling::growth::is_skewed;
use crate::scaling::proposal::{program_limit, short_name};

fn percent(share: f64) -> String {
    format!("{:.0}%", share * 100.0)
}

impl Measured<'_> {
    /// Explains the busiest vertex that stays overloaded with the highest parallelism that it may get, and has that.
    pub(super) fn limit(&self) -> Option<String> {
        let at_limit =
            self.groups.iter().filter(|group| group.parallelism(self.vertices) >= self.range(group).1);
        let members = at_limit.flat_map(|group| group.members.iter().copied());
        // Part of the busy time, such as that of checkpoints, does not grow with the rate. So a forecast is not reported.
        let is_limiting = |at: &usize| {
            self.is_overloaded(*at, &self.asked)
                && self.loads[*at].busiest >= Some(self.conditions.policy.target_utilization.share())
        };
        let at = self.busiest(members.filter(is_limiting))?;
        let group = self.groups.iter().find(|group| group.members.contains(&at))?;
        let (Conditions { policy, fixed, .. }, vertex) = (self.conditions, &self.vertices[at]);
        let most = group.most(self.vertices, fixed);
        let why = if let Some((at, baseline)) = self.stuck(group) {
            self.useless_growth(at, baseline)
        } else if self.garbage_collection >= MAX_GARBAGE_COLLECTION {
            let share = percent(self.garbage_collection);
            format!("a TaskManager spends {share} of its time in garbage collection, and needs more memory")
        } else if let Some(count) = vertex.partitions.filter(|count| *count <= vertex.parallelism) {
            format!("its source has only {count} partitions")
        } else if group.members.iter().any(|at| self.loads[*at].busiest.is_none()) {
            "it is connected to a legacy source, whose load Flink does not report".to_owned()
        } else if most <= policy.max_parallelism {
            program_limit(group, self.vertices, fixed)
        } else if is_skewed(vertex, &self.loads[at]) {
            format!("max-parallelism is {}; {}", policy.max_parallelism, self.skew_text(at))
        } else {
            format!("max-parallelism is {}", policy.max_parallelism)
        };
        Some(format!("{}; it stays at {}, because {why}", self.symptoms(at), vertex.parallelism))
    }

    fn useless_growth(&self, at: usize, baseline: &Baseline) -> String {
        let (vertex, load) = (&self.vertices[at], &self.loads[at]);
        if load.waits_for_fetches() {
            return "more subtasks do not fetch more, as under a quota or a rate limit".into();
        }
        let speedup = baseline.speedup(vertex, load).unwrap_or(1.0);
        let cause = match is_skewed(vertex, load) {
            true => self.skew_text(at),
            false => {
                "its subtasks wait for something that they share, such as a slow sink or the CPUs".into()
            }
        };
        format!(
            "the growth from {} has made it only {speedup:.1} times as fast: {cause}",
            baseline.parallelism
        )
    }

    fn skew_text(&self, at: usize) -> String {
        let mean = percent(self.loads[at].mean_busy);
        format!("its load is skewed, as by a hot key, and the average subtask is {mean} busy")
    }

    pub(super) fn busy_text(&self, at: usize) -> String {
        if self.loads[at].is_suspect() {
            let symptom = if self.loads[at].waits_for_fetches() {
                "waits for its fetches"
            } else {
                "holds up the job at times"
            };
            return format!("{} {symptom}", short_name(&self.vertices[at]));
        }
        format!(
            "{} is {} busy",
            short_name(&self.vertices[at]),
            percent(self.loads[at].busiest.unwrap_or(0.0))
        )
    }

    /// Describes an overloaded vertex, and the longest lag as the time in which it has arrived.
    pub(super) fn symptoms(&self, at: usize) -> String {
        let lags = self.loads.iter().filter_map(|load| load.source).filter_map(|source| {
            let seconds = source.lag? / source.arrived[1].max(source.read[0]);
            (seconds.is_finite() && seconds >= 1.0)
                .then_some((seconds as u64, source.arrived[0] > source.read[0]))
        });
        let Some((seconds, is_growing)) = lags.max() else { return self.busy_text(at) };
        let lag =
            TimeLimit::from(Duration::from_secs(if seconds < 120 { seconds } else { seconds / 60 * 60 }));
        format!("lag is {lag}{}; {}", if is_growing { " and growing" } else { "" }, self.busy_text(at))
    }
}
