//! Crashes processes at every step of an upgrade, and at random in random configurations. The Flink model checks that
//! no job ever continues from older state than its predecessor reached.

use proptest::collection::vec;
use proptest::prelude::{Strategy, any};
use proptest::test_runner::{self, RngSeed, TestRunner};
use records::JobId;
use records::deployments::{Change, Status};
use records::keys::JobKey;
use records::record::{JobState, StartFrom, UpgradeMode};

use super::model::{Config, Model};
use super::versions::{CANNOT_RESTORE, FITS_NO_NODE, KEEPS_RESTARTING, SETS_OLD_SAVEPOINT};

/// More steps than a failed upgrade and its rollback take.
const STEPS: usize = 30;

#[derive(Clone, Copy, PartialEq)]
enum Crash {
    Dispatcher,
    Node,
    JobManager,
}

/// True if exactly the deployment's job runs, on the right state, or if the deployment waits for a user.
fn is_settled(model: &Model) -> bool {
    let runs_correctly = |id: &JobId| model.flink.live() == [id.clone()] && !model.flink.jobs[id].is_wrong;
    match model.record().status() {
        Status::Running => model.job().is_some_and(|(id, _)| runs_correctly(&id)),
        status => matches!(status, Status::Blocked | Status::Suspended),
    }
}

#[test]
fn campaign_a_crash_at_any_step_of_an_upgrade_loses_no_state() {
    let crashes = [Crash::Dispatcher, Crash::Node, Crash::JobManager];
    // The quick run takes every 13th case. Few cases end blocked, so that sample may have none.
    let (stride, min_blocked) = testkit::campaign_size((13, 0), (1, 1));
    let mut blocked = 0;
    let upgrades = [
        (UpgradeMode::Savepoint, "v2"),
        (UpgradeMode::Savepoint, CANNOT_RESTORE),
        (UpgradeMode::LastState, "v2"),
    ];
    for (base, (mode, version)) in [Config::default(), Config::application(), Config::starting_early()]
        .into_iter()
        .flat_map(|config| upgrades.map(|upgrade| (config, upgrade)))
    {
        let cases = crashes.into_iter().flat_map(|crash| (0..STEPS).map(move |step| (crash, step)));
        for (crash, step) in cases.step_by(stride) {
            let mut model = Model::running_with(Config { mode, ..base });
            model.apply(version);
            model.step_secs(step);
            // This transaction is in flight during the crash, and reaches the store one step late. It may commit or fail.
            let stale_plan = model.plan();
            match crash {
                Crash::Dispatcher => model.kill_dispatcher(),
                Crash::Node => model.kill_node(),
                Crash::JobManager => model.kill_job_manager(),
            }
            model.step();
            model.world.commit(stale_plan);
            model.until(is_settled);
            if model.record().status() == Status::Blocked {
                let is_expected = crash == Crash::JobManager && !base.is_application;
                assert!(
                    is_expected,
                    "only the loss of a session cluster's JobManager may block the deployment: {:#?}",
                    model.record().events
                );
                blocked += 1;
            } else {
                assert_eq!(
                    model.last_started_version(),
                    if version == CANNOT_RESTORE { "v1" } else { version }
                );
            }
        }
    }
    // The full run has 90 cases that kill a session cluster's JobManager. Only a minority of them may block.
    assert!((min_blocked..20).contains(&blocked), "{blocked}");
}

fn configs() -> impl Strategy<Value = Config> {
    let modes =
        [UpgradeMode::Savepoint, UpgradeMode::Savepoint, UpgradeMode::LastState, UpgradeMode::Stateless];
    (any::<[bool; 6]>(), 0..modes.len()).prop_map(move |(choices, mode)| {
        let [has_checkpoints, keeps_several, is_application, is_adaptive, has_local_files, holds_jobs] =
            choices;
        Config {
            has_checkpoints,
            checkpoints_kept: if keeps_several { 3 } else { 1 },
            is_application,
            is_adaptive,
            has_local_files,
            is_sandboxed: false,
            holds_jobs,
            mode: modes[mode],
        }
    })
}

/// Chooses a start as an operator would: the newest valid snapshot, or empty state if there is none.
fn choose_start(model: &mut Model) -> StartFrom {
    for id in model.flink.live() {
        model.flink.end(&id, JobState::Canceled);
    }
    let newest = model.newest_snapshot();
    // The operator accepts the loss of any newer state, so the Flink model must not report it.
    model.flink.min_start_state = newest.as_ref().map_or(0, |(_, state)| *state);
    model.flink.committed = 0;
    newest.map_or(StartFrom::Empty, |(path, _)| StartFrom::Savepoint(path))
}

fn unblock(model: &mut Model) {
    let start = choose_start(model);
    model.request_from(Change::Resume, start).unwrap();
}

/// Deletes the deployment, and applies its file as a pipeline would. If that is accepted although state is left, the Flink
/// model reports the empty start.
fn delete_and_apply(model: &mut Model, deletion: Change, was_restored: bool) {
    model.request(deletion).unwrap();
    model.until(|model| !model.exists() || model.record().status() != Status::Deleting);
    if model.exists() {
        return;
    }
    model.random_bits += 1;
    // Only the records know the state on a session cluster.
    let is_forgotten = was_restored && !model.flink.config.is_application;
    if model.request(model.file("v1", None)).is_err() {
        let start = choose_start(model);
        model.request_from(model.file("v1", None), start).unwrap();
    } else if is_forgotten || model.newest_snapshot().is_none() || !model.flink.config.is_stateful() {
        choose_start(model);
        model.flink.min_start_state = 0;
    }
}

