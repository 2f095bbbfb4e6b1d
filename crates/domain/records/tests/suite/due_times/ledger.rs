//! Tests what a schedule says of its due times: after failures, backfills, pauses, edits, a deletion and an upgrade.

use std::time::{Duration, Instant};

use kv_client::record::from_bytes;
use records::jobs;
use records::keys::DeletedScheduleKey;
use records::ownership::Transferable as _;
use records::plan::TxnBuilder;
use records::record::{JobState, Overlap, Schedule};
use records::schedules::{
    BackfillRequest, ScheduleChange, ScheduleStatus, Selection, TriggerRequest, mark_all_restored,
};

use super::model::{MINUTE, Model, START, key};
use crate::world::{FullChecks, drive_request};

const DAY: u64 = 24 * 60;

/// Returns a schedule that is due at 02:30, from 2027-01-01 on.
pub(crate) fn nightly(overlap: Overlap) -> Model {
    Model::with_cron(overlap, "30 2 * * *")
}

pub(crate) fn backfill(
    from: &str,
    to: &str,
    selection: Selection,
    max_active: Option<u32>,
) -> ScheduleChange {
    ScheduleChange::Backfill(BackfillRequest { range: Some((from.into(), to.into())), selection, max_active })
}

pub(crate) fn trigger(at: &str, rerun: bool) -> ScheduleChange {
    ScheduleChange::Trigger(TriggerRequest { at: Some(at.into()), rerun })
}

/// Summarizes the due times of a range, such as `2 finished, 1 skipped paused`.
fn states(model: &Model, from: &str, to: &str) -> String {
    let found = model.record().due_times(from, to, model.now_ms).unwrap().into_iter().map(|it| {
        let reason = it.reason.map(|reason| format!(" {}", reason.as_str())).unwrap_or_default();
        format!("{} {}{reason}", it.count, it.state.as_str())
    });
    found.collect::<Vec<_>>().join(", ")
}

/// Admits and ends one run for each state.
fn end_runs(model: &mut Model, ends: &[JobState]) {
    for end in ends {
        model.settle();
        assert!(!model.live().is_empty(), "{}", model.history());
        model.end(*end);
    }
    model.settle();
}

#[test]
fn a_failed_due_time_stays_visible_until_it_is_repeated_or_dismissed() {
    use JobState::{Failed, Finished};
    let (mut model, range) = (nightly(Overlap::Skip), ("2026-12-01", "2026-12-05"));
    model.request(backfill(range.0, range.1, Selection::Gaps, None)).unwrap();
    end_runs(&mut model, &[Finished, Failed, Failed, Finished, Finished]);
    assert_eq!(states(&model, "2026-11-30", range.1), "1 unscheduled, 1 finished, 2 failed, 2 finished");
    let record = model.record();
    assert_eq!(
        (record.status(), record.failed_count(), record.is_backfilling()),
        (ScheduleStatus::Failing, 2, false)
    );
    assert_eq!(record.last_backfill.as_ref().map(|it| (it.finished, it.runs)), Some((3, 5)));
    assert!(
        record
            .problem("s", model.now_ms)
            .unwrap()
            .starts_with("2 due times have failed, the latest at 2026-12-03")
    );

    let failed = BackfillRequest { selection: Selection::Failed, ..Default::default() };
    assert_eq!(model.request(ScheduleChange::Backfill(failed)).unwrap().backfill.unwrap().runs, 2);
    end_runs(&mut model, &[Finished, Failed]);
    assert_eq!(model.request(ScheduleChange::Dismiss(None)).unwrap().due_times, Some(1));
    assert_eq!(states(&model, range.0, range.1), "2 finished, 1 dismissed, 2 finished");
    assert_eq!(
        (model.record().status(), model.record().problem("s", model.now_ms)),
        (ScheduleStatus::Scheduled, None)
    );
}

