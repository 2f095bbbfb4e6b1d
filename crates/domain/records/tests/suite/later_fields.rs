//! Tests forward compatibility: rewriting a record preserves the unknown fields that a newer release has added to its
//! nested values.

use kv_client::record::{from_bytes, to_bytes};
use records::TxnBuilder;
use records::deployments::Change;
use records::record::{Application, Deployment, Membership, Overlap, Schedule, Snapshots, TaskManager};
use records::schedules::ScheduleChange;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::{deployments, due_times};

/// The JSON pointer of the whole value.
const ROOT: &str = "";
/// The JSON pointers of the objects within a run template.
const TEMPLATE: [&str; 5] = [ROOT, "/stated", "/options", "/spec", "/spec/program"];

/// Adds an unknown field to each of these objects, and to each object of the run template at the pointer `run`.
fn with_unknown_fields(mut stored: Value, objects: &[&str], run: Option<&str>) -> Value {
    let mut pointers: Vec<String> = objects.iter().map(ToString::to_string).collect();
    if let Some(run) = run {
        pointers.extend(TEMPLATE.map(|part| format!("{run}{part}")));
    }
    for pointer in pointers {
        stored.pointer_mut(&pointer).expect(&pointer)["later"] = json!({ "at": pointer });
    }
    stored
}

/// Checks that the fields of `with_unknown_fields` survive parsing as `T` and serializing again.
fn assert_kept<T: Serialize + DeserializeOwned>(stored: Value, objects: &[&str], run: Option<&str>) {
    let known = json!(serde_json::from_value::<T>(stored).unwrap());
    let later = with_unknown_fields(known, objects, run);
    assert_eq!(json!(serde_json::from_value::<T>(later.clone()).unwrap()), later);
}

/// Returns the record with unknown fields in its policy, and in its run template at the pointer `run`.
fn of_a_later_release<T: kv_client::Record>(record: &T, run: &str) -> T {
    let stored =
        with_unknown_fields(serde_json::from_slice(&to_bytes(record)).unwrap(), &["/policy"], Some(run));
    from_bytes(stored.to_string().as_bytes()).unwrap()
}

#[test]
fn nested_values_keep_unknown_fields() {
    let schedule = serde_json::from_str(include_str!("../../testdata/schedule.json")).unwrap();
    assert_kept::<Schedule>(schedule, &["/policy", "/manual/0", "/backfill", "/history/1"], Some("/run"));
    let deployment = serde_json::from_str(include_str!("../../testdata/deployment.json")).unwrap();
    let objects = ["/policy", "/generations/0", "/savepoints/0"];
    assert_kept::<Deployment>(deployment, &objects, Some("/generations/1/run"));

    assert_kept::<Application>(json!({}), &[ROOT, "/task_manager"], None);
    assert_kept::<Membership>(json!({}), &[ROOT], None);
    assert_kept::<TaskManager>(
        json!({ "application": "a".repeat(32), "number": 1, "version": "" }),
        &[ROOT],
        None,
    );
    let request = json!({ "number": 1, "action": "stop", "requested-at": 1, "started": false });
    let snapshots = json!({ "checkpoint": {}, "savepoints": [{}], "requests": [request] });
    assert_kept::<Snapshots>(snapshots, &[ROOT, "/checkpoint", "/savepoints/0", "/requests/0"], None);
}

#[test]
fn reapplying_a_schedule_keeps_the_fields_of_a_newer_release() {
    let mut model = due_times::model::Model::new(Overlap::Skip);
    let later = of_a_later_release(&model.record(), "/run");
    let key = due_times::model::key();
    model
        .world
        .must(|view| Ok(TxnBuilder::new().if_unchanged_since(view, &key).put(&key, &later).returning(())));
    assert!(model.apply().unwrap().differences.is_empty());
    assert_eq!(json!(model.record()), json!(later));

    // The unknown fields also survive the writes of a manual run and of a policy change.
    model.request(ScheduleChange::Trigger(Default::default())).unwrap();
    model.run_at_minute(1);
    model.policy.overlap = Overlap::Queue;
    assert_eq!(model.apply().unwrap().differences.len(), 1);
    assert_eq!(json!(model.record().run), json!(later.run));
    assert_eq!(json!(model.record().policy)["later"], json!({ "at": "/policy" }));
}

#[test]
fn reapplying_a_deployment_keeps_the_fields_of_a_newer_release() {
    let mut model = deployments::model::Model::running();
    let later = of_a_later_release(&model.record(), "/generations/0/run");
    let key = deployments::model::key();
    model
        .world
        .must(|view| Ok(TxnBuilder::new().if_unchanged_since(view, &key).put(&key, &later).returning(())));
    assert!(model.apply("v1").differences.is_empty());
    assert_eq!(json!(model.record()), json!(later));

    // The new generation inherits the unknown fields of the run template.
    model.request(Change::Restart).unwrap();
    assert_eq!(json!(model.record().generations[1].run), json!(later.generations[0].run));
}