/// Cancels the jobs on the session cluster that the restored store does not know, as an operator would have to.
fn stop_unknown_jobs(model: &mut Model) {
    for id in model.flink.live() {
        if model.world.view().get(&JobKey::new(&id)).unwrap().is_none() {
            model.flink.end(&id, JobState::Canceled);
        }
    }
}

#[derive(Debug, Clone, Copy)]
enum Event {
    Suspend,
    Resume,
    Restart,
    Rollback,
    ApplyGoodVersion,
    ApplyBadVersion,
    ChangeParallelism,
    KillDispatcher,
    KillNode,
    KillJobManager,
    KillTaskManager,
    FailJob,
    SwitchSavepointFailures,
    CommitStalePlan,
    Drain,
    BackUpOrRestore,
    Wait,
    ReportStall,
    DeleteAndApply,
    Checkpoint,
}

/// The events to draw from. A checkpoint is three times as likely as the others.
const EVENTS: [Event; 22] = {
    use Event::*;
    [
        Suspend,
        Resume,
        Restart,
        Rollback,
        ApplyGoodVersion,
        ApplyBadVersion,
        ChangeParallelism,
        KillDispatcher,
        KillNode,
        KillJobManager,
        KillTaskManager,
        FailJob,
        SwitchSavepointFailures,
        CommitStalePlan,
        Drain,
        BackUpOrRestore,
        Wait,
        ReportStall,
        DeleteAndApply,
        Checkpoint,
        Checkpoint,
        Checkpoint,
    ]
};

/// Applies random requests and faults to a deployment that runs, and then lets it settle.
///
/// Each pair is an index in `EVENTS` and the number of steps to take afterwards. That number also chooses the variant of
/// an event that has several.
fn run_events(config: Config, events: Vec<(usize, usize)>) {
    let mut model = Model::running_with(config);
    // From now on, a start from empty state counts as lost state.
    model.flink.min_start_state = 1;
    model.policy.savepoint_interval = "15s".parse().ok();
    model.policy.savepoint_keep = Some(1);
    model.policy.restart_after_stall = "2s".parse().ok();
    model.apply("v1");
    let (mut stale_plan, mut backup, mut was_restored) = (model.plan(), model.world.view(), false);
    for (number, (event, steps)) in events.into_iter().enumerate() {
        model.prune();
        let (record, job) = (model.record(), model.job().map(|(id, _)| id));
        match EVENTS[event] {
            _ if record.status() == Status::Blocked => {
                let may_block = was_restored || !(config.is_application && config.has_checkpoints);
                assert!(may_block, "an application with checkpoints is blocked: {:#?}", record.events);
                unblock(&mut model);
            }
            Event::Suspend => drop(model.request(Change::Suspend)),
            Event::Resume => drop(model.request(Change::Resume)),
            Event::Restart => drop(model.request(Change::Restart)),
            Event::Rollback => drop(model.request(Change::Rollback(None))),
            Event::ApplyGoodVersion => drop(model.apply(&format!("v{number}"))),
            Event::ApplyBadVersion => drop(
                model.apply([CANNOT_RESTORE, KEEPS_RESTARTING, SETS_OLD_SAVEPOINT, FITS_NO_NODE][steps % 4]),
            ),
            Event::ChangeParallelism => {
                model.parallelism = if model.parallelism == 1 { 2 } else { 1 };
                model.apply(&record.generation(record.desired).unwrap().run.spec.args[0]);
            }
            Event::KillDispatcher => model.kill_dispatcher(),
            Event::KillNode => model.kill_node(),
            Event::KillJobManager => model.kill_job_manager(),
            Event::KillTaskManager => model.flink.kill_task_manager(),
            Event::FailJob => model.flink.live().iter().for_each(|id| model.flink.end(id, JobState::Failed)),
            Event::SwitchSavepointFailures => {
                model.flink.savepoints_fail = steps == 0;
                model.flink.stops_fail = steps == 1;
            }
            Event::CommitStalePlan => {
                drop(model.world.commit(std::mem::replace(&mut stale_plan, model.plan())))
            }
            Event::Drain => model.draining = if config.is_application { job } else { None },
            Event::BackUpOrRestore if steps < 6 => backup = model.world.view(),
            Event::BackUpOrRestore => {
                model.restore(&backup);
                was_restored = true;
            }
            Event::Wait => model.run_secs(20),
            Event::ReportStall => super::problems::report_stall(&model),
            Event::DeleteAndApply => {
                let deletion = if steps % 3 == 0 { Change::ForceDelete } else { Change::Delete };
                delete_and_apply(&mut model, deletion, was_restored);
                // An earlier backup would bring back the deleted deployment, with its own state.
                backup = model.world.view();
            }
            Event::Checkpoint => model.flink.checkpoint(),
        }
        model.step_secs(steps);
    }
    model.flink.savepoints_fail = false;
    model.flink.stops_fail = false;
    if !config.is_stateful() {
        stop_unknown_jobs(&mut model);
    }
    model.apply("last");
    model.until(is_settled);
}

#[test]
fn campaign_of_random_requests_and_crashes_in_random_configurations() {
    let cases = testkit::campaign_size(12, 200);
    let config = test_runner::Config {
        cases: std::env::var("PROPTEST_CASES").map_or(cases, |cases| cases.parse().unwrap()),
        rng_seed: RngSeed::Fixed(53),
        failure_persistence: None,
        max_shrink_iters: 300,
        ..Default::default()
    };
    let outcome = TestRunner::new(config).run(
        &(configs(), vec((0..EVENTS.len(), 0..10_usize), 1..40)),
        |(config, events)| {
            run_events(config, events);
            Ok(())
        },
    );
    outcome.unwrap();
}