#[test]
fn no_success_is_repeated_unasked_after_its_run_has_expired_and_the_hour_and_the_zone_have_changed() {
    let mut model = nightly(Overlap::Skip);
    assert!(
        model
            .request(trigger("2026-12-02", false))
            .unwrap()
            .trigger_id
            .unwrap()
            .as_str()
            .contains("T023000Z")
    );
    end_runs(&mut model, &[JobState::Finished]);
    model.expire_runs();
    (model.policy.cron, model.policy.time_zone) = ("0 23 * * *".into(), "America/Los_Angeles".into());
    model.apply().unwrap();
    assert!(model.request(trigger("2026-12-02", false)).unwrap_err().text.contains("pass --rerun"));
    let changed = model.request(backfill("2026-12-01", "2026-12-03", Selection::Gaps, None)).unwrap();
    assert_eq!((changed.due_times, changed.backfill.unwrap().runs), (Some(3), 2));
    assert_eq!(states(&model, "2026-12-01", "2026-12-03"), "1 pending, 1 finished, 1 pending");
    end_runs(&mut model, &[JobState::Finished; 2]);
    assert!(
        model
            .request(backfill("2026-12-01", "2026-12-03", Selection::Gaps, None))
            .unwrap()
            .backfill
            .is_none()
    );
    model.request(backfill("2026-12-02", "2026-12-02", Selection::All, None)).unwrap();
    end_runs(&mut model, &[JobState::Failed]);
    assert_eq!(states(&model, "2026-12-01", "2026-12-03"), "1 finished, 1 failed, 1 finished");
}

#[test]
fn days_that_an_earlier_cron_lacked_are_gaps() {
    let mut model = Model::with_cron(Overlap::Skip, "30 2 * * mon-fri");
    model.request(backfill("2026-12-04", "2026-12-07", Selection::Gaps, None)).unwrap();
    end_runs(&mut model, &[JobState::Finished; 2]);
    model.policy.cron = "0 3 * * *".into();
    model.apply().unwrap();
    assert_eq!(states(&model, "2026-12-04", "2026-12-07"), "1 finished, 2 unscheduled, 1 finished");
}

#[test]
fn a_new_hour_neither_drops_nor_doubles_the_day() {
    for (minute, cron, expected) in
        [(135, "0 2 * * *", "1 skipped changed"), (160, "0 3 * * *", "1 finished")]
    {
        let mut model = nightly(Overlap::Skip);
        model.run_at_minute(minute);
        model.end(JobState::Finished);
        model.policy.cron = cron.into();
        model.apply().unwrap();
        model.run_at_minute(DAY - 1);
        assert_eq!((states(&model, "2027-01-01", "2027-01-01").as_str(), model.live().len()), (expected, 0));
    }
}

#[test]
fn every_due_time_that_an_edit_moves_into_the_past_is_skipped() {
    let mut model = Model::with_cron(Overlap::Skip, "0 10,12 * * *");
    model.run_at_minute(100);
    model.policy.cron = "10,20 0 * * *".into();
    assert_eq!(model.apply().unwrap().warnings.len(), 2);
    assert_eq!(states(&model, "2027-01-01", "2027-01-02"), "2 skipped changed, 2 pending");
}

#[test]
fn a_backfill_counts_the_failures_that_it_cannot_run() {
    let mut model = Model::with_cron(Overlap::Skip, "30 2 * * mon");
    model.request(trigger("2026-12-07", false)).unwrap();
    end_runs(&mut model, &[JobState::Failed]);
    model.policy.cron = "30 2 * * tue".into();
    model.apply().unwrap();
    let failed = BackfillRequest { selection: Selection::Failed, ..Default::default() };
    assert_eq!(model.request(ScheduleChange::Backfill(failed)).unwrap().left_out, Some(1));
    model.request(trigger("2026-12-07T02:30", false)).unwrap();
    end_runs(&mut model, &[JobState::Finished]);
    assert_eq!(model.record().failed_count(), 0);
}

#[test]
fn another_owner_does_not_continue_a_deleted_schedule() {
    let mut model = nightly(Overlap::Skip);
    model.run_at_minute(150);
    model.request(ScheduleChange::Delete).unwrap();
    let key = DeletedScheduleKey::new(&key().name);
    let mut remains = model.world.view().get(&key).unwrap().unwrap().value;
    remains.set_owner("team:pay");
    model
        .world
        .must(|view| Ok(TxnBuilder::new().if_unchanged_since(view, &key).put(&key, &remains).returning(())));
    model.apply().unwrap();
    assert_eq!(model.history(), "");
}

#[test]
fn a_date_must_have_one_due_time() {
    for (cron, cause) in
        [("0 2,14 * * *", "several due times on 2026-12-05"), ("0 2 * * mon", "no due time on 2026-12-05")]
    {
        let error = Model::with_cron(Overlap::Skip, cron).request(trigger("2026-12-05", false)).unwrap_err();
        assert!(error.text.contains(cause), "{error}");
    }
}

