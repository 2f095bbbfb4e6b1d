//! Keeps the metrics of each deployment, its latest sample, and the totals of its last hour.

use std::collections::{BTreeMap, HashMap, VecDeque};

use records::deployments::Status;
use records::keys::DeploymentKey;
use records::ownership::Owned as _;
use records::progress::{Sample, Totals};
use records::record::Deployment;
use records::{Changes, JobId, View};

use super::lines::{Exposition, Family, Lines, labels_of, seconds};

/// An older sample says nothing about the present. Nodes sample at least every 30 seconds.
const STALE_AFTER_MS: u64 = 45_000;
const HISTORY_MS: u64 = 3_600_000;
/// The history has samples this far apart within `DETAILED_MS`, and `SPARSE_MS` apart before.
const DENSE_MS: u64 = 5_000;
const DETAILED_MS: u64 = 600_000;
const SPARSE_MS: u64 = 55_000;

const OF_RECORD: [Family; 6] = [
    ("metastore_deployment_state", "1 for the current state of a deployment"),
    ("metastore_deployment_problem_since_timestamp_seconds", "When a current problem began"),
    ("metastore_deployment_unhealthy", "1 while a deployment has a problem"),
    ("metastore_deployment_generation", "The generation that is to run"),
    ("metastore_deployment_rescales_total", "Rescales of single operators, by the autoscaler or on request"),
    ("metastore_deployment_autoscaler_limited", "1 while a job needs more parallelism than it can get"),
];
const STATE: usize = 0;
const PROBLEM: usize = 1;
const RESTARTS: [Family; 1] =
    [("metastore_deployment_restarts_total", "Restarts of the job, and of its tasks inside Flink")];
const CHECKPOINT_AGE: Family =
    ("metastore_deployment_checkpoint_age_seconds", "Time since the last completed checkpoint");
const OF_SAMPLE: [Family; 11] = [
    ("metastore_deployment_checkpoint_size_bytes", "Full size of the last completed checkpoint"),
    ("metastore_deployment_checkpoint_duration_seconds", "Duration of the last completed checkpoint"),
    ("metastore_deployment_checkpoint_failures_total", "Failed checkpoints and savepoints"),
    ("metastore_deployment_records_in_per_second", "Records that the sources read"),
    ("metastore_deployment_records_out_per_second", "Records that the sinks receive"),
    ("metastore_deployment_lag_records", "Records that the sources have yet to read"),
    ("metastore_deployment_watermark_delay_seconds", "How far the oldest watermark is behind the wall clock"),
    ("metastore_deployment_busy_ratio", "Share of its time for which the busiest operator works"),
    (
        "metastore_deployment_backpressured_ratio",
        "Highest share of its time for which an operator waits for the next",
    ),
    ("metastore_deployment_slots", "Slots that the job's tasks occupy"),
    ("metastore_deployment_needed_slots", "Slots that the load of the autoscaler's last window needs"),
];

/// One deployment.
struct Entry {
    label: String,
    team: Option<String>,
    /// `None` if its record is unreadable.
    status: Option<Status>,
    /// Tells it from an earlier deployment with its name.
    identity: Option<JobId>,
    job: Option<JobId>,
    lines: Lines<6>,
    restarts: Lines<1>,
    measured: Measured,
}

/// What samples have shown of a deployment.
#[derive(Default)]
struct Measured {
    /// The latest sample of its current job, with its lines and the line of its restarts.
    latest: Option<(Sample, Lines<11>, Lines<1>)>,
    /// It outlasts the samples, so that the age keeps growing while no job runs.
    checkpoint_at_ms: Option<u64>,
    history: VecDeque<Totals>,
}

/// The deployments by name.
#[derive(Default)]
pub(crate) struct DeploymentSeries {
    changes: Changes<DeploymentKey>,
    entries: BTreeMap<String, Entry>,
    /// The deployment of each job on Flink.
    names: HashMap<JobId, String>,
}

impl DeploymentSeries {
    pub(super) fn update(&mut self, view: &View) {
        for (DeploymentKey { name }, record) in self.changes.since(view) {
            let before = self.entries.remove(&name);
            if let Some(job) = before.as_ref().and_then(|before| before.job.as_ref()) {
                self.names.remove(job);
            }
            let Some(record) = record.transpose() else { continue };
            let mut entry = Entry::new(&name, record.as_deref().ok());
            if let Some(before) = before.filter(|before| before.identity == entry.identity) {
                entry.measured = before.measured;
                entry.measured.latest.take_if(|_| before.job != entry.job || before.team != entry.team);
                let is_inactive = matches!(entry.status, Some(Status::Suspended | Status::Finished));
                entry.measured.checkpoint_at_ms.take_if(|_| is_inactive);
            }
            self.names.extend(entry.job.clone().map(|job| (job, name.clone())));
            self.entries.insert(name, entry);
        }
    }

    /// True if any deployment has a job on Flink.
    pub(crate) fn expects_samples(&self) -> bool {
        !self.names.is_empty()
    }

    /// Adds a sample, unless its job is no deployment's. Its time must be that of this process's clock.
    pub(crate) fn add(&mut self, job: &JobId, sample: Sample) {
        let Some(Entry { label, measured, .. }) =
            self.names.get(job).and_then(|name| self.entries.get_mut(name))
        else {
            return;
        };
        let (totals, count) = (&sample.totals, |count: Option<u64>| count.map(|count| count as f64));
        measured.remember(totals);
        if let Some(age_ms) = totals.checkpoint_age_ms {
            measured.checkpoint_at_ms = Some(totals.at.saturating_sub(age_ms));
        }
        let values = [
            count(totals.checkpoint_size_bytes),
            totals.checkpoint_duration_ms.map(seconds),
            count(totals.failed_checkpoints),
            totals.records_in_per_second,
            totals.records_out_per_second,
            count(totals.lag_records),
            totals.watermark_delay_ms.map(seconds),
            totals.busy,
            totals.backpressured,
            totals.slots.map(f64::from),
            totals.needed_slots.map(f64::from),
        ];
        let restarts = Lines::of(&RESTARTS, &format!("{label},kind=\"tasks\""), [count(totals.restarts)]);
        measured.latest = Some((sample, Lines::of(&OF_SAMPLE, label, values), restarts));
    }

