//! Crashes processes at every step of an upgrade, and at random. The model's cluster checks P9.

use proptest::collection::vec;
use proptest::test_runner::{Config, RngSeed, TestRunner};
use records::deployments::{Change, Status};
use records::record::{JobState, UpgradeMode};

use super::model::Model;

/// More steps than a failed upgrade and its rollback take.
const STEPS: usize = 30;

fn is_settled(model: &Model) -> bool {
    let is_live = model.job().is_some_and(|(id, _)| model.flink.live() == [id]);
    match model.record().status() {
        Status::Running => is_live,
        status => matches!(status, Status::Blocked | Status::Suspended),
    }
}

#[test]
fn a_crash_at_any_step_of_an_upgrade_loses_no_state() {
    let crashes: [fn(&mut Model); 3] = [Model::kill_dispatcher, Model::kill_node, Model::kill_job_manager];
    let mut blocked = 0;
    for (mode, version) in
        [(UpgradeMode::Savepoint, "v2"), (UpgradeMode::Savepoint, "broken"), (UpgradeMode::LastState, "v2")]
    {
        for (kind, step) in (0..crashes.len()).flat_map(|kind| (0..STEPS).map(move |step| (kind, step))) {
            let mut model = Model::running();
            let before = model.flink.jobs.values().next().unwrap().state;
            model.policy.upgrade_mode = mode;
            model.apply(version);
            (0..step).for_each(|_| model.step());
            let late = model.plan();
            crashes[kind](&mut model);
            model.step();
            model.world.commit(late);
            model.until(is_settled);
            if model.record().status() == Status::Blocked {
                assert_eq!(kind, 2, "only the loss of a JobManager can hide the state (step {step})");
                blocked += 1;
            } else {
                assert!(model.last_start().1 >= before, "{mode:?} {version} {kind} {step}");
                assert_eq!(model.last_start().0, if version == "broken" { "v1" } else { version });
            }
        }
    }
    assert!((1..20).contains(&blocked), "{blocked}");
}

#[test]
fn random_requests_and_crashes_keep_the_promise() {
    let config =
        Config { cases: 60, rng_seed: RngSeed::Fixed(53), failure_persistence: None, ..Config::default() };
    let outcome = TestRunner::new(config).run(&vec((0..16_usize, 0..8_usize), 40), |events| {
        let mut model = Model::running();
        (model.policy.savepoint_interval, model.policy.savepoint_keep) = ("5s".parse().ok(), Some(1));
        let mut late = model.plan();
        for (number, (event, steps)) in events.into_iter().enumerate() {
            let changes = [Change::Suspend, Change::Resume, Change::Restart, Change::Rollback(None)];
            match event {
                0..4 => drop(model.request(changes[event].clone(), None)),
                4 => drop(model.apply(&format!("v{number}"))),
                5 => drop(model.apply(["broken", "crash"][steps % 2])),
                6 => model.policy.upgrade_mode = [UpgradeMode::Savepoint, UpgradeMode::LastState][steps % 2],
                7 => model.kill_dispatcher(),
                8 => model.kill_node(),
                9 if steps < 3 => model.kill_job_manager(),
                10 => model.flink.live().iter().for_each(|id| model.flink.end(id, JobState::Failed)),
                11 => (model.flink.savepoints_fail, model.flink.stops_fail) = (steps == 0, steps == 1),
                12 => drop(model.world.commit(std::mem::replace(&mut late, model.plan()))),
                _ => model.flink.checkpoint(),
            }
            (0..steps).for_each(|_| model.step());
        }
        model.until(is_settled);
        assert!(model.flink.starts[1..].iter().all(|(.., state)| *state > 0), "P9: an empty start");
        Ok(())
    });
    outcome.unwrap();
}
