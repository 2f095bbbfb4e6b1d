//! Tests when a deployment allows its job to rescale, and that later jobs inherit the scaled parallelism.

use kv_client::record::from_bytes;
use records::deployments::{Change, Status};
use records::keys::JobOwnerKey;
use records::progress::VertexReading;
use records::record::{Autoscale, AutoscaleMode, Baseline, Deployment, Job, RescaleRequest};
use records::scaling::{self, Decision, Proposal};
use records::{JobId, Plan, Rejection, View, quotas};

use super::model::{Config, Model};
use super::versions::{CANNOT_RESTORE, MAIN_HANGS};
use crate::world::assert_encodes_to;

fn autoscale(mode: AutoscaleMode) -> Option<Autoscale> {
    let mut policy = Autoscale::default();
    policy.max_parallelism = 24;
    policy.mode = mode;
    Some(policy)
}

fn autoscaled(config: Config) -> Model {
    let mut model = Model::with_config(config);
    model.policy.autoscale = autoscale(AutoscaleMode::Apply);
    model.apply("v1");
    model.until_status(Status::Running);
    model
}

/// Commits a planner's step with the id of the current job and the epoch of its owner.
fn as_owner(model: &Model, step: impl Fn(&View, &JobId, i64) -> Result<Plan<()>, Rejection>) {
    let (id, _) = model.job().unwrap();
    let epoch = model.world.view().created_at(&JobOwnerKey::new(&id)).unwrap().unwrap();
    model.world.must(|view| step(view, &id, epoch));
}

/// Submits the owner's decision to scale the operator `a` from 1 to this parallelism, and lets the deployment see it.
/// The decision has no effect if the job may not be rescaled.
fn scale_to(model: &mut Model, parallelism: u32) {
    let (id, name) = ("a".to_owned(), "enrich".to_owned());
    let vertex = VertexReading { id, name, parallelism: 1, max_parallelism: 128, ..VertexReading::default() };
    let request = RescaleRequest { parallelism, ..RescaleRequest::default() };
    let granted = Proposal::requested(vec![vertex], &Default::default(), &request);
    let known = model.job_record().scaling.clone();
    let (follows, now_ms) = (known.status.last_number(), model.flink.now_ms);
    let decision = Decision { granted, shortage: None, request: known.request, follows, now_ms };
    // A retry after a lost response.
    for _ in 0..2 {
        as_owner(model, |view, id, epoch| scaling::decide(view, id, epoch, &decision));
    }
    model.step();
}

/// What a job inherits from the autoscaler.
#[derive(Debug, PartialEq)]
struct Inherited {
    /// The parallelism of the operator `a`, or `None` if the program's own applies.
    parallelism: Option<u32>,
    /// The slots that are granted to the job, or 0 if it was not scaled.
    slots: u32,
}

/// Steps until the next job is admitted, and returns what it inherits.
fn next_start(model: &mut Model) -> Inherited {
    let before = model.job().map(|(id, _)| id);
    model.until(|model| model.job().is_some_and(|(id, _)| Some(id) != before));
    let (_, job) = model.job().unwrap();
    Inherited {
        parallelism: job.scaling.status.parallelism.get("a").copied(),
        slots: job.application().unwrap().slots,
    }
}

/// Flink's Kubernetes operator lost its parallelism overrides on a spec change (FLINK-32589).
#[test]
fn scaled_parallelism_survives_a_reapply_an_upgrade_a_rollback_and_a_failover() {
    let mut model = autoscaled(Config::application());
    scale_to(&mut model, 3);
    assert_eq!(model.record().scaling().rescales, 1);
    assert_eq!(model.record().scaling().slots, 3);
    assert_eq!(model.record().events.last().unwrap().text, "rescale: requested by a user; enrich 1 to 3");
    let changed = model.apply("v1");
    assert!(!changed.is_new && changed.differences.is_empty());

    // The run's parallelism does not override the autoscaler's, so the apply only warns.
    model.parallelism = 2;
    assert!(model.apply("v2").warnings.iter().any(|warning| warning.contains("min-parallelism")));
    assert_eq!(next_start(&mut model), Inherited { parallelism: Some(3), slots: 3 });
    model.until_status(Status::Running);
    model.apply(CANNOT_RESTORE);
    assert_eq!(
        next_start(&mut model),
        Inherited { parallelism: Some(3), slots: 3 },
        "the failing generation"
    );
    assert_eq!(next_start(&mut model), Inherited { parallelism: Some(3), slots: 3 }, "its rollback");
    model.kill_node();
    model.until_status(Status::Running);
    assert_eq!(model.record().scaling().parallelism["a"], 3);
    assert_eq!(model.record().scaling().rescales, 1);

    // Only a lower limit reduces the inherited parallelism.
    model.policy.autoscale.as_mut().unwrap().max_parallelism = 2;
    model.apply("v3");
    assert_eq!(next_start(&mut model), Inherited { parallelism: Some(2), slots: 2 });
}

#[test]
fn a_reset_or_the_removal_of_the_autoscaler_returns_to_the_programs_parallelism() {
    for removes in [false, true] {
        let mut model = autoscaled(Config { is_adaptive: true, ..Config::application() });
        scale_to(&mut model, 3);
        if removes {
            model.policy.autoscale = None;
            assert!(model.apply("v1").is_new);
        } else {
            model.request(Change::ResetScaling).unwrap();
        }
        assert_eq!(next_start(&mut model), Inherited { parallelism: None, slots: 0 });
        model.until_status(Status::Running);
        assert!(model.record().scaling().parallelism.is_empty());
    }
}

