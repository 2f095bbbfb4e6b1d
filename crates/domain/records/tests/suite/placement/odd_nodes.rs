//! Tests placement when a node is alive but cannot start its jobs. Nodes test themselves and report *faults*, such as a
//! broken Java. The scheduler also avoids the nodes on which a job has just failed.

use kv_client::record::to_bytes;
use records::health::{Observed, ReasonKind, odd_hosts};
use records::keys::NodeKey;
use records::record::{Fault, RestartStrategy};
use records::{Class, JobId, nodes, testing};
use serde_json::{Value, json};

use super::applications::{reconcile, submit_application, task_managers, with_flink_nodes};
use super::cluster::{Capacity, Cluster, Slots};

/// Reports a fault of a node with this text. `None` clears the fault.
fn set_fault(cluster: &Cluster, node: &str, fault: &Fault, text: Option<&str>) {
    let process = &cluster.nodes[node];
    cluster.world.on(process).must(|view| nodes::faults::report(view, &process.me, fault, text));
}

fn set_java(cluster: &Cluster, node: &str, java: Option<&str>) {
    let mut record = cluster.world.view().get(&NodeKey::new(&node.to_owned())).unwrap().unwrap().value;
    record.java = java.map(Into::into);
    cluster.world.must(|view| nodes::update(view, &cluster.nodes[node].me, &record));
}

/// Returns nodes with these numbers of slots, named `0`, `1` and so on, whose jobs restart after every failure.
fn with_slots(slots: &[u64]) -> Cluster {
    let mut cluster = Cluster::with_dispatchers(2);
    cluster.restart = RestartStrategy::fixed_delay(u32::MAX, 0);
    for (name, slots) in slots.iter().enumerate() {
        cluster.start_in_zone(&name.to_string(), Capacity { slots: *slots, gib: 4, cpus: 4 }, "x");
        set_java(&cluster, &name.to_string(), Some("/bin/java"));
    }
    cluster
}

/// Waits until the job starts, and returns its node.
fn next_node(cluster: &mut Cluster, id: &JobId) -> String {
    assert!(cluster.starts_within_a_minute(id), "{:?}", cluster.record(id).waiting);
    cluster.owner(id).unwrap()
}

#[test]
fn a_job_that_fails_quickly_rotates_through_the_nodes_until_an_attempt_runs_long_enough() {
    let mut cluster = with_slots(&[9, 8, 1]);
    let id = cluster.submit("u", Slots(1), json!({}));
    // Each pair is the expected node and the run time of the attempt there. An attempt of 30 s is long enough: the job
    // then returns to node 0, which has the most free slots.
    for (node, ran_ms) in [("0", 5), ("1", 5), ("2", 5), ("0", 5), ("1", 29_999), ("2", 30_000), ("0", 5)] {
        assert_eq!(next_node(&mut cluster, &id), node);
        cluster.fail_after_ms(&id, ran_ms);
    }
    let stored: Value = serde_json::from_slice(&to_bytes(&cluster.record(&id))).unwrap();
    assert_eq!(
        stored["failed_on"],
        json!([{ "node": "0", "incarnation": cluster.nodes["0"].me.incarnation }])
    );
    let other = cluster.submit("u", Slots(1), json!({}));
    assert_eq!(
        next_node(&mut cluster, &other),
        "0",
        "one job's failures do not close the node to other jobs"
    );
}

#[test]
fn a_task_manager_leaves_its_node_only_if_it_has_never_registered() {
    let mut cluster = with_flink_nodes(&["2.3"; 4]);
    let id = submit_application(&mut cluster, Slots(1));
    cluster.tick();
    let task_manager = &task_managers(&cluster, &id)[0];
    let first = cluster.owner(task_manager).unwrap();
    // A TaskManager reports a run time of 0 if it has never registered with its JobManager. So it has registered before
    // the first failure below, but not before the second.
    cluster.fail_after_ms(task_manager, 2_000);
    assert_eq!(next_node(&mut cluster, task_manager), first);
    cluster.fail_after_ms(task_manager, 0);
    assert_ne!(next_node(&mut cluster, task_manager), first);
}