    /// Returns the recent sample of a deployment's current job.
    pub(crate) fn sample(&self, name: &str, now_ms: u64) -> Option<&Sample> {
        self.entries.get(name)?.measured.recent(now_ms).map(|(sample, ..)| sample)
    }

    /// Returns the totals of a deployment's last hour, oldest first.
    pub(crate) fn history(&self, name: &str, now_ms: u64) -> Vec<Totals> {
        let history = self.entries.get(name).into_iter().flat_map(|entry| &entry.measured.history);
        history.filter(|totals| totals.at + HISTORY_MS >= now_ms).cloned().collect()
    }

    /// Counts the deployments in a state.
    pub(crate) fn count(&self, status: Status) -> usize {
        self.entries.values().filter(|entry| entry.status == Some(status)).count()
    }

    pub(super) fn write(&self, out: &mut Exposition<'_>, now_ms: u64) {
        let shown = Vec::from_iter(
            self.entries.values().filter(|entry| !out.audience.hides_team(entry.team.as_deref())),
        );
        let entries = || shown.iter().copied();
        let recent = || entries().filter_map(|entry| entry.measured.recent(now_ms));
        out.families(&OF_RECORD, &Vec::from_iter(entries().map(|entry| &entry.lines)));
        let restarts = entries().map(|entry| &entry.restarts).chain(recent().map(|(.., restarts)| restarts));
        out.families(&RESTARTS, &Vec::from_iter(restarts));
        let checkpoints =
            entries().filter_map(|entry| Some((entry.label.as_str(), entry.measured.checkpoint_at_ms?)));
        out.ages(&CHECKPOINT_AGE, checkpoints, now_ms);
        out.families(&OF_SAMPLE, &Vec::from_iter(recent().map(|(_, lines, _)| lines)));
    }
}

impl Entry {
    fn new(name: &str, record: Option<&Deployment>) -> Self {
        let team = record.and_then(Deployment::team).map(str::to_owned);
        let (label, status) =
            (labels_of("deployment", name, team.as_deref()), record.map(Deployment::status));
        let problems = record.map(Deployment::problems).unwrap_or_default();
        let is_unhealthy = record.is_none() || !problems.is_empty();
        let scaled =
            record.filter(|record| record.policy.autoscale.is_some() || record.scaling().rescales > 0);
        let scaling = scaled.map(Deployment::scaling);
        let values = [
            None,
            None,
            Some(u8::from(is_unhealthy).into()),
            record.map(|record| record.desired.into()),
            scaling.map(|scaling| scaling.rescales.into()),
            scaling.map(|scaling| {
                u8::from(scaling.advice.as_ref().is_some_and(|advice| advice.is_limit)).into()
            }),
        ];
        let mut lines = Lines::of(&OF_RECORD, &label, values);
        let state = status.map_or("unreadable", Status::as_str);
        lines.add(&OF_RECORD, STATE, format_args!("{label},state=\"{state}\""), 1.0);
        for problem in problems {
            let labels = format!("{label},problem=\"{}\"", problem.kind.as_str());
            lines.add(&OF_RECORD, PROBLEM, labels, seconds(problem.since));
        }
        let restarts = [record.map(|record| record.restarts() as f64)];
        Self {
            restarts: Lines::of(&RESTARTS, &format!("{label},kind=\"job\""), restarts),
            label,
            team,
            status,
            identity: record.map(Deployment::pin_holder),
            job: record.filter(|record| record.is_on_flink()).and_then(Deployment::job).cloned(),
            lines,
            measured: Measured::default(),
        }
    }
}

impl Measured {
    fn recent(&self, now_ms: u64) -> Option<&(Sample, Lines<11>, Lines<1>)> {
        self.latest.as_ref().filter(|(sample, ..)| now_ms.abs_diff(sample.totals.at) <= STALE_AFTER_MS)
    }

    fn remember(&mut self, totals: &Totals) {
        if self.history.back().is_some_and(|last| last.at.abs_diff(totals.at) < DENSE_MS) {
            return;
        }
        let mut kept_ms = 0;
        self.history.retain(|earlier| {
            let is_kept = match totals.at.checked_sub(earlier.at) {
                // The clock was set back.
                None => false,
                Some(age_ms) => {
                    age_ms <= DETAILED_MS || (age_ms <= HISTORY_MS && earlier.at >= kept_ms + SPARSE_MS)
                }
            };
            kept_ms = if is_kept { earlier.at } else { kept_ms };
            is_kept
        });
        self.history.push_back(totals.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_history_covers_an_hour_in_a_bounded_number_of_points() {
        for step_ms in [1_100, 10_100, 30_100] {
            let (mut measured, mut totals) = (Measured::default(), Totals::default());
            for number in 0..3 * HISTORY_MS / step_ms {
                totals.at = (1 << 40) + number * step_ms;
                measured.remember(&totals);
            }
            let times = Vec::from_iter(measured.history.iter().map(|totals| totals.at));
            assert!(
                times.len() <= 170 && totals.at - times[0] > HISTORY_MS - 100_000,
                "{step_ms}: {}",
                times.len()
            );
            assert!(times.windows(2).all(|pair| pair[1] - pair[0] <= 100_000), "{step_ms}");
        }
    }
}
