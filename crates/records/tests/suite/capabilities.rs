//! Tests that a job goes only to a node with the capabilities it requires, whichever release places it. Also tests
//! how capabilities, requirements and a dispatcher's URL scheme are stored.

use meta_client::TypedKey;
use meta_client::record::from_bytes;
use records::jobs::{self, Driven};
use records::keys::{JobKey, UnitKey};
use records::record::{Capabilities, Capability, Engine, Job, Node, Placed, Role};
use records::runs::{Admission, admit_run};
use records::{Class, TxnBuilder, nodes, testing};
use serde_json::Value;

use crate::world::{NOW_MS, Proc, World, admit_request, drive_request, job, node};

/// A cluster with one node that has no capabilities, and a request for job 1.
fn before_the_upgrade() -> (World, Proc, Admission) {
    let world = World::default();
    let (old, dispatcher) = (world.server_with_slots("old", 8), world.dispatcher("d"));
    let request = admit_request("t", job(1), &world.package("p:1", &old, "x"), &dispatcher);
    (world, old, request)
}

/// Registers a node that has one slot and this capability.
fn capable_server(world: &World, capability: Capability) -> Proc {
    let slots = 1;
    let server = world.server_with_slots("new", slots);
    let mut record = node(&[Role::Jobmaster], slots, "new-boot");
    record.advertise(capability);
    world.must(|view| nodes::update(view, &server.me, &record));
    server
}

fn drive(world: &World) -> Driven {
    world.must(|view| jobs::drive(view, &drive_request(&job(1))))
}

fn assert_waits(world: &World, expected: &str) {
    let driven = drive(world);
    assert!(matches!(&driven, Driven::Waiting(why) if why.contains(expected)), "{driven:?}");
}

fn record(world: &World) -> Job {
    world.view().get(&JobKey::new(&job(1))).unwrap().unwrap().value
}

/// Returns the restart delay as a dispatcher of an older release reads it. Such a dispatcher ignores capabilities, so a
/// huge delay *holds* the job: it keeps that dispatcher from placing it.
fn stored_pause(world: &World) -> u64 {
    let view = world.view();
    let stored = view.snapshot().get(JobKey::new(&job(1)).encode().as_bytes()).unwrap();
    serde_json::from_slice::<Value>(&stored.value).unwrap()["pause_ms"].as_u64().unwrap_or(0)
}

#[track_caller]
fn assert_held(world: &World, why: &str) {
    const A_CENTURY_MS: u64 = 100 * 365 * 24 * 3600 * 1000;
    assert!(stored_pause(world) > A_CENTURY_MS, "{why}");
}

#[test]
fn a_job_waits_for_a_capable_node_and_stays_held_from_older_dispatchers() {
    let (world, _, mut request) = before_the_upgrade();
    request.spec.configuration.insert("env.java.opts.all".into(), "-Xmx1g".into());
    world.admit(&request);
    assert_held(&world, "an older dispatcher must not place the job");
    assert_waits(&world, "capabilities jvm-options: upgrade a node");

    let new = capable_server(&world, Capability::JVM_OPTIONS);
    assert_eq!(drive(&world), Driven::Placed(new.me.clone()), "although the other node has more free slots");
    let epoch = world.must(|view| testing::claim(view, &job(1), &new.me, new.lease));
    assert_held(&world, "the owner can be lost at any time");

    // The owner releases the job with a real restart delay of 2 s. The record must keep both that delay and the hold.
    world.must(|view| {
        jobs::release_job(
            view,
            jobs::Release::new(&job(1), epoch, "no package", NOW_MS).unstarted(Some(2000)),
        )
    });
    assert_eq!(record(&world).pause_ms, Some(2000));
    assert_eq!(drive(&world), Driven::Pausing);
    assert_held(&world, "a restart delay does not lift the hold");
}

#[test]
fn a_job_without_requirements_is_not_held() {
    let (world, old, mut request) = before_the_upgrade();
    // Blank JVM options require nothing.
    request.spec.configuration.insert("env.java.opts.all".into(), " ".into());
    world.admit(&request);
    assert_eq!(stored_pause(&world), 0);
    assert_eq!(drive(&world), Driven::Placed(old.me));
}

