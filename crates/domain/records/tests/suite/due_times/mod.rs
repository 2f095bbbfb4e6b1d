//! Tests cron schedules: overlap rules, catch-up limits, manual triggers and backfills, and that no due time runs
//! twice.
//!
//! In the expected histories, `1 active, 2-3 overlap` means that the run due at minute 1 is active, and that minutes 2
//! to 3 were skipped because of an overlap.

mod clocks;
mod ledger;
pub(crate) mod model;
mod naive;

use kv_client::TypedKey as _;
use kv_client::record::from_bytes;
use kv_types::{Op, Txn};
use proptest::collection::vec;
use proptest::test_runner::{Config, RngSeed, TestRunner};
use records::keys::{JobKey, PinKey};
use records::plan::unless_stale;
use records::record::{Capability, ENV_PREFIX, Engine, JobState, Overlap, RunOrigin, Schedule};
use records::schedules::{ScheduleChange, ScheduleStatus, mark_all_restored};
use records::{Class, Plan, Rejection};

use self::model::{MINUTE, Model, START, key};
use crate::world::{FullChecks, assert_encodes_to};

fn backfill(from: &str, to: &str) -> ScheduleChange {
    ledger::backfill(from, to, Default::default(), None)
}

#[test]
fn a_run_has_its_due_time_in_its_id_arguments_and_environment() {
    let mut model = Model::new(Overlap::Skip);
    // 20:00 in New York is 01:00 UTC, which is an hour after the start.
    model.policy.cron = "0 20 * * *".into();
    model.policy.time_zone = "America/New_York".into();
    model.run.spec.args = vec!["${date}".into(), "t=${time},${timestamp}".into()];
    assert_eq!(model.apply().unwrap().next_due, Some(START + 60 * MINUTE));
    // Applying the same schedule again writes nothing.
    let revision = model.world.view().revision();
    assert!(model.apply().unwrap().differences.is_empty() && model.world.view().revision() == revision);
    // The dispatcher's steps use the schedule's time zone too.
    model.run_at_minute(59);
    assert!(model.live().is_empty());
    model.run_at_minute(60);
    let (_, job) = model.live().remove(0);
    assert_eq!(job.trigger.as_str(), "s-20270101T010000Z");
    assert_eq!(job.options.labels["schedule"].as_str(), "s");
    assert_eq!(job.spec.args, ["2026-12-31", "t=2027-01-01T01:00:00Z,1798765200"]);
    assert_eq!(job.spec.configuration[&format!("{ENV_PREFIX}JOB_SCHEDULED_TIME")], "2027-01-01T01:00:00Z");
}

/// Environment variables normally restrict a Flink job to nodes that have Flink's command-line client. The variables that
/// a schedule sets, such as `JOB_SCHEDULED_TIME`, must not.
#[test]
fn a_run_on_flink_needs_no_client_for_its_variables() {
    let mut model = Model::new(Overlap::Skip);
    model.run.spec.engine = Engine::Flink;
    model.apply().unwrap();
    model.run_at_minute(1);
    assert!(!model.oldest_live_job().requirements().contains(Capability::FLINK_CLIENT));
}

#[test]
fn each_overlap_rule_holds() {
    for (overlap, while_active, after_its_end) in [
        (Overlap::Skip, "1 active, 2-3 overlap", "1 finished, 2-3 overlap"),
        (Overlap::Allow, "1 active, 2 active, 3 active", "1 finished, 2 active, 3 active"),
        (Overlap::Queue, "1 active", "1 finished, 2 active"),
        (Overlap::Replace, "1 stopping, 2 overlap", "1 canceled, 2 overlap, 3 active"),
    ] {
        let mut model = Model::new(overlap);
        (1..=3).for_each(|minute| model.run_at_minute(minute));
        assert_eq!(model.history(), while_active);
        model.end(JobState::Finished);
        model.run_at_minute(3);
        assert_eq!(model.history(), after_its_end);
    }
}

#[test]
fn a_run_still_counts_as_an_overlap_after_its_node_and_its_dispatcher_died() {
    let mut model = Model::new(Overlap::Skip);
    model.run_at_minute(1);
    let (id, _) = model.live().remove(0);
    model.launch(&id);
    model.world.kill(&model.node);
    model.world.kill(&model.dispatcher);
    model.dispatcher = model.world.dispatcher("other");
    model.run_at_minute(2);
    assert_eq!(model.history(), "1 active, 2 overlap");
}