#[test]
fn scaled_parallelism_survives_recommend_mode_and_a_rollback_to_before_autoscaling() {
    let mut model = Model::running_with(Config::application());
    model.policy.autoscale = autoscale(AutoscaleMode::Apply);
    model.apply("v2");
    model.until_status(Status::Running);
    scale_to(&mut model, 3);
    model.request(Change::Rollback(Some(1))).unwrap();
    assert_eq!(next_start(&mut model), Inherited { parallelism: Some(3), slots: 3 });
    model.until_status(Status::Running);
    model.policy.autoscale = autoscale(AutoscaleMode::Recommend);
    model.apply("v3");
    assert_eq!(next_start(&mut model), Inherited { parallelism: Some(3), slots: 3 });
}

#[test]
fn a_job_starts_with_at_least_the_runs_slots_and_at_most_those_that_exist() {
    // In the first case the run asks for 3 slots. In the second, the node has capacity for only 3.
    for (parallelism, scaled, slots) in [(3, 2, 3), (1, 20, 3)] {
        let mut model = autoscaled(Config::application());
        scale_to(&mut model, scaled);
        model.request(Change::Suspend).unwrap();
        model.until_status(Status::Suspended);
        model.parallelism = parallelism;
        model.apply("v2");
        model.request(Change::Resume).unwrap();
        assert_eq!(next_start(&mut model), Inherited { parallelism: Some(scaled), slots });
    }
}

#[test]
fn switching_to_recommend_mode_neither_restarts_nor_rescales_the_job() {
    for first in [None, autoscale(AutoscaleMode::Apply)] {
        let mut model = Model::with_config(Config::application());
        model.policy.autoscale = first;
        model.apply("v1");
        model.until_status(Status::Running);
        model.policy.autoscale = autoscale(AutoscaleMode::Recommend);
        assert!(!model.apply("v1").is_new);
        model.step();
        scale_to(&mut model, 3);
        assert_eq!(model.record().scaling().rescales, 0);
    }
}

/// With a parallelism of 1, Flink may chain the whole job to an operator that cannot be scaled.
#[test]
fn the_first_autoscaled_application_with_a_parallelism_of_one_gets_a_warning() {
    let mut model = Model::with_config(Config { is_application: true, ..Config::default() });
    model.policy.autoscale = autoscale(AutoscaleMode::Apply);
    let mut warns = || model.apply("v1").warnings.iter().any(|warning| warning.contains("may chain the job"));
    assert!(warns());
    assert!(!warns(), "only the first apply warns");
}

#[test]
fn a_job_that_would_lose_state_is_not_rescaled() {
    let mut model = autoscaled(Config { has_checkpoints: false, ..Config::application() });
    scale_to(&mut model, 3);
    let ((id, job), request) =
        (model.job().unwrap(), RescaleRequest { parallelism: 2, ..Default::default() });
    assert_eq!(job.scaling.status, Default::default());
    let rejection = scaling::request_rescale(&model.world.view(), &id, &request).err().unwrap();
    assert!(rejection.text.ends_with("the job takes no checkpoints"), "{rejection}");
}

#[test]
fn a_job_that_is_being_replaced_is_not_rescaled() {
    let mut model = autoscaled(Config::starting_early());
    // The next job never becomes ready, so the upgrade stays in progress.
    model.apply(MAIN_HANGS);
    model.run_secs(10);
    scale_to(&mut model, 3);
    assert_eq!(model.record().scaling().rescales, 0);
}

#[test]
fn task_managers_are_granted_within_the_quota_and_the_free_capacity() {
    let model = autoscaled(Config::application());
    let set_quota = |model: &Model, memory: &str| {
        let caps = serde_json::from_value(serde_json::json!({ "memory": memory })).unwrap();
        model.world.must(|view| quotas::set(view, quotas::DEFAULT, caps));
    };
    set_quota(&model, "5GiB");
    let wanted_slots = 8;
    as_owner(&model, |view, id, epoch| scaling::request_slots(view, id, epoch, wanted_slots));
    // First the quota limits the grant. Once the quota is raised, the node's 8 GiB do. The JobManager takes
    // 1600 MiB, and each TaskManager takes 1728 MiB for one slot.
    for (slots, shortage) in [(2, "quota"), (3, "the nodes are busy")] {
        model.world.commit(model.plan()).unwrap();
        let (_, job) = model.job().unwrap();
        assert_eq!(job.application().unwrap().slots, slots);
        assert!(job.scaling.shortage.as_ref().unwrap().contains(shortage), "{:?}", job.scaling);
        set_quota(&model, "1TiB");
    }
}

#[test]
fn the_stored_forms_of_scaling_are_pinned() {
    let stored = [
        include_str!("../../../testdata/deployment-with-scaling.json"),
        include_str!("../../../testdata/job-with-scaling.json"),
    ];
    let record: Deployment = from_bytes(stored[0].as_bytes()).unwrap();
    let job: Job = from_bytes(stored[1].as_bytes()).unwrap();
    assert_encodes_to(&record, stored[0]);
    assert_encodes_to(&job, stored[1]);
    assert_eq!(record.policy.autoscale, job.scaling.policy);
    assert_eq!(record.scaling().parallelism, job.scaling.status.parallelism);
    assert_eq!(job.application().unwrap().slots, record.scaling().slots);
    let baseline = include_str!("../../../testdata/baseline.json").trim_end();
    assert_eq!(
        serde_json::to_string(&serde_json::from_str::<Baseline>(baseline).unwrap()).unwrap(),
        baseline
    );
}