#[test]
fn a_pause_records_what_it_withdraws_and_the_cron_waits_for_a_backfill() {
    let mut model = nightly(Overlap::Queue);
    model.request(backfill("2026-12-01", "2026-12-03", Selection::Gaps, None)).unwrap();
    model.settle();
    model.request(trigger("2026-12-04", false)).unwrap();
    model.policy.cron = "0 2 * * *".into();
    assert!(model.apply().unwrap_err().text.contains("has a backfill"));
    assert_eq!(model.request(ScheduleChange::Pause).unwrap().warnings.len(), 2);
    assert_eq!(states(&model, "2026-12-01", "2026-12-04"), "1 active, 3 skipped paused");
}

#[test]
fn a_backfill_has_its_limit_of_runs_and_yields_to_the_clock() {
    let mut model = nightly(Overlap::Skip);
    model.request(backfill("2026-12-01", "2026-12-09", Selection::Gaps, Some(3))).unwrap();
    model.settle();
    assert_eq!(model.live().len(), 3);
    model.run_at_minute(150);
    end_runs(&mut model, &[JobState::Finished; 3]);
    assert_eq!((model.live().len(), states(&model, "2027-01-01", "2027-01-01").as_str()), (1, "1 active"));
}

#[test]
fn a_new_schedule_continues_a_deleted_one() {
    let mut model = nightly(Overlap::Skip);
    model.run_at_minute(150);
    model.request(ScheduleChange::Delete).unwrap();
    model.now_ms += DAY * MINUTE;
    model.apply().unwrap();
    model.run_at_minute(2 * DAY + 150);
    assert_eq!(
        states(&model, "2027-01-01", "2027-01-04"),
        "1 active, 1 skipped changed, 1 skipped overlap, 1 pending"
    );
}

#[tokio::test]
async fn what_a_restore_has_skipped_needs_the_flag() {
    let mut model = nightly(Overlap::Skip);
    model.now_ms = START + DAY * MINUTE;
    mark_all_restored(&model.world.kv, model.now_ms).await.unwrap();
    let error = model.request(backfill("2027-01-01", "2027-01-01", Selection::Gaps, None)).unwrap_err();
    assert!(error.text.contains("may have succeeded"), "{error}");
    model.request(backfill("2027-01-01", "2027-01-01", Selection::All, None)).unwrap();
    end_runs(&mut model, &[JobState::Finished]);
}

#[test]
fn a_run_that_no_node_fits_blocks_the_schedule_until_its_file_is_corrected() {
    let mut model = nightly(Overlap::Skip);
    model.run.options.require.insert("gpu".into(), "yes".into());
    model.apply().unwrap();
    model.run_at_minute(150);
    let (job, _) = model.live().remove(0);
    model.world.must(|view| jobs::drive(view, &drive_request(&job)));
    model.settle();
    assert_eq!(model.record().status(), ScheduleStatus::Blocked);
    assert!(model.record().problem("s", model.now_ms).unwrap().contains("cannot start: "));

    model.run.options.require.clear();
    model.apply().unwrap();
    end_runs(&mut model, &[JobState::Canceled, JobState::Finished]);
    assert_eq!(states(&model, "2027-01-01", "2027-01-01"), "1 finished");
    assert_eq!(model.record().status(), ScheduleStatus::Scheduled);
}

#[test]
fn a_schedule_that_loses_its_due_times_to_overlaps_has_a_problem() {
    for (overlap, problem) in [(Overlap::Replace, "were cancelled"), (Overlap::Skip, "skipped 3 due times")] {
        let mut model = Model::new(overlap);
        for minute in 1..=4 {
            model.run_at_minute(minute);
            if overlap == Overlap::Replace && minute > 1 {
                end_runs(&mut model, &[JobState::Canceled]);
            }
        }
        assert!(model.record().problem("s", model.now_ms).unwrap().contains(problem), "{}", model.history());
    }
}

/// Stores the schedule as 0.6.0 would have, after `edit`.
fn store_without_ledger(model: &Model, edit: impl Fn(&mut serde_json::Value)) {
    let text = String::from_utf8_lossy(&kv_client::record::to_bytes(&model.record())).into_owned();
    let mut stored = serde_json::from_str::<serde_json::Value>(&text).unwrap();
    stored.as_object_mut().unwrap().remove("ledger").unwrap();
    for entry in stored["history"].as_array_mut().unwrap() {
        entry.as_object_mut().unwrap().remove("is-extra");
    }
    edit(&mut stored);
    let put = kv_types::Op::put(kv_client::TypedKey::encode(&key()), stored.to_string());
    model.world.kv.apply_txn(&kv_types::Txn { success: vec![put], ..Default::default() }).unwrap();
}

