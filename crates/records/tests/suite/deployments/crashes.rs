//! Crashes processes at every step of an upgrade, and at random in random configurations. The Flink model checks that
//! no job ever continues from older state than its predecessor reached (guarantee P9).

use proptest::collection::vec;
use proptest::prelude::{Strategy, any};
use proptest::test_runner::{self, RngSeed, TestRunner};
use records::deployments::{Change, Status};
use records::keys::JobKey;
use records::record::{JobState, StartFrom, UpgradeMode};

use super::model::{Config, Model};

/// More steps than a failed upgrade and its rollback take.
const STEPS: usize = 30;

fn is_settled(model: &Model) -> bool {
    let runs_correctly = |id: &_| model.flink.live() == [Clone::clone(id)] && !model.flink.jobs[id].is_wrong;
    match model.record().status() {
        Status::Running => model.job().is_some_and(|(id, _)| runs_correctly(&id)),
        status => matches!(status, Status::Blocked | Status::Suspended),
    }
}

#[test]
fn campaign_a_crash_at_any_step_of_an_upgrade_loses_no_state() {
    let crashes: [fn(&mut Model); 3] = [Model::kill_dispatcher, Model::kill_node, Model::kill_job_manager];
    // Few cases end blocked, so a sample may have none.
    let (stride, min_blocked) = testkit::campaign_size((13, 0), (1, 1));
    let mut blocked = 0;
    let upgrades =
        [(UpgradeMode::Savepoint, "v2"), (UpgradeMode::Savepoint, "broken"), (UpgradeMode::LastState, "v2")];
    for (base, (mode, version)) in [Config::default(), Config::application(), Config::starting_early()]
        .into_iter()
        .flat_map(|config| upgrades.map(|upgrade| (config, upgrade)))
    {
        let cases = (0..crashes.len()).flat_map(|kind| (0..STEPS).map(move |step| (kind, step)));
        for (kind, step) in cases.step_by(stride) {
            let mut model = Model::running_with(Config { mode, ..base });
            model.apply(version);
            (0..step).for_each(|_| model.step());
            let stale_plan = model.plan();
            crashes[kind](&mut model);
            model.step();
            model.world.commit(stale_plan);
            model.until(is_settled);
            if model.record().status() == Status::Blocked {
                // Crash 2 kills the JobManager.
                let is_expected = kind == 2 && !base.is_application;
                assert!(
                    is_expected,
                    "only the loss of a session cluster's JobManager may block the deployment: {:#?}",
                    model.record().events
                );
                blocked += 1;
            } else {
                assert_eq!(model.last_start().0, if version == "broken" { "v1" } else { version });
            }
        }
    }
    assert!((min_blocked..20).contains(&blocked), "{blocked}");
}

fn configs() -> impl Strategy<Value = Config> {
    let modes =
        [UpgradeMode::Savepoint, UpgradeMode::Savepoint, UpgradeMode::LastState, UpgradeMode::Stateless];
    (any::<[bool; 6]>(), 0..modes.len()).prop_map(move |(choices, mode)| Config {
        has_checkpoints: choices[0],
        checkpoints_kept: if choices[1] { 3 } else { 1 },
        is_application: choices[2],
        is_adaptive: choices[3],
        has_local_files: choices[4],
        is_sandboxed: false,
        holds_jobs: choices[5],
        mode: modes[mode],
    })
}

/// Resumes a blocked deployment as an operator would: from the newest valid snapshot, or from empty state if there is
/// none.
fn unblock(model: &mut Model) {
    for id in model.flink.live() {
        model.flink.end(&id, JobState::Canceled);
    }
    let valid = model.flink.files.iter().filter(|(path, _)| !model.flink.tainted.contains(*path));
    let newest = valid.max_by_key(|(_, state)| **state).map(|(path, state)| (path.clone(), *state));
    model.flink.floor = newest.as_ref().map_or(0, |(_, state)| *state);
    model.flink.committed = 0;
    model
        .request(
            Change::Resume,
            Some(newest.map_or(StartFrom::Empty, |(path, _)| StartFrom::Savepoint(path))),
        )
        .unwrap();
}

/// Cancels the jobs on the session cluster that the restored store does not know, as an operator would have to.
fn stop_unknown_jobs(model: &mut Model) {
    for id in model.flink.live() {
        if model.world.view().get(&JobKey::new(&id)).unwrap().is_none() {
            model.flink.end(&id, JobState::Canceled);
        }
    }
}

/// Applies random requests and faults to a deployment that runs, and then lets it settle.
fn run_events(config: Config, events: Vec<(usize, usize)>) {
    let mut model = Model::running_with(config);
    // From now on, a start from empty state counts as lost state.
    model.flink.floor = 1;
    model.policy.savepoint_interval = "15s".parse().ok();
    model.policy.savepoint_keep = Some(1);
    model.policy.restart_after_stall = "2s".parse().ok();
    model.apply("v1");
    let (mut stale_plan, mut backup, mut was_restored) = (model.plan(), model.world.view(), false);
    for (number, (event, steps)) in events.into_iter().enumerate() {
        model.prune();
        let changes = [Change::Suspend, Change::Resume, Change::Restart, Change::Rollback(None)];
        let (record, job) = (model.record(), model.job().map(|(id, _)| id));
        match event {
            _ if record.status() == Status::Blocked => {
                let may_block = was_restored || !(config.is_application && config.has_checkpoints);
                assert!(may_block, "an application with checkpoints is blocked: {:#?}", record.events);
                unblock(&mut model);
            }
            0..4 => drop(model.request(changes[event].clone(), None)),
            4 => drop(model.apply(&format!("v{number}"))),
            5 => drop(model.apply(["broken", "crash", "names-savepoint", "huge"][steps % 4])),
            6 => {
                model.parallelism = 3 - model.parallelism;
                model.apply(&record.generation(record.desired).unwrap().run.spec.args[0]);
            }
            7 => model.kill_dispatcher(),
            8 => model.kill_node(),
            9 => model.kill_job_manager(),
            10 => model.flink.kill_task_manager(),
            11 => model.flink.live().iter().for_each(|id| model.flink.end(id, JobState::Failed)),
            12 => (model.flink.savepoints_fail, model.flink.stops_fail) = (steps == 0, steps == 1),
            13 => drop(model.world.commit(std::mem::replace(&mut stale_plan, model.plan()))),
            14 => model.draining = job.filter(|_| config.is_application),
            15 if steps < 6 => backup = model.world.view(),
            15 => {
                model.restore(&backup);
                was_restored = true;
            }
            16 => model.run_for(20),
            17 => super::problems::report_stall(&model),
            _ => model.flink.checkpoint(),
        }
        (0..steps).for_each(|_| model.step());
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
        &(configs(), vec((0..21_usize, 0..10_usize), 1..40)),
        |(config, events)| {
            run_events(config, events);
            Ok(())
        },
    );
    outcome.unwrap();
}
