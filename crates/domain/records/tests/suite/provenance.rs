//! Tests that a run and its job record who started them and which code they run.

use kv_client::record::from_bytes;
use records::keys::{JobKey, RunKey};
use records::ownership::{Actor, Owned as _};
use records::record::{Job, Overlap, Run};
use records::{history, index};

use crate::due_times::model::Model;
use crate::world::{World, admit_request, assert_encodes_to, job, lookup, stated, trigger};

fn stored(world: &World) -> (Run, Job) {
    let view = world.view();
    let run = view.get(&RunKey::new(&trigger("t"))).unwrap().unwrap().value;
    (run, view.get(&JobKey::new(&job(1))).unwrap().unwrap().value)
}

#[test]
fn a_run_records_its_jar_and_each_package_once() {
    let world = World::default();
    let node = world.node("n");
    let (program, lib) = (world.package("p:1", &node, "p"), world.package("lib:2", &node, "lib"));
    let mut request = admit_request("t", job(1), &program, &world.dispatcher("d"));
    request.jar_name = Some("billing.jar".into());
    request.spec.class_path = vec![lib.clone(), lib];
    let code = world.admit(&request).code.unwrap();
    assert_eq!(code.to_string(), "billing.jar@d, lib:2@digest-lib");
    let (run, job) = stored(&world);
    let retry = lookup(&world.view(), &trigger("t"), &stated("d")).unwrap().unwrap();
    for recorded in [run.code.clone(), job.code.clone(), retry.code] {
        assert_eq!(recorded.as_ref(), Some(&code));
    }
}

#[test]
fn a_long_file_name_is_cut() {
    let world = World::default();
    let program = world.package("p:1", &world.node("n"), "p");
    let mut request = admit_request("t", job(1), &program, &world.dispatcher("d"));
    request.jar_name = Some("\u{e9}".repeat(1000));
    assert_eq!(world.admit(&request).code.unwrap().jar.unwrap().name, Some("\u{e9}".repeat(255)));
}

#[test]
fn a_scheduled_run_records_the_jar_of_its_template() {
    let mut model = Model::new(Overlap::Skip);
    model.run.stated.jar_digest = Some("e".into());
    model.run.jar_name = "nightly.jar".into();
    model.apply().unwrap();
    model.run_at_minute(1);
    assert_eq!(model.oldest_live_job().code.as_ref().unwrap().to_string(), "nightly.jar@e");
}

#[test]
fn the_user_who_started_a_run_is_named_and_indexed_but_does_not_own_it() {
    let world = World::default();
    let program = world.package("p:1", &world.node("n"), "p");
    let mut request = admit_request("t", job(1), &program, &world.dispatcher("d"));
    request.submission.actor = Actor::restricted("ci");
    request.started_by = Some("bob".into());
    world.admit(&request);
    let (run, record) = stored(&world);
    assert_eq!((run.started_by.as_deref(), run.owned_by()), (Some("bob"), Some("ci")));
    assert_eq!((record.started_by.as_deref(), record.owned_by()), (Some("bob"), Some("ci")));
    for user in ["ci", "bob"] {
        assert!(index::facets(&record).contains(&index::Facet::Submitter(user.into())), "{user}");
    }
    let timeline = history::timeline(&world.view(), &job(1)).unwrap().unwrap();
    assert_eq!(timeline.events[0].text, "accepted by dispatcher d from user ci, started by user bob");
}

#[test]
fn the_stored_form_is_pinned_and_earlier_records_have_none() {
    let bytes = include_str!("../../testdata/job-with-code.json").trim_end();
    let record: Job = from_bytes(bytes.as_bytes()).unwrap();
    assert_encodes_to(&record, bytes);
    assert_eq!(record.code.as_ref().unwrap().to_string(), "billing.jar@d, lib:2@e");
    assert_eq!(record.started_by.as_deref(), Some("bob"));
    let earlier: Job = from_bytes(include_bytes!("../../testdata/job-with-history.json")).unwrap();
    assert_eq!((earlier.code.clone(), earlier.started_by.as_deref()), (None, None));
}