#[test]
fn the_start_of_daylight_saving_time_still_gives_one_run_a_day() {
    for zone in ["America/New_York", "UTC"] {
        let mut model = Model::new(Overlap::Allow);
        // In minutes since January 1. New York skips 02:00 on March 14.
        let march_13 = 71 * 24 * 60;
        model.now_ms += march_13 * MINUTE;
        model.policy.cron = "0 2 * * *".into();
        model.policy.time_zone = zone.into();
        model.apply().unwrap();
        (0..3 * 48).for_each(|half_hour| model.run_at_minute(march_13 + half_hour * 30));
        assert_eq!(model.live().len(), 3, "{zone}: {}", model.history());
    }
}

#[test]
fn catch_up_is_bounded_by_its_runs_and_its_window() {
    // No dispatcher takes a step until minute 100. `Allow` and `Queue` then catch up on at most the last three due times,
    // and `Skip` on the last one.
    for (overlap, window, expected) in [
        (Overlap::Allow, "1h", "1-97 missed, 98 active, 99 active, 100 active"),
        (Overlap::Allow, "90s", "1-98 missed, 99 active, 100 active"),
        (Overlap::Queue, "1h", "1-97 missed, 98 active"),
        (Overlap::Skip, "1h", "1-99 missed, 100 active"),
    ] {
        let mut model = Model::new(overlap);
        model.policy.catch_up_runs = 3;
        model.policy.catch_up_window = window.parse().unwrap();
        model.apply().unwrap();
        model.run_at_minute(100);
        assert_eq!(model.history(), expected);
        assert!(model.record().problem("s", model.now_ms).unwrap().contains("missed"));
    }
    let mut model = Model::new(Overlap::Skip);
    model.policy.cron = "@hourly".into();
    model.policy.catch_up_window = "10m".parse().unwrap();
    model.apply().unwrap();
    // At most 1,000 skipped due times are counted. Here there are 2,000, and the last one is a minute outside the window.
    model.run_at_minute(2000 * 60 + 11);
    assert_eq!(model.history().as_str(), "60-120000 missed");
    assert_eq!(model.record().history[0].count, None);
}

#[test]
fn a_schedule_has_at_most_fifty_active_runs() {
    let mut model = Model::new(Overlap::Allow);
    // Only for speed: a full check of the invariants parses every job.
    model.world.full_checks = FullChecks::EveryNthRevision(51);
    (1..=52).for_each(|minute| model.run_at_minute(minute));
    assert_eq!(model.live().len(), 50);
    model.end(JobState::Finished);
    model.run_at_minute(52);
    assert!(model.history().ends_with("50 active, 51 active"));
}

#[test]
fn a_due_time_waits_while_the_cluster_admits_nothing() {
    let mut model = Model::new(Overlap::Skip);
    model.obstacle = Some("full".into());
    (1..=2).for_each(|minute| model.run_at_minute(minute));
    assert_eq!(model.record().status(), ScheduleStatus::Blocked);
    assert_eq!(model.record().history[0].note.as_deref(), Some("full"));
    model.obstacle = None;
    model.run_at_minute(2);
    assert_eq!(model.record().status(), ScheduleStatus::Scheduled);
    assert_eq!(model.history().as_str(), "1 missed, 2 active");
}

#[test]
fn a_trigger_obeys_the_overlap_rule_and_is_idempotent() {
    let mut model = Model::new(Overlap::Skip);
    model.run_at_minute(1);
    assert!(
        model
            .request(ScheduleChange::Trigger(Default::default()))
            .unwrap_err()
            .text
            .contains("s-20270101T000100Z is active")
    );
    model.end(JobState::Failed);
    // Send the same request id twice, as after a lost response. It reruns the due time that has just failed.
    for _ in 0..2 {
        let changed = model.request_with_id("again", ledger::trigger("2027-01-01T00:01:00Z", false)).unwrap();
        // The suffix `-m1` marks the first manual run.
        assert_eq!(changed.trigger_id.unwrap().as_str(), "s-20270101T000100Z-m1");
        model.run_at_minute(1);
    }
    assert_eq!(model.history().as_str(), "1 failed, 1 active");
    assert_eq!(model.record().status(), ScheduleStatus::Failing);
    for (overlap, expected) in [(Overlap::Queue, "1 active"), (Overlap::Replace, "1 stopping")] {
        let mut model = Model::new(overlap);
        model.run_at_minute(1);
        model.request(ScheduleChange::Trigger(Default::default())).unwrap();
        model.run_at_minute(1);
        assert_eq!(model.history(), expected);
        model.end(JobState::Finished);
        model.run_at_minute(1);
        assert!(model.oldest_live_job().trigger.as_str().ends_with("-m1"));
    }
}

