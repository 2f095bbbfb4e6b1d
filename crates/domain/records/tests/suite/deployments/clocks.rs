//! Tests that wrong wall clocks do not change what a deployment does. Each dispatcher and the node have
//! their own clock.

use proptest::collection::vec;
use proptest::test_runner::{self, RngSeed, TestRunner};
use records::deployments::{Change, Status};
use records::record::{JobState, ProblemKind};

use super::model::{Config, Model};
use super::versions::{FITS_NO_NODE, KEEPS_RESTARTING, MAIN_HANGS};
use crate::hosts::{HOSTS, skews};

const MINUTE: i64 = 60_000;
const DAY: i64 = 86_400_000;

/// Returns a healthy deployment with three dispatchers.
fn running(config: Config) -> Model {
    let mut model = Model::running_with(config);
    model.clocks.dispatchers_ms = vec![0; HOSTS];
    model
}

fn events(model: &Model) -> Vec<String> {
    model.record().events.into_iter().map(|event| event.text).collect()
}

#[test]
fn a_dispatcher_with_a_skewed_clock_does_not_kill_a_job_during_its_savepoint() {
    // A stop is overdue after 12 minutes, and the job is then killed. Without checkpoints, that would lose its state.
    for offsets_ms in [[0, 0, 15 * MINUTE], [-15 * MINUTE, 0, 0]] {
        let mut model = running(Config { has_checkpoints: false, ..Config::application() });
        model.clocks.dispatchers_ms = offsets_ms.to_vec();
        model.request(Change::Suspend).unwrap();
        model.until(|model| model.record().job().is_none());
        assert_eq!(model.record().savepoints.len(), 1, "{:#?}", events(&model));
        model.request(Change::Resume).unwrap();
        model.until_status(Status::Running);
        assert!(model.last_initial_state() > 0);
    }
}

#[test]
fn a_job_is_healthy_only_after_it_has_really_run_for_healthy_after() {
    for offsets_ms in [[0, 0, MINUTE], [-MINUTE, 0, 0], [DAY; 3]] {
        let mut model = running(Config { has_checkpoints: false, ..Config::application() });
        model.policy.healthy_after = "30s".parse().unwrap();
        // In the last case the clocks are right at first, and all jump by a day once the job has started.
        model.clocks.dispatchers_ms = offsets_ms.map(|offset_ms| offset_ms % DAY).to_vec();
        model.apply("v2");
        model.until(|model| model.flink.starts.len() == 2);
        model.step_secs(5);
        model.clocks.dispatchers_ms = offsets_ms.to_vec();
        // The job has run for about 5 s. After 20 s more it is still short of 30 s, so generation 1 remains the stable
        // one.
        for _ in 0..20 {
            // A restart of the dispatcher must not reset the timer.
            model.kill_dispatcher();
            model.step();
            assert_eq!(model.record().stable, Some(1), "{offsets_ms:?}");
        }
        model.step_secs(15);
        assert_eq!(model.record().stable, Some(2), "{offsets_ms:?}");
    }
}

#[test]
fn a_future_dated_backoff_from_an_older_release_has_its_normal_length() {
    let mut model = running(Config::application());
    model.clocks.has_steady_time = false;
    model.clocks.dispatchers_ms = vec![90 * DAY];
    model.flink.end(&model.job_id(), JobState::Failed);
    model.until(|model| model.record().job().is_none());
    model.clocks.dispatchers_ms = vec![0];
    model.upgrade_dispatchers();
    // The backoff after a first failure is 1 s.
    model.step_secs(3);
    assert!(model.record().job().is_some(), "{:#?}", events(&model));
}

#[test]
fn periodic_savepoints_continue_after_a_future_dated_one_from_an_older_release() {
    let mut model = running(Config::application());
    model.clocks.has_steady_time = false;
    model.policy.savepoint_interval = "10s".parse().ok();
    model.apply("v1");
    model.clocks.dispatchers_ms = vec![DAY];
    model.until(|model| model.record().savepoints.len() == 1);
    model.clocks.dispatchers_ms = vec![0];
    model.upgrade_dispatchers();
    model.step_secs(40);
    // The future-dated savepoint, and about one for every 10 s since.
    assert!((3..=5).contains(&model.record().savepoints.len()), "{:#?}", model.record().savepoints);
}

#[test]
fn upgrading_from_a_release_without_timers_keeps_the_savepoint_interval_and_reports_no_restart_loop() {
    let mut model = running(Config::application());
    model.clocks.has_steady_time = false;
    // Three restarts within 15 minutes are a restart loop. These are a day apart, and must not look recent after the
    // upgrade.
    for _ in 0..3 {
        let (id, _) = model.job().unwrap();
        model.flink.end(&id, JobState::Failed);
        model.until(|model| model.job().is_some_and(|(next, _)| next != id));
        model.until_status(Status::Running);
        model.flink.now_ms += DAY as u64;
    }
    model.policy.savepoint_interval = "1d".parse().ok();
    model.apply("v1");
    model.until(|model| model.record().savepoints.len() == 1);
    // Upgrade a minute before the next savepoint is due. The interval must not begin again.
    model.flink.now_ms += (DAY - MINUTE) as u64;
    model.upgrade_dispatchers();
    model.step_secs(70);
    assert_eq!(model.record().savepoints.len(), 2);
    assert!(!events(&model).iter().any(|event| event.contains(ProblemKind::Restarts.summary())));
}