#[test]
fn a_history_without_a_ledger_is_read_as_its_users_meant_it() {
    // A run by hand has named a date, and is active at the upgrade.
    let mut model = nightly(Overlap::Skip);
    model.request(trigger("2026-12-02T00:00", false)).unwrap();
    model.settle();
    store_without_ledger(&model, |_| {});
    end_runs(&mut model, &[JobState::Finished]);
    assert_eq!(states(&model, "2026-12-02", "2026-12-02"), "1 finished");

    // The runs of a trial every minute do not stand for the night.
    let mut model = Model::new(Overlap::Allow);
    model.run_at_minute(2);
    end_runs(&mut model, &[JobState::Finished; 2]);
    model.policy.cron = "0 22 * * *".into();
    model.apply().unwrap();
    store_without_ledger(&model, |_| {});
    assert_eq!(states(&model, "2027-01-01", "2027-01-01"), "1 pending");

    // One entry has several rejections.
    let mut model = nightly(Overlap::Skip);
    model.run_at_minute(3 * DAY + 150);
    store_without_ledger(&model, |stored| stored["history"][0]["reason"] = "rejected".into());
    assert_eq!(states(&model, "2027-01-01", "2027-01-04"), "3 failed, 1 active");
}

#[test]
fn a_schedule_without_a_ledger_repeats_nothing() {
    for (days, expected) in [(3, "1 failed, 2 finished"), (23, "3 unknown, 1 failed, 19 finished")] {
        let mut model = nightly(Overlap::Skip);
        for day in 0..days {
            model.run_at_minute(day * DAY + 150);
            let is_first_kept = day == days.saturating_sub(20);
            end_runs(&mut model, &[if is_first_kept { JobState::Failed } else { JobState::Finished }]);
        }
        // The last run has left 20 others in the history.
        model.run_at_minute(days * DAY + 150);
        store_without_ledger(&model, |_| {});
        let last = format!("2027-01-{days:02}");
        assert_eq!(states(&model, "2027-01-01", &last), expected);
        let runs = model
            .request(backfill("2027-01-01", &last, Selection::Gaps, None))
            .map(|it| it.backfill.unwrap().runs);
        assert_eq!(runs.ok(), (days == 3).then_some(1));
    }
    let stored: Schedule =
        from_bytes(include_bytes!("../../../testdata/schedule.json").trim_ascii_end()).unwrap();
    assert!(stored.is_backfilling());
    let skipped = stored.due_times("2027-01-01T00:01Z", "2027-01-01T00:03Z", START).unwrap();
    assert_eq!(Vec::from_iter(skipped.iter().map(|it| it.state.as_str())), ["pending", "active"]);
}

/// With `DUE_TIMES=100000` and `--nocapture`, this prints the cost of a due time as the schedule ages.
#[test]
fn a_schedule_counts_its_failures_in_a_bounded_record() {
    let rounds = std::env::var("DUE_TIMES").map_or(100, |rounds| rounds.parse::<u64>().unwrap());
    let mut model = Model::new(Overlap::Skip);
    model.world.full_checks = FullChecks::EveryNthRevision(1009);
    let mut planning = Duration::ZERO;
    for minute in 1..=rounds {
        // One step records the end of the last run, and admits the next.
        let started = Instant::now();
        model.now_ms = START + minute * MINUTE;
        let plan = model.plan(model.now_ms);
        planning += started.elapsed();
        model.world.commit(plan).unwrap();
        model.end(if minute % 10 == 0 { JobState::Failed } else { JobState::Finished });
        if minute % 20 == 0 {
            model.settle();
            model.expire_runs();
        }
        if minute % (rounds / 10) == 0 {
            let bytes = kv_client::record::to_bytes(&model.record()).len();
            println!(
                "{minute} due times: {bytes} bytes, {:?} to plan one",
                std::mem::take(&mut planning) / (rounds / 10) as u32
            );
            assert!(bytes < 24 * 1024);
        }
    }
    assert_eq!(model.record().failed_count(), rounds / 10);
}