#[test]
fn a_fault_excludes_a_node_only_for_the_jobs_that_it_affects() {
    let mut cluster = with_flink_nodes(&["2.3"]);
    set_java(&cluster, "n0", Some("/bin/java"));
    set_fault(&cluster, "n0", &Fault::old_plugin("2.3"), Some("has an old plugin"));
    set_fault(&cluster, "n0", &Fault::flink("2.3"), Some("cannot start Flink 2.3"));
    let application = submit_application(&mut cluster, Slots(1));
    cluster.assert_waits(&application, "no working node can take the job: node n0 cannot start Flink 2.3");
    let process_job = cluster.submit("u", Slots(1), json!({}));
    assert_eq!(cluster.tick(), std::slice::from_ref(&process_job));
    cluster.finish(&process_job);

    set_fault(&cluster, "n0", &Fault::flink("2.3"), None);
    assert_eq!(cluster.tick(), []);
    cluster.assert_waits(&application, "no working node can take the job: node n0 has an old plugin");
    set_fault(&cluster, "n0", &Fault::old_plugin("2.3"), None);
    set_fault(&cluster, "n0", &Fault::JAVA, Some("cannot start Java"));
    assert!(cluster.tick().contains(&application));
    let process_job = cluster.submit("u", Slots(1), json!({}));
    cluster.assert_waits(&process_job, "node n0 cannot start Java");
    // `closed` means that the node takes no new process jobs.
    assert!(cluster.world.slots_of(&cluster.nodes["n0"]).closed);
    set_fault(&cluster, "n0", &Fault::JAVA, None);
    assert_eq!(cluster.tick(), [process_job]);
}

#[test]
fn an_application_with_its_own_java_uses_a_faulty_node_only_as_a_last_resort() {
    let mut cluster = with_flink_nodes(&["2.3"]);
    set_fault(&cluster, "n0", &Fault::flink("2.3"), Some("cannot start Flink 2.3"));
    cluster.configuration.insert("containerized.master.env.JAVA_HOME".into(), "/opt/java".into());
    let id = submit_application(&mut cluster, Slots(1));
    let started = cluster.tick();
    assert_eq!(started.len(), 2, "{:?}", cluster.record(&id).waiting);
    started.iter().for_each(|job| cluster.finish(job));

    // Once a working node exists, the application prefers it.
    cluster.start_with_flink("small", Capacity { slots: 1, gib: 4, cpus: 4 }, "2.3");
    let id = cluster.submit("u", Slots(1), json!({ "mode": "application", "memory": "2GiB" }));
    reconcile(&cluster);
    cluster.tick();
    for job in task_managers(&cluster, &id).iter().chain([&id]) {
        assert_eq!(cluster.owner(job).unwrap(), "small");
    }
}

/// A fault can be newer than a placement, so the node must reject the job itself.
#[test]
fn a_broken_node_claims_no_job_that_is_placed_on_it() {
    let mut cluster = with_slots(&[1]);
    let id = cluster.submit("u", Slots(1), json!({}));
    // Run only the first half of a `tick`: the job is placed, but the node has not claimed it yet.
    cluster.now_ms += 1000;
    for dispatcher in 0..2 {
        cluster.run_scheduler(dispatcher, &cluster.world.view());
    }
    set_fault(&cluster, "0", &Fault::JAVA, Some("cannot start Java"));
    let node = &cluster.nodes["0"];
    let rejection = cluster.world.rejection_of(|view| testing::claim(view, &id, &node.me, node.lease));
    assert_eq!(rejection.class, Class::NotYet);
    assert_eq!(&*rejection.text, "node 0 cannot start Java");
}

