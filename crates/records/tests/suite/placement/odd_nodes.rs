//! Tests placement when a node is alive but cannot start its jobs. Nodes test themselves and report *faults*, such as a
//! broken Java. The scheduler also avoids the nodes on which a job has just failed.

use meta_client::record::to_bytes;
use records::health::{Observed, ReasonKind, odd_hosts};
use records::keys::NodeKey;
use records::record::{Fault, Resources, RestartStrategy};
use records::{Class, JobId, jobs, nodes};
use serde_json::{Value, json};

use super::applications::{reconcile, submit, task_managers, with_nodes};
use super::site::{GIB, Site};

fn report(site: &Site, node: &str, fault: &Fault, text: Option<&str>) {
    let server = &site.servers[node];
    site.world.on(server).must(|view| nodes::faults::report(view, &server.me, fault, text));
}

fn set_java(site: &Site, node: &str, java: Option<&str>) {
    let mut record = site.world.view().get(&NodeKey::new(&node.to_owned())).unwrap().unwrap().value;
    record.java = java.map(Into::into);
    site.world.must(|view| nodes::update(view, &site.servers[node].me, &record));
}

/// Returns nodes with these numbers of slots, named `0`, `1` and so on, whose jobs restart after every failure.
fn with_slots(slots: &[u64]) -> Site {
    let mut site = Site::new(2);
    site.restart = RestartStrategy::FixedDelay { attempts: u32::MAX, delay_ms: 0 };
    for (name, slots) in slots.iter().enumerate() {
        site.start(&name.to_string(), Resources::new(*slots, 4 * GIB, 4000), "x");
        set_java(&site, &name.to_string(), Some("/bin/java"));
    }
    site
}

fn next_node(site: &mut Site, id: &JobId) -> String {
    assert!((0..60).any(|_| site.tick().contains(id)), "{:?}", site.record(id).waiting);
    site.owner(id).unwrap()
}

#[test]
fn a_job_that_fails_quickly_rotates_through_the_nodes_until_an_attempt_runs_long_enough() {
    let mut site = with_slots(&[9, 8, 1]);
    let id = site.submit("u", 1, json!({}));
    for (node, ran_ms) in [("0", 5), ("1", 5), ("2", 5), ("0", 5), ("1", 29_999), ("2", 30_000), ("0", 5)] {
        assert_eq!(next_node(&mut site, &id), node);
        site.fail(&id, ran_ms);
    }
    let stored: Value = serde_json::from_slice(&to_bytes(&site.record(&id))).unwrap();
    assert_eq!(
        stored["failed_on"],
        json!([{ "node": "0", "incarnation": site.servers["0"].me.incarnation }])
    );
    let other = site.submit("u", 1, json!({}));
    assert_eq!(next_node(&mut site, &other), "0", "one job's failures do not close the node to other jobs");
}

#[test]
fn a_task_manager_leaves_its_node_only_if_it_has_never_registered() {
    let mut site = with_nodes(&["2.3"; 4]);
    let id = submit(&mut site, 1);
    site.tick();
    let task_manager = &task_managers(&site, &id)[0];
    let first = site.owner(task_manager).unwrap();
    site.fail(task_manager, 2_000);
    assert_eq!(next_node(&mut site, task_manager), first);
    site.fail(task_manager, 0);
    assert_ne!(next_node(&mut site, task_manager), first);
}

#[test]
fn a_fault_excludes_a_node_only_for_the_jobs_that_it_affects() {
    let mut site = with_nodes(&["2.3"]);
    set_java(&site, "n0", Some("/bin/java"));
    report(&site, "n0", &Fault::old_plugin("2.3"), Some("has an old plugin"));
    report(&site, "n0", &Fault::flink("2.3"), Some("cannot start Flink 2.3"));
    let application = submit(&mut site, 1);
    site.assert_waits(&application, "no working node can take the job: node n0 cannot start Flink 2.3");
    let plain = site.submit("u", 1, json!({}));
    assert_eq!(site.tick(), std::slice::from_ref(&plain));
    site.finish(&plain);

    report(&site, "n0", &Fault::flink("2.3"), None);
    report(&site, "n0", &Fault::JAVA, Some("cannot start Java"));
    assert!(site.tick().contains(&application));
    let plain = site.submit("u", 1, json!({}));
    site.assert_waits(&plain, "node n0 cannot start Java");
    assert!(jobs::free_slots(&site.world.view(), None).unwrap()[&site.servers["n0"].me].closed);
    report(&site, "n0", &Fault::JAVA, None);
    assert_eq!(site.tick(), [plain]);
}

