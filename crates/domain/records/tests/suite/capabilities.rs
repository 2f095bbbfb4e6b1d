//! Tests that a job goes only to a node with the capabilities it requires. Also tests how
//! capabilities, requirements and a dispatcher's URL scheme are stored.

use kv_client::record::from_bytes;
use records::jobs::{self, Driven};
use records::keys::JobKey;
use records::record::{Capabilities, Capability, Engine, Job, Node, Placed, Role};
use records::runs::Admission;
use records::{Class, TxnBuilder, nodes, testing};

use crate::world::{Proc, World, admit_request, drive_request, job, node};

/// A cluster with one node that has no capabilities, and a request for job 1.
fn before_the_upgrade() -> (World, Proc, Admission) {
    let world = World::default();
    let (old, dispatcher) = (world.node_with_slots("old", 8), world.dispatcher("d"));
    let request = admit_request("t", job(1), &world.package("p:1", &old, "x"), &dispatcher);
    (world, old, request)
}

/// Registers a node that has one slot and this capability.
fn capable_node(world: &World, capability: Capability) -> Proc {
    let slots = 1;
    let process = world.node_with_slots("new", slots);
    let mut record = node(&[Role::Jobmaster], slots, "new-boot");
    record.advertise(capability);
    world.must(|view| nodes::update(view, &process.me, &record));
    process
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

#[test]
fn a_job_waits_for_a_capable_node() {
    let (world, _, mut request) = before_the_upgrade();
    request.requires = Capability::SYSTEM_PROPERTIES.into();
    world.admit(&request);
    assert_waits(&world, "capabilities system-properties: upgrade a node");
    let new = capable_node(&world, Capability::SYSTEM_PROPERTIES);
    assert_eq!(drive(&world), Driven::Placed(new.me), "although the other node has more free slots");
}

#[test]
fn a_retired_requirement_keeps_no_job_waiting() {
    let (world, old, mut request) = before_the_upgrade();
    request.requires = serde_json::from_str(r#"["file-modes", "jar-launch", "package-classes"]"#).unwrap();
    request.spec.configuration.insert("env.java.opts.all".into(), "-Xmx1g".into());
    world.admit(&request);
    assert_eq!(drive(&world), Driven::Placed(old.me));
}

#[test]
fn a_misplaced_job_is_not_claimed_and_its_wait_reason_names_the_capability() {
    let (world, old, mut request) = before_the_upgrade();
    request.requires = Capability::SYSTEM_PROPERTIES.into();
    // More than the one slot of the capable node below, so that the job keeps waiting.
    request.spec.parallelism = 2;
    world.admit(&request);
    let key = JobKey::new(&job(1));
    let stored = world.view().get(&key).unwrap().unwrap();
    // Place the job on the node without the capability, as a dispatcher that ignores capabilities would.
    let placed = Some(Placed {
        node: "old".into(),
        incarnation: old.me.incarnation,
        at_ms: 0,
        extra: Default::default(),
    });
    let mut misplaced = stored.value.clone();
    misplaced.placed = placed;
    world.commit(TxnBuilder::new().if_unchanged(&key, &stored).put(&key, &misplaced).returning(())).unwrap();
    assert_eq!(
        world.rejection_of(|view| testing::claim(view, &job(1), &old.me, old.lease)).class,
        Class::NotYet
    );
    capable_node(&world, Capability::SYSTEM_PROPERTIES);
    assert_waits(&world, "largest node has 1, among the nodes with the capabilities system-properties");
}

#[test]
fn stored_capabilities_and_requirements_are_parsed() {
    let node: Node = from_bytes(include_bytes!("../../testdata/node-with-capabilities.json")).unwrap();
    assert_eq!(node.capabilities.to_string(), "of-a-later-release");
    let mut job: Job = from_bytes(include_bytes!("../../testdata/job-with-requirements.json")).unwrap();
    // In the file, `pause_ms` is the huge delay that holds the job, and `real_pause_ms` is 2000.
    assert_eq!(job.pause_ms, Some(2000));
    assert_eq!(job.requirements(), Capabilities::default(), "its `file-modes` is retired");

    // On Flink, its JVM options require a Flink client.
    job.spec.engine = Engine::Flink;
    job.kind = records::record::JobKind::SessionJob;
    assert_eq!(job.requirements().to_string(), "flink-client");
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
