//! Keeps the metrics of each schedule.

use std::collections::BTreeMap;

use records::keys::ScheduleKey;
use records::ownership::Owned as _;
use records::record::{Schedule, ScheduleOutcome};
use records::{Changes, View};

use super::lines::{Exposition, Family, Lines, labels_of, seconds};

const FAMILIES: [Family; 7] = [
    ("metastore_schedule_state", "1 for the current state of a schedule"),
    ("metastore_schedule_failures", "Runs in a row that have failed or were rejected"),
    ("metastore_schedule_active_runs", "Runs that have not ended"),
    ("metastore_schedule_overlap_skips", "Latest due times in a row that were skipped for an active run"),
    ("metastore_schedule_last_success_timestamp_seconds", "When the last run that finished was admitted"),
    ("metastore_schedule_last_missed_timestamp_seconds", "When a due time was last skipped as missed"),
    (
        "metastore_schedule_failed_due_times",
        "Due times that have failed, and were neither repeated with success nor dismissed",
    ),
];
const STATE: usize = 0;
const RUN_AGE: Family =
    ("metastore_schedule_active_run_age_seconds", "Time since the oldest active run was admitted");

struct Entry {
    label: String,
    team: Option<String>,
    lines: Lines<7>,
    active_since_ms: Option<u64>,
}

/// The schedules by name.
#[derive(Default)]
pub(super) struct ScheduleSeries {
    changes: Changes<ScheduleKey>,
    entries: BTreeMap<String, Entry>,
}

impl ScheduleSeries {
    pub(crate) fn update(&mut self, view: &View) {
        for (ScheduleKey { name }, record) in self.changes.since(view) {
            let Some(record) = record.transpose() else {
                self.entries.remove(&name);
                continue;
            };
            let record = record.as_deref().ok();
            let team = record.and_then(Schedule::team).map(str::to_owned);
            let label = labels_of("schedule", &name, team.as_deref());
            let mut lines = Lines::of(&FAMILIES, &label, record.map(values).unwrap_or_default());
            let state = record.map_or("unreadable", |record| record.status().as_str());
            lines.add(&FAMILIES, STATE, format_args!("{label},state=\"{state}\""), 1.0);
            let active = record
                .into_iter()
                .flat_map(|record| &record.history)
                .find(|entry| entry.active_job().is_some());
            self.entries
                .insert(name, Entry { label, team, lines, active_since_ms: active.map(|entry| entry.at) });
        }
    }

    pub(crate) fn write(&self, out: &mut Exposition<'_>, now_ms: u64) {
        let shown = Vec::from_iter(
            self.entries.values().filter(|entry| !out.audience.hides_team(entry.team.as_deref())),
        );
        out.families(&FAMILIES, &Vec::from_iter(shown.iter().map(|entry| &entry.lines)));
        let active = shown.iter().filter_map(|entry| Some((entry.label.as_str(), entry.active_since_ms?)));
        out.ages(&RUN_AGE, active, now_ms);
    }
}

fn values(record: &Schedule) -> [Option<f64>; 7] {
    let active = record.active_jobs().count();
    let finished = record.history.iter().rfind(|entry| entry.outcome == ScheduleOutcome::Finished);
    [
        None,
        Some(record.failures.into()),
        Some(active as f64),
        Some(record.overlap_skips() as f64),
        finished.map(|entry| seconds(entry.at)),
        record.missed_at_ms.map(seconds),
        Some(record.failed_count() as f64),
    ]
}