#[test]
fn an_application_with_its_own_java_uses_a_faulty_node_only_as_a_last_resort() {
    let mut site = with_nodes(&["2.3"]);
    report(&site, "n0", &Fault::flink("2.3"), Some("cannot start Flink 2.3"));
    site.configuration.insert("containerized.master.env.JAVA_HOME".into(), "/opt/java".into());
    let id = submit(&mut site, 1);
    let started = site.tick();
    assert_eq!(started.len(), 2, "{:?}", site.record(&id).waiting);
    started.iter().for_each(|job| site.finish(job));

    site.start("small", Resources::new(1, 4 * GIB, 4000), "2.3");
    let id = site.submit("u", 1, json!({ "mode": "application", "memory": "2GiB" }));
    reconcile(&site);
    site.tick();
    for job in task_managers(&site, &id).iter().chain([&id]) {
        assert_eq!(site.owner(job).unwrap(), "small");
    }
}

/// A dispatcher of 0.5.0 places jobs without regard to faults.
#[test]
fn a_broken_node_claims_no_job_that_is_placed_on_it() {
    let mut site = with_slots(&[1]);
    let id = site.submit("u", 1, json!({}));
    site.now_ms += 1000;
    (0..2).for_each(|dispatcher| site.place(dispatcher, &site.world.view()));
    report(&site, "0", &Fault::JAVA, Some("cannot start Java"));
    let server = &site.servers["0"];
    let rejection = site.world.rejection_of(|view| jobs::claim(view, &id, &server.me, server.lease));
    assert_eq!((rejection.class, &*rejection.text), (Class::NotYet, "node 0 cannot start Java"));
}

#[test]
fn missing_java_is_reported_only_if_another_node_has_java() {
    let mut site = with_slots(&[9, 1]);
    let reported = |site: &Site| {
        let reasons = odd_hosts(&Observed::default(), &site.world.view()).unwrap();
        Vec::from_iter(reasons.into_iter().map(|reason| (reason.kind, reason.text)))
    };
    set_java(&site, "0", None);
    report(&site, "0", &Fault::JAVA, Some("cannot start Java"));
    assert_eq!(reported(&site), [(ReasonKind::HostFault, "node 0 cannot start Java".to_owned())]);
    let stored = site.world.view().get(&NodeKey::new(&"0".to_owned())).unwrap().unwrap().value;
    assert_eq!(stored.extra["faults"], json!({ "java": "cannot start Java" }));
    let id = site.submit("u", 1, json!({}));
    assert_eq!(next_node(&mut site, &id), "1");

    set_java(&site, "1", None);
    assert_eq!(reported(&site), []);
    let id = site.submit("u", 1, json!({}));
    assert_eq!(
        next_node(&mut site, &id),
        "0",
        "if no node has Java, the job is placed so that it fails with a clear error"
    );
}

#[test]
fn a_job_waits_while_the_disk_of_the_only_node_is_full() {
    let mut site = with_slots(&[1]);
    let report = |site: &Site, problem| {
        let mut record = site.world.view().get(&NodeKey::new(&"0".to_owned())).unwrap().unwrap().value;
        record.set_disk_problem(problem);
        site.world.must(|view| nodes::update(view, &site.servers["0"].me, &record));
    };
    report(&site, Some("it is full"));
    let id = site.submit("u", 1, json!({}));
    assert!((0..5).all(|_| site.tick().is_empty()));
    let reason = "no working node can take the job: node 0 cannot store the job's files: it is full";
    assert_eq!(site.record(&id).waiting.as_deref(), Some(reason));
    report(&site, None);
    assert_eq!(next_node(&mut site, &id), "0");
}
