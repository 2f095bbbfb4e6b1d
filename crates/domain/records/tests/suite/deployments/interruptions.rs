//! Tests the events and problems that a deployment reports when a lost, stopping or draining node interrupts its job.

use records::deployments::Status;
use records::jobs::{self, Release};
use records::keys::{JobOwnerKey, NodeKey};
use records::record::{Job, ProblemKind};
use records::{JobId, applications, nodes};

use super::model::{Config, Model};
use crate::world::drive_request;

fn events_containing(model: &Model, part: &str) -> Vec<String> {
    model.record().events.into_iter().map(|event| event.text).filter(|text| text.contains(part)).collect()
}

fn epoch(model: &Model, id: &JobId) -> i64 {
    model.world.view().created_at(&JobOwnerKey::new(id)).unwrap().unwrap()
}

fn cause(model: &Model, kind: ProblemKind) -> String {
    model.record().problems().iter().find(|problem| problem.kind == kind).unwrap().cause.clone()
}

/// Takes only the deployment's own step, after this many seconds.
fn reconcile_after_secs(model: &mut Model, seconds: u64) {
    model.flink.now_ms += seconds * 1000;
    model.world.commit(model.plan()).unwrap();
}

/// Takes the scheduler's next step for a job, with any restart delay counted as over.
fn schedule(model: &Model, id: &JobId) {
    let request = jobs::Drive { waited_ms: u64::MAX, now_ms: model.flink.now_ms, ..drive_request(id) };
    model.world.must(|view| jobs::drive(view, &request));
}

#[test]
fn a_lost_node_is_reported_once_with_its_host_and_its_processes() {
    let mut model = Model::running_with(Config::application());
    let (id, _) = model.job().unwrap();
    let own_epoch = epoch(&model, &id);
    // Start a TaskManager on the same node. `resize` adds one only if `last_number` is above 0, which marks the application
    // as placed. The TaskManager gets the next number, which is 2.
    model
        .world
        .must(|view| applications::report(view, &id, own_epoch, |application| application.last_number = 1));
    model.world.must(|view| applications::resize(view, &id, model.flink.now_ms));
    let (_, task_manager) = model.job_record().task_manager_jobs(&id).remove(0);
    schedule(&model, &task_manager);
    model.world.launch(&task_manager, &model.node);
    reconcile_after_secs(&mut model, 1);
    assert_eq!(events_containing(&model, "node n"), Vec::<String>::new());

    // The node dies, and registers again with an address.
    let mut node = model.world.view().get(&NodeKey::new(&"n".into())).unwrap().unwrap().value;
    node.node_address = Some("10.0.0.7:8092".into());
    model.kill_node();
    node.boot = model.world.view().get(&NodeKey::new(&"n".into())).unwrap().unwrap().value.boot;
    model.world.must(|view| nodes::update(view, &model.node.me, &node));
    schedule(&model, &id);
    schedule(&model, &task_manager);
    // Several steps, to show that the event is not repeated.
    (0..3).for_each(|_| reconcile_after_secs(&mut model, 1));
    assert_eq!(
        events_containing(&model, "and with it"),
        ["node n on 10.0.0.7 was lost, and with it the JobManager, taskmanager-2"]
    );
}

#[test]
fn a_node_shutdown_is_reported_with_its_reason() {
    let mut model = Model::running_with(Config::application());
    let (id, _) = model.job().unwrap();
    let release = || Release::new(&id, epoch(&model, &id), "node n is stopping", model.flink.now_ms);
    model.world.must(|view| jobs::release_job(view, release()));
    model.kill_job_manager();
    model.until_status(Status::Restarting);
    model.until_status(Status::Running);
    assert_eq!(
        events_containing(&model, "has stopped"),
        ["node n has stopped the JobManager: node n is stopping"]
    );
}

#[test]
fn restarts_for_a_drain_do_not_count_as_a_restart_loop() {
    for (reason, is_loop) in [("node n is being drained", false), ("node n is stopping", true)] {
        let mut model = Model::running_with(Config::application());
        let (id, _) = model.job().unwrap();
        // Three restarts within 15 minutes are a restart loop.
        for restarts in 1..=3 {
            let release = || Release::new(&id, epoch(&model, &id), reason, model.flink.now_ms);
            model.world.must(|view| jobs::release_job(view, release()));
            model.kill_job_manager();
            model.until(|model| model.record().restarts() == restarts);
            model.until_status(Status::Running);
        }
        assert_eq!(!model.record().problems().is_empty(), is_loop, "{reason}");
    }
}

#[test]
fn losing_the_owner_of_a_session_job_reports_no_interruption() {
    let mut model = Model::running();
    model.kill_node();
    model.run_secs(20);
    assert_eq!(events_containing(&model, "node n"), Vec::<String>::new());
}

#[test]
fn a_restart_after_a_node_loss_names_the_node_and_not_an_earlier_failure() {
    let mut model = Model::running_with(Config::application());
    let restart = |model: &mut Model, fault: fn(&mut Model)| {
        let restarts = model.record().restarts();
        fault(model);
        model.until(|model| model.record().restarts() > restarts);
        model.until_status(Status::Running);
    };
    // The first restart records a failure of the JobManager. The third makes a restart loop, whose cause is checked.
    restart(&mut model, Model::kill_job_manager);
    restart(&mut model, Model::kill_node);
    restart(&mut model, Model::kill_node);
    assert_eq!(cause(&model, ProblemKind::Restarts), "node n was lost");
    assert!(events_containing(&model, "is restarting").last().unwrap().ends_with("node n was lost"));
}

#[test]
fn the_cause_of_an_outage_is_updated_once_a_node_is_available() {
    let mut model = Model::running_with(Config::application());
    let (id, _) = model.job().unwrap();
    model.world.kill(&model.node);
    schedule(&model, &id);
    // The first step notices the outage, which becomes a problem after 60 s.
    reconcile_after_secs(&mut model, 1);
    reconcile_after_secs(&mut model, 60);
    assert!(cause(&model, ProblemKind::NotRunning).starts_with("no node is registered"));

    // `kill_node` starts a node with Flink, and needs a live one to replace.
    model.node = model.world.node("n");
    model.kill_node();
    schedule(&model, &id);
    assert!(matches!(model.job_record(), Job { placed: Some(_), waiting: None, .. }));
    reconcile_after_secs(&mut model, 1);
    assert_eq!(
        cause(&model, ProblemKind::NotRunning),
        "it is starting again after an interruption: node n was lost"
    );
}

/// Releases word the same cause differently, so their dispatchers would keep overwriting each other's text.
#[test]
fn a_cause_is_not_rewritten_while_dispatchers_run_different_versions() {
    let mut model = Model::running_with(Config::application());
    let (id, _) = model.job().unwrap();
    model.world.kill(&model.node);
    schedule(&model, &id);
    // The first step notices the outage, which becomes a problem after 60 s.
    reconcile_after_secs(&mut model, 1);
    reconcile_after_secs(&mut model, 60);
    for version in ["0.7.0", "0.8.0"] {
        let me = model.world.dispatcher(version).me;
        let mut node = model.world.view().get(&NodeKey::new(&me.node)).unwrap().unwrap().value;
        node.version = version.into();
        model.world.must(|view| nodes::update(view, &me, &node));
    }
    // With dispatchers of one version, these steps would change the cause, as in the test above.
    model.node = model.world.node("n");
    model.kill_node();
    schedule(&model, &id);
    reconcile_after_secs(&mut model, 1);
    assert!(cause(&model, ProblemKind::NotRunning).starts_with("no node is registered"));
}