#[test]
fn a_job_inherits_the_requirements_of_its_packages_and_its_jar() {
    let (world, _, mut request) = before_the_upgrade();
    let key = UnitKey::new(&request.spec.program.unit);
    let stored = world.view().get(&key).unwrap().unwrap();
    let mut unit = stored.value.clone();
    unit.require(Capability::FILE_MODES);
    world.commit(TxnBuilder::new().if_unchanged(&key, &stored).put(&key, &unit).returning(())).unwrap();
    request.requires = Capability::JAR_LAUNCH.into();
    world.must(|view| admit_run(view, &request));
    capable_server(&world, Capability::FILE_MODES);
    assert_waits(&world, "capabilities file-modes,jar-launch");
}

#[test]
fn a_misplaced_job_is_not_claimed_and_its_wait_reason_names_the_capability() {
    let (world, old, mut request) = before_the_upgrade();
    // Setting an environment variable requires the capability `environment`.
    request.spec.configuration.insert("containerized.master.env.A".into(), String::new());
    // More than the one slot of the capable node below, so that the job keeps waiting.
    request.spec.parallelism = 2;
    world.admit(&request);
    let key = JobKey::new(&job(1));
    let stored = world.view().get(&key).unwrap().unwrap();
    // Place the job on the node without the capability, as a dispatcher that ignores capabilities would.
    let placed = Some(Placed { node: "old".into(), incarnation: old.me.incarnation, at_ms: 0 });
    let misplaced = Job { placed, ..stored.value.clone() };
    world.commit(TxnBuilder::new().if_unchanged(&key, &stored).put(&key, &misplaced).returning(())).unwrap();
    assert_eq!(
        world.rejection_of(|view| testing::claim(view, &job(1), &old.me, old.lease)).class,
        Class::NotYet
    );
    capable_server(&world, Capability::ENVIRONMENT);
    assert_waits(&world, "largest node has 1, among the nodes with the capabilities environment");
}

#[test]
fn stored_capabilities_and_requirements_are_parsed() {
    let node: Node = from_bytes(include_bytes!("../../testdata/node-with-capabilities.json")).unwrap();
    assert_eq!(node.capabilities().to_string(), "environment,jvm-options,of-a-later-release");
    let mut job: Job = from_bytes(include_bytes!("../../testdata/job-with-requirements.json")).unwrap();
    // In the file, `pause_ms` is the huge delay that holds the job, and `real_pause_ms` is 2000.
    assert_eq!(job.pause_ms, Some(2000));
    assert_eq!(job.requirements().to_string(), "file-modes,jvm-options");

    // On Flink, the same settings require a Flink client instead.
    job.spec.engine = Engine::Flink;
    assert_eq!(job.requirements().to_string(), "file-modes,flink-client");
    // Marks the job as created on Flink.
    job.created_at_ms = Some(1);
    assert_eq!(job.requirements(), Capabilities::default(), "any node can monitor a job that Flink has");
}

#[test]
fn a_dispatchers_scheme_is_stored_beside_its_address() {
    let mut node: Node = from_bytes(include_bytes!("../../testdata/node-with-https.json")).unwrap();
    assert_eq!(node.rest_url().unwrap(), "https://d1.example:8081/a");
    node.set_rest_url("h:1");
    assert_eq!(node.rest_url().unwrap(), "http://h:1");
    node.set_rest_url("https://h:2");
    assert_eq!(node.rest_url().unwrap().as_str(), "https://h:2");
    assert_eq!(node.rest_address.as_deref(), Some("h:2"));
}

#[test]
fn system_properties_need_a_capable_node_but_the_keys_of_an_earlier_run_stay_without_effect() {
    let options = |world: &World| jobs::LaunchSettings::of_job(&record(world)).unwrap().jvm_options;
    let (world, _, mut request) = before_the_upgrade();
    request.spec.configuration.insert("db.url".into(), "x".into());
    request.requires = Capability::SYSTEM_PROPERTIES.into();
    world.admit(&request);
    assert_waits(&world, "capabilities system-properties: upgrade a node");
    assert_eq!(options(&world), ["-Ddb.url=x"]);

    // Admission would now reject the last two keys.
    let (world, old, mut request) = before_the_upgrade();
    let keys = ["db.url", "java.class.path", "env.java.home"];
    request.spec.configuration.extend(keys.map(|key| (key.into(), "x".into())));
    world.admit(&request);
    assert_eq!(drive(&world), Driven::Placed(old.me));
    assert_eq!(options(&world), [""; 0]);
}
