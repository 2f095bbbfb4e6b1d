//! Compares what a nightly schedule says of each day with a naive ledger, which the test fills from the jobs that it ends.

use std::collections::{BTreeMap, BTreeSet};

use proptest::collection::vec;
use proptest::test_runner::{Config, RngSeed, TestRunner};
use records::JobId;
use records::record::{JobState, Overlap};
use records::schedules::{DueState, ScheduleChange, Selection};

use super::ledger::{backfill, nightly, trigger};
use super::model::{MINUTE, Model, START};

const DAY_MS: u64 = 24 * 60 * MINUTE;
/// The days before the schedule's creation that requests can name.
const DAYS_BEFORE: u64 = 4;

struct Campaign {
    model: Model,
    /// The last end of each date.
    ends: BTreeMap<String, DueState>,
    /// The dates of the requests that the schedule has accepted.
    acknowledged: BTreeSet<String>,
    /// The runs that each date may still get after a success.
    reruns: BTreeMap<String, u32>,
    seen: BTreeSet<JobId>,
}

fn date(day: u64) -> String {
    records::time::rfc3339(START - DAYS_BEFORE * DAY_MS + day * DAY_MS)[..10].to_owned()
}

impl Campaign {
    fn new(overlap: Overlap) -> Self {
        let mut model = nightly(overlap);
        model.run.spec.args = vec!["${date}".into()];
        model.apply().unwrap();
        Self {
            model,
            ends: BTreeMap::new(),
            acknowledged: BTreeSet::new(),
            reruns: BTreeMap::new(),
            seen: BTreeSet::new(),
        }
    }

    fn today(&self) -> u64 {
        (self.model.now_ms - START) / DAY_MS + DAYS_BEFORE
    }

    fn end(&mut self, state: JobState) {
        let Some((id, job)) = self.model.live().into_iter().next() else { return };
        if state == JobState::Canceled {
            self.model.cancel(&id);
        } else {
            self.model.end(state);
        }
        let day = job.spec.args[0].clone();
        match self.model.world.view().get(&records::keys::JobKey::new(&id)).unwrap().unwrap().state {
            JobState::Finished => drop(self.ends.insert(day, DueState::Finished)),
            JobState::Failed => drop(self.ends.insert(day, DueState::Failed)),
            _ => drop(self.ends.entry(day).or_insert(DueState::Canceled)),
        }
    }

    fn ask(&mut self, change: ScheduleChange, days: impl Iterator<Item = u64>, is_rerun: bool) {
        if self.model.request(change).is_ok() {
            for day in days.map(date) {
                *self.reruns.entry(day.clone()).or_default() += u32::from(is_rerun);
                self.acknowledged.insert(day);
            }
        }
    }

    fn act(&mut self, event: u8, number: u64) {
        let first = number % self.today();
        let last = (first + number / 7 % 5).min(self.today() - 1);
        let range = |selection| backfill(&date(first), &date(last), selection, Some(1 + (number % 3) as u32));
        match event {
            0..=2 => self.model.now_ms += number * 10 * MINUTE,
            3..=6 => self.end(JobState::Finished),
            7 | 8 => self.end(JobState::Failed),
            9 => self.end(JobState::Canceled),
            10 => drop(self.model.request(ScheduleChange::Pause).unwrap()),
            11 | 12 => drop(self.model.request(ScheduleChange::Resume).unwrap()),
            13 | 14 => self.ask(range(Selection::Gaps), first..=last, false),
            15 => self.ask(range(Selection::Failed), 0..0, false),
            16 => self.ask(range(Selection::All), first..=last, true),
            17 | 18 => self.ask(trigger(&date(first), event == 18), first..=first, event == 18),
            19 => {
                self.model.request(ScheduleChange::Dismiss(Some((date(first), date(last))))).unwrap();
                let failed = self
                    .ends
                    .range_mut(date(first)..=date(last))
                    .filter(|(_, end)| **end == DueState::Failed);
                failed.for_each(|(_, end)| *end = DueState::Dismissed);
            }
            20 | 21 => {
                if event == 21 {
                    self.model.request(ScheduleChange::Delete).unwrap();
                    self.model.now_ms += number * 10 * MINUTE;
                }
                let cron = ["30 2 * * *", "0 2 * * *", "0 22 * * *"][number as usize % 3];
                let before = std::mem::replace(&mut self.model.policy.cron, cron.into());
                if let Err(error) = self.model.apply() {
                    assert!(error.text.contains("has a backfill"), "{error}");
                    self.model.policy.cron = before;
                }
            }
            _ => self.model.expire_runs(),
        }
        self.model.settle();
    }

    fn check(&mut self) {
        let (record, live) = (self.model.record(), self.model.live());
        for (id, job) in &live {
            let day = &job.spec.args[0];
            if self.seen.insert(id.clone()) && self.ends.get(day) == Some(&DueState::Finished) {
                let granted = self.reruns.entry(day.clone()).or_default();
                *granted =
                    granted.checked_sub(1).unwrap_or_else(|| panic!("{day} runs again without the flag"));
            }
        }
        let active = BTreeSet::from_iter(live.iter().map(|(_, job)| job.spec.args[0].clone()));
        assert_eq!(active.len(), live.len(), "a day has two active runs");
        assert!(
            record.policy.overlap == Overlap::Allow
                || live.len() <= if record.is_backfilling() { 3 } else { 1 }
        );
        for day in 0..=self.today() + 1 {
            let name = date(day);
            let found = record.due_times(&name, &name, self.model.now_ms).unwrap().remove(0);
            let expected = match self.ends.get(&name) {
                _ if active.contains(&name) => DueState::Active,
                // A past day may wait only for a run that is active.
                _ if found.state == DueState::Pending && !live.is_empty() => continue,
                Some(end) => *end,
                None if found.first > self.model.now_ms
                    && found.state == DueState::Skipped
                    && day == self.today() =>
                {
                    continue;
                }
                None if found.first > self.model.now_ms => DueState::Pending,
                None if day >= DAYS_BEFORE || self.acknowledged.contains(&name) => DueState::Skipped,
                None => DueState::Unscheduled,
            };
            assert_eq!(found.state, expected, "{name} in {:#?}", record);
            assert_eq!(found.reason.is_some(), expected == DueState::Skipped);
        }
        assert_eq!(
            record.failed_count(),
            self.ends.values().filter(|end| **end == DueState::Failed).count() as u64
        );
    }
}

#[test]
fn campaign_a_schedule_knows_each_day_and_repeats_no_success_unasked() {
    let cases = testkit::campaign_size(12, 120);
    let config = Config {
        cases,
        rng_seed: RngSeed::Fixed(128),
        failure_persistence: None,
        max_shrink_iters: 200,
        ..Config::default()
    };
    let outcome =
        TestRunner::new(config).run(&(0..4_usize, vec((0..23_u8, 0..200_u64), 1..70)), |(rule, events)| {
            let mut campaign =
                Campaign::new([Overlap::Skip, Overlap::Allow, Overlap::Queue, Overlap::Replace][rule]);
            for (event, number) in events {
                campaign.act(event, number);
                campaign.check();
            }
            Ok(())
        });
    outcome.unwrap();
}