#[test]
fn a_backfill_runs_only_the_gaps_and_skips_no_regular_due_time() {
    let mut model = Model::new(Overlap::Skip);
    model.run_at_minute(1);
    model.end(JobState::Finished);
    model.request(ScheduleChange::Pause).unwrap();
    model.run_at_minute(3);
    model.request(ScheduleChange::Resume).unwrap();
    assert!(model.request(backfill("2026-01-01", "2027-01-01")).unwrap_err().text.contains("more than 1000"));
    assert!(
        model.request(backfill("2027-02-01", "2027-02-02")).unwrap_err().text.contains("no past due time")
    );
    // The range covers minutes 1 to 3. Minute 1 has already run, and the pause has skipped the other two.
    assert_eq!(model.request(backfill("2027-01-01T00:01Z", "2027-01-01")).unwrap().due_times, Some(3));
    assert!(
        model.request(backfill("2027-01-01", "2027-01-01")).unwrap_err().text.contains("still backfilling")
    );
    // The backfill takes turns with the regular run of minute 4. Each round finishes one run.
    for minute in [3, 4, 4, 4] {
        model.run_at_minute(minute);
        model.run_at_minute(4);
        model.end(JobState::Finished);
    }
    assert_eq!(model.history(), "1 finished, 2-3 paused, 2 finished, 4 finished, 3 finished");
}

#[test]
fn a_schedule_holds_its_package_until_it_is_deleted_even_if_damaged() {
    for is_damaged in [false, true] {
        let mut model = Model::new(Overlap::Skip);
        // The schedule's pin lets its runs start although the package is being removed.
        model.world.remove_despite_holders(&model.program.id);
        model.run_at_minute(1);
        model.end(JobState::Finished);
        // Invalid JSON makes the schedule's record unreadable.
        if is_damaged {
            model
                .world
                .kv
                .apply_txn(&Txn { success: vec![Op::put(key().encode(), "{")], ..Txn::default() })
                .unwrap();
        }
        assert_eq!(model.world.view().keys::<PinKey>().unwrap().len(), 1);
        model.request(ScheduleChange::Delete).unwrap();
        assert!(model.world.view().keys::<PinKey>().unwrap().is_empty());
    }
}

/// The store is restored from a backup at minute 2. The backup does not show whether minutes 1 and 2 have run.
#[tokio::test]
async fn a_restore_skips_what_may_have_run_unless_the_schedule_catches_up() {
    for (catches_up, expected) in [(false, "1-2 restored"), (true, "1 active, 2 active")] {
        let mut model = Model::new(Overlap::Allow);
        model.policy.catch_up_after_restore = catches_up;
        model.apply().unwrap();
        mark_all_restored(&model.world.kv, START + 2 * MINUTE).await.unwrap();
        model.run_at_minute(2);
        assert_eq!(model.history(), expected);
    }
}

#[derive(Clone, Copy)]
enum Event {
    Step,
    /// Commits the plan that was held back, and holds back a new one.
    StaleStep,
    TimePasses,
    RunFinishes,
    Trigger,
    DispatcherRestarts,
    Nothing,
}

/// The events to draw from. The more often one is listed, the likelier it is.
const EVENTS: [Event; 12] = {
    use Event::*;
    [
        Step,
        Step,
        Step,
        StaleStep,
        StaleStep,
        TimePasses,
        TimePasses,
        RunFinishes,
        RunFinishes,
        Trigger,
        DispatcherRestarts,
        Nothing,
    ]
};