#[test]
fn a_node_that_is_too_old_gets_no_job() {
    let mut cluster = with_slots(&[9, 1]);
    let mut record = cluster.world.view().get(&NodeKey::new(&"0".to_owned())).unwrap().unwrap().value;
    record.version = "0.5.0".to_owned();
    cluster.world.must(|view| nodes::update(view, &cluster.nodes["0"].me, &record));
    let id = cluster.submit("u", Slots(1), json!({}));
    assert_eq!(next_node(&mut cluster, &id), "1");
}

#[test]
fn missing_java_is_reported_only_if_another_node_has_java() {
    let mut cluster = with_slots(&[9, 1]);
    let reported = |cluster: &Cluster| {
        let reasons = odd_hosts(&Observed::default(), &cluster.world.view()).unwrap();
        Vec::from_iter(reasons.into_iter().map(|reason| (reason.kind, reason.text)))
    };
    set_java(&cluster, "0", None);
    set_fault(&cluster, "0", &Fault::JAVA, Some("cannot start Java"));
    assert_eq!(reported(&cluster), [(ReasonKind::HostFault, "node 0 cannot start Java".to_owned())]);
    let stored = cluster.world.view().get(&NodeKey::new(&"0".to_owned())).unwrap().unwrap().value;
    assert_eq!(json!(stored.faults), json!({ "java": "cannot start Java" }));
    let id = cluster.submit("u", Slots(1), json!({}));
    assert_eq!(next_node(&mut cluster, &id), "1");

    // Now no node has Java.
    set_java(&cluster, "1", None);
    assert_eq!(reported(&cluster), []);
    let id = cluster.submit("u", Slots(1), json!({}));
    assert_eq!(
        next_node(&mut cluster, &id),
        "0",
        "if no node has Java, the job is placed so that it fails with a clear error"
    );
}

#[test]
fn a_job_waits_while_the_disk_of_the_only_node_is_full() {
    let mut cluster = with_slots(&[1]);
    let set_disk_problem = |cluster: &Cluster, problem: Option<&str>| {
        let mut record = cluster.world.view().get(&NodeKey::new(&"0".to_owned())).unwrap().unwrap().value;
        record.disk_problem = problem.map(str::to_owned);
        cluster.world.must(|view| nodes::update(view, &cluster.nodes["0"].me, &record));
    };
    set_disk_problem(&cluster, Some("it is full"));
    let id = cluster.submit("u", Slots(1), json!({}));
    assert!((0..5).all(|_| cluster.tick().is_empty()));
    let reason = "no working node can take the job: node 0 cannot store the job's files: it is full";
    assert_eq!(cluster.record(&id).waiting.as_deref(), Some(reason));
    set_disk_problem(&cluster, None);
    assert_eq!(next_node(&mut cluster, &id), "0");
}

#[test]
fn a_node_without_a_sandbox_gets_no_job_and_claims_none() {
    let mut cluster = with_slots(&[1]);
    let id = cluster.submit("u", Slots(1), json!({}));
    // The job is placed before the node reports the fault.
    cluster.now_ms += 1000;
    for dispatcher in 0..2 {
        cluster.run_scheduler(dispatcher, &cluster.world.view());
    }
    set_fault(&cluster, "0", &Fault::SANDBOX, Some("has no sandbox"));
    let node = &cluster.nodes["0"];
    let rejection = cluster.world.rejection_of(|view| testing::claim(view, &id, &node.me, node.lease));
    assert_eq!(&*rejection.text, "node 0 has no sandbox");
    assert!((0..5).all(|_| cluster.tick().is_empty()));
    let reason = "no working node can take the job: node 0 has no sandbox";
    assert_eq!(cluster.record(&id).waiting.as_deref(), Some(reason));
    set_fault(&cluster, "0", &Fault::SANDBOX, None);
    assert_eq!(next_node(&mut cluster, &id), "0");
}