/// After a restore of the store, a job counts as still running once its new owner has had 10 s to report otherwise.
#[test]
fn a_job_is_confirmed_after_a_restore_despite_clock_skew_on_its_node() {
    for node_ms in [-DAY, DAY] {
        let mut model = running(Config::default());
        model.clocks.node_ms = node_ms;
        model.restore(&model.world.view());
        model.step_secs(20);
        assert!(
            events(&model).last().unwrap().ends_with("has kept running through the restore"),
            "{node_ms}"
        );
    }
}

#[derive(Debug, Clone, Copy)]
enum Action {
    Suspend,
    Resume,
    ApplyGoodVersion,
    ApplyBadVersion,
    FailJob,
    KillJobManager,
    KillNode,
    SwitchSavepointFailures,
}

/// The actions to draw from. One that is listed twice is twice as likely.
const ACTIONS: [Action; 9] = [
    Action::Suspend,
    Action::Resume,
    Action::ApplyGoodVersion,
    Action::ApplyGoodVersion,
    Action::ApplyBadVersion,
    Action::FailJob,
    Action::KillJobManager,
    Action::KillNode,
    Action::SwitchSavepointFailures,
];

/// The clocks that can jump, after those of the dispatchers at `0..HOSTS`.
const NODE_CLOCK: usize = HOSTS;
const ALL_CLOCKS: usize = HOSTS + 1;

/// An index in `ACTIONS`, the number of seconds to run afterwards, and a clock jump `(clock, offset_ms)` that happens after
/// the first second.
type Event = (u8, u64, (usize, i64));

/// Returns what the deployment has done after each second.
fn history(config: Config, events: &[Event], has_wrong_clocks: bool) -> Vec<String> {
    let mut model = running(config);
    model.policy.savepoint_interval = "15s".parse().ok();
    model.policy.health_timeout = "40s".parse().unwrap();
    model.apply("v1");
    let mut history = Vec::new();
    for (number, &(action, seconds, (clock, offset_ms))) in events.iter().enumerate() {
        match ACTIONS[usize::from(action)] {
            Action::Suspend => drop(model.request(Change::Suspend)),
            Action::Resume => drop(model.request(Change::Resume)),
            Action::ApplyGoodVersion => drop(model.apply(&format!("v{number}"))),
            Action::ApplyBadVersion => {
                drop(model.apply([KEEPS_RESTARTING, FITS_NO_NODE, MAIN_HANGS][number % 3]))
            }
            Action::FailJob => model.flink.live().iter().for_each(|id| model.flink.end(id, JobState::Failed)),
            Action::KillJobManager => model.kill_job_manager(),
            Action::KillNode => model.kill_node(),
            Action::SwitchSavepointFailures => model.flink.savepoints_fail = number % 2 == 0,
        }
        for second in 0..seconds {
            if has_wrong_clocks && second == 1 {
                let clocks = &mut model.clocks;
                match clock {
                    NODE_CLOCK => clocks.node_ms = offset_ms,
                    ALL_CLOCKS => {
                        clocks.dispatchers_ms = vec![offset_ms; HOSTS];
                        clocks.node_ms = offset_ms;
                    }
                    dispatcher => clocks.dispatchers_ms[dispatcher] = offset_ms,
                }
            }
            model.step();
            if second % 4 == 3 {
                model.flink.checkpoint();
            }
            let record = model.record();
            let last = record.events.last().map(|event| (event.number, &event.text));
            history.push(format!("{:?}, {} savepoints, {last:?}", record.status(), record.savepoints.len()));
        }
    }
    history
}

#[test]
fn campaign_clock_skew_does_not_change_what_a_deployment_does() {
    let cases = testkit::campaign_size(6, 40);
    let config = test_runner::Config {
        cases,
        rng_seed: RngSeed::Fixed(57),
        failure_persistence: None,
        max_shrink_iters: 50,
        ..Default::default()
    };
    let events = vec((0..ACTIONS.len() as u8, 2..50_u64, (0..ALL_CLOCKS + 1, skews())), 1..8);
    let outcome = TestRunner::new(config).run(&(0..4_usize, events), |(kind, events)| {
        let without_checkpoints = Config { has_checkpoints: false, ..Config::application() };
        let config =
            [Config::default(), Config::application(), Config::starting_early(), without_checkpoints][kind];
        let [right, wrong] = [false, true].map(|has_wrong_clocks| history(config, &events, has_wrong_clocks));
        let difference = right.iter().zip(&wrong).enumerate().find(|(_, (right, wrong))| right != wrong);
        assert_eq!(difference, None);
        Ok(())
    });
    outcome.unwrap();
}

#[test]
fn the_stored_form_of_the_timers_is_pinned() {
    let mut model = running(Config::application());
    model.restore(&model.world.view());
    model.until_status(Status::Running);
    let fields = ["timers", "job_ends", "restored_at_revision"];
    let written = serde_json::Value::from_iter(
        fields.map(|name| (name, serde_json::json!(model.record())[name].clone())),
    );
    let stored = include_str!("../../../testdata/deployment-timers.json");
    let mut stored: serde_json::Value = serde_json::from_str(stored).unwrap();
    // The revision counts the model's writes, and is no part of the form.
    stored["restored_at_revision"][1] = written["restored_at_revision"][1].as_u64().unwrap().into();
    assert_eq!(written, stored, "{written}");
}
