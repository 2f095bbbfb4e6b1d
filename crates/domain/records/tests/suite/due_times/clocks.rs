//! Tests schedules with one dispatcher on each of three hosts, whose wall clocks are skewed and jump. Due times
//! must follow the majority of the hosts.
//!
//! Only the campaigns vote on the time. The other tests set the dispatcher's clock directly, and check that a schedule
//! *rewinds*: it returns to the present if a clock that was ahead has advanced it.

use proptest::collection::vec;
use proptest::test_runner::{Config, RngSeed, TestRunner};
use records::keys::JobKey;
use records::record::{JobState, Overlap, ScheduleEntry};
use records::schedules::ScheduleChange;

use super::model::{MINUTE, Model, START};
use crate::hosts::{HOSTS, Hosts, skews};

/// Runs each host's dispatcher at the model's time, finishes the jobs, and returns the new history entries.
fn take_steps(model: &mut Model, hosts: &mut Hosts) -> Vec<ScheduleEntry> {
    let mut entries = Vec::new();
    for host in 0..HOSTS {
        for _ in 0..20 {
            let plan = model.plan(hosts.date_on(host, model.now_ms));
            if plan.is_empty() {
                break;
            }
            entries.extend(model.world.commit(plan).unwrap().entries);
        }
    }
    while !model.live().is_empty() {
        model.end(JobState::Finished);
    }
    entries
}

fn runner(cases: u32) -> TestRunner {
    TestRunner::new(Config {
        cases,
        rng_seed: RngSeed::Fixed(58),
        failure_persistence: None,
        ..Config::default()
    })
}

#[test]
fn campaign_one_skewed_host_changes_no_due_time_or_timestamp() {
    let outcome = runner(testkit::campaign_size(4, 20)).run(&vec((0..HOSTS, skews()), 12), |steps| {
        let (mut model, mut hosts) = (Model::new(Overlap::Allow), Hosts::default());
        for (skewed_host, offset_ms) in steps {
            hosts.offsets_ms = std::array::from_fn(|host| if host == skewed_host { offset_ms } else { 0 });
            model.now_ms += MINUTE;
            let entries = take_steps(&mut model, &mut hosts);
            let [entry] = &entries[..] else { panic!("expected one entry: {entries:?}") };
            assert_eq!(entry.due, model.now_ms);
            assert_eq!(entry.at, model.now_ms);
            assert!(entry.job.is_some());
        }
        Ok(())
    });
    outcome.unwrap();
}

#[test]
fn campaign_a_schedule_follows_the_correction_of_all_clocks_and_runs_nothing_twice() {
    let outcome = runner(testkit::campaign_size(4, 20)).run(&vec(skews(), 1..5), |steps| {
        let (mut model, mut hosts, mut started) = (Model::new(Overlap::Allow), Hosts::default(), Vec::new());
        // All clocks are wrong by the same offsets, and then right for three minutes.
        for offset_ms in steps.into_iter().chain([0; 3]) {
            hosts.offsets_ms = [offset_ms; HOSTS];
            model.now_ms += MINUTE;
            let entries = take_steps(&mut model, &mut hosts);
            started.extend(entries.iter().filter(|entry| entry.job.is_some()).map(|entry| entry.due));
        }
        assert_eq!(model.record().next_due(), Some(model.now_ms + MINUTE));
        assert_eq!(started.iter().filter(|due| **due == model.now_ms).count(), 1, "{}", model.history());
        started.sort_unstable();
        started.dedup();
        assert_eq!(model.world.view().keys::<JobKey>().unwrap().len(), started.len());
        Ok(())
    });
    outcome.unwrap();
}

#[test]
fn a_schedule_that_an_older_release_dated_in_the_future_runs_again() {
    for minutes_ahead in [50, 90 * 1440] {
        // A clock that is ahead has advanced the first schedule, and has dated a change of the second.
        let mut advanced = Model::new(Overlap::Allow);
        advanced.run_at_minute(minutes_ahead);
        let mut applied = Model::new(Overlap::Allow);
        applied.now_ms += minutes_ahead * MINUTE;
        // The same due times in another spelling, so that the apply counts as a change.
        applied.policy.cron = "*/1 * * * *".into();
        applied.apply().unwrap();
        for mut model in [advanced, applied] {
            // The clock is correct again.
            (1..=2).for_each(|minute| model.run_at_minute(minute));
            assert!(model.history().ends_with(", 2 active"), "{}", model.history());
            assert_eq!(model.record().problem("s", model.now_ms), None);
        }
    }
}

#[test]
fn correcting_slow_clocks_starts_no_catch_up_and_cancels_no_run() {
    for (overlap, minutes_behind) in [(Overlap::Allow, [50, 20]), (Overlap::Replace, [4320, 9000])] {
        let mut model = Model::new(overlap);
        // Start late enough that the clock can fall 9,000 minutes behind without passing `START`.
        model.now_ms += 10_000 * MINUTE;
        model.policy.cron = "0 * * * *".into();
        model.apply().unwrap();
        // Start a manual run, which `Overlap::Replace` would cancel if a due time wrongly came up.
        model.request(ScheduleChange::Trigger(Default::default())).unwrap();
        model.run_at_minute(10_000);
        let before = (model.live(), model.record().next_due());
        // The clocks fall behind twice, and are then corrected.
        minutes_behind.into_iter().for_each(|minutes| model.run_at_minute(10_000 - minutes));
        model.run_at_minute(10_000);
        assert_eq!((model.live(), model.record().next_due()), before, "{}", model.history());
        assert!(!model.history().contains("stopping") && model.record().problem("s", model.now_ms).is_none());
    }
}

#[test]
fn a_repeated_due_time_does_not_cancel_the_active_run() {
    let mut model = Model::new(Overlap::Replace);
    model.run_at_minute(1);
    model.end(JobState::Finished);
    // The clock jumps back, so minute 1 is due again while the run of minute 2 is active.
    for minute in [2, 0, 1] {
        model.run_at_minute(minute);
    }
    assert_eq!(model.history(), "1 finished, 2 active, 1 duplicate");
}

#[test]
fn a_paused_schedule_that_is_ahead_resumes_in_the_present() {
    let mut model = Model::new(Overlap::Allow);
    // A clock that is ahead advances the schedule to minute 50. The real time is minute 1.
    model.run_at_minute(50);
    model.request(ScheduleChange::Pause).unwrap();
    model.now_ms = START + MINUTE;
    assert_eq!(model.request(ScheduleChange::Resume).unwrap().next_due, Some(START + 2 * MINUTE));
}