#[test]
fn campaign_each_due_time_is_run_or_skipped_exactly_once_despite_crashes() {
    let cases = testkit::campaign_size(12, 60);
    let config =
        Config { cases, rng_seed: RngSeed::Fixed(56), failure_persistence: None, ..Config::default() };
    let outcome = TestRunner::new(config).run(
        &(0..4_usize, vec((0..EVENTS.len() as u8, 0..200_u64), 50)),
        |(rule, events)| {
            let overlap = [Overlap::Skip, Overlap::Allow, Overlap::Queue, Overlap::Replace][rule];
            let (mut model, mut handled, mut runs) = (Model::new(overlap), Vec::new(), 0);
            let mut stale_plan = model.plan(START);
            for (event, seconds) in events {
                // Each step is taken by a dispatcher whose clock is off by up to 2 s. The random `seconds`, from 0 to 200,
                // also serves to choose that error.
                let clock_ms = model.now_ms + seconds * 20 - 2_000;
                let event = EVENTS[usize::from(event)];
                let plan = match event {
                    Event::Step => Some(model.plan(clock_ms)),
                    Event::StaleStep => Some(std::mem::replace(&mut stale_plan, model.plan(clock_ms))),
                    _ => None,
                };
                let entries = plan
                    .and_then(|plan| model.world.commit(plan))
                    .map(|done| done.entries)
                    .unwrap_or_default();
                runs += entries.iter().filter(|entry| entry.job.is_some()).count();
                for entry in entries.iter().filter(|entry| entry.origin == RunOrigin::Clock) {
                    assert_eq!(entry.count, Some((entry.last_due - entry.due) / MINUTE + 1));
                    handled.extend((entry.due..=entry.last_due).step_by(MINUTE as usize));
                }
                match event {
                    Event::TimePasses => model.now_ms += seconds * 1000,
                    Event::RunFinishes => model.end(JobState::Finished),
                    Event::Trigger => drop(model.request(ScheduleChange::Trigger(Default::default()))),
                    Event::DispatcherRestarts => {
                        model.world.kill(&model.dispatcher);
                        model.dispatcher = model.world.dispatcher("d");
                    }
                    Event::Step | Event::StaleStep | Event::Nothing => {}
                }
                assert!(overlap == Overlap::Allow || model.live().len() <= 1);
            }
            let expected = (START + MINUTE..model.record().next_due().unwrap()).step_by(MINUTE as usize);
            assert_eq!(handled, expected.collect::<Vec<_>>());
            assert_eq!(model.world.view().keys::<JobKey>().unwrap().len(), runs);
            Ok(())
        },
    );
    outcome.unwrap();
}

#[test]
fn the_stored_form_is_pinned() {
    let mut model = Model::new(Overlap::Queue);
    model.run_at_minute(12);
    model.request(ScheduleChange::Trigger(Default::default())).unwrap();
    model.request(backfill("2027-01-01", "2027-01-01")).unwrap();
    let stored = include_str!("../../../testdata/schedule-with-ledger.json").trim_end();
    let record: Schedule = from_bytes(stored.as_bytes()).unwrap();
    assert_eq!(&record, &model.record());
    assert_encodes_to(&record, stored);
}

/// A planner's *scope* is the set of records that are loaded for it, and is chosen from the schedule's record. If that
/// record has changed since, the planner may need a record outside the scope. Otherwise such a read is a bug.
#[test]
fn a_read_outside_the_scope_is_a_lost_race_only_if_the_record_has_changed() {
    let mut model = Model::new(Overlap::Skip);
    let known = model.record();
    // Runs a planner that fails with this class. `Internal` is the error of a read outside the scope, and `Ok(None)` a
    // lost race.
    let plan = |model: &Model, class| {
        let planner = || Err::<Plan<()>, _>(Rejection::new(class, "why"));
        unless_stale(&model.world.view(), (&key(), &known), planner)
            .map(|plan| plan.into_result(0))
            .map_err(|error| error.class)
    };
    assert_eq!(plan(&model, Class::Internal), Err(Class::Internal));
    // This changes the record, so `known` is stale.
    model.run_at_minute(1);
    assert_eq!(plan(&model, Class::Internal), Ok(None));
    assert_eq!(plan(&model, Class::Unreadable), Err(Class::Unreadable));
}
