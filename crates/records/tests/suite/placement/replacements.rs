//! Tests the placement of standby JobManagers, and of the replacement TaskManagers that start before a drain stops the
//! old ones.

use records::applications::{self, Readiness, Tracker};
use records::jobs::{self, Release};
use records::keys::{JobCancelKey, JobOwnerKey, NodeKey};
use records::record::{Capability, Job, JobRole};
use records::{JobId, nodes};
use serde_json::{Value, json};

use super::applications::{kill_process, reconcile, task_managers, with_nodes};
use super::read;
use super::site::Site;

/// Returns a cluster with `count` nodes, in which every process supports standbys and replacements.
fn upgraded(count: usize) -> Site {
    let site = with_nodes(&vec!["2.3"; count]);
    upgrade(&site);
    site
}

/// Advertises the capabilities for standbys and replacements on every live process.
pub fn upgrade(site: &Site) {
    for (id, mut node) in nodes::live(&site.world.view()).unwrap() {
        node.value.advertise(Capability::YIELDING_STANDBYS);
        node.value.advertise(Capability::CORDON);
        node.value.advertise(Capability::REPLACEMENTS);
        node.value.advertise(Capability::STANDBY_JOB_MANAGERS);
        site.world.must(|view| nodes::update(view, &id, &node));
    }
}

pub fn epoch(site: &Site, id: &JobId) -> i64 {
    site.world.view().created_at(&JobOwnerKey::new(id)).unwrap().unwrap()
}

/// Runs five rounds of the dispatchers, and starts every job that is placed.
fn settle(site: &mut Site) {
    for _ in 0..5 {
        for (id, due) in Tracker::default().replacements(&site.world.view()).unwrap() {
            site.world.must(|view| applications::replace(view, &id, &due, site.now_ms));
        }
        reconcile(site);
        for id in site.tick() {
            let epoch = epoch(site, &id);
            site.world.must(|view| jobs::created(view, &id, epoch, site.now_ms));
        }
    }
}

/// Starts an application with 1 GiB TaskManagers. Its JobManager takes 1600 MiB.
fn run(site: &mut Site, standby: u32) -> JobId {
    let id = site.submit("u", 1, json!({ "mode": "application", "memory": "1GiB", "standby": standby }));
    settle(site);
    id
}

/// Drains the node of the application's TaskManager, and returns that TaskManager.
fn drain(site: &mut Site, id: &JobId) -> JobId {
    let old = task_managers(site, id).remove(0);
    let node = site.owner(&old).unwrap();
    site.world.must(|view| nodes::drain(view, &node, 0));
    settle(site);
    old
}

fn release(site: &mut Site, id: &JobId) {
    let epoch = epoch(site, id);
    site.world.must(|view| jobs::release_job(view, Release::new(id, epoch, "drained", site.now_ms)));
    settle(site);
}

fn readiness(site: &Site, id: &JobId, registered: &str) -> Readiness {
    Readiness::of(&site.world.view(), (id, &site.record(id)), &[registered.to_owned()]).unwrap()
}

#[test]
fn a_job_manager_moves_to_its_standby_even_if_the_quota_is_used_up() {
    let mut site = upgraded(5);
    let id = run(&mut site, 1);
    let node = site.owner(&site.record(&id).standby_job(&id).unwrap()).unwrap();
    assert_ne!(site.owner(&id).unwrap(), node);
    site.set_quota("u", json!({ "memory": "4GiB" }));
    kill_process(&site, &id, "KILLED", true);
    settle(&mut site);
    assert_eq!(site.record(&id).placed.unwrap().node, node);
}

#[test]
fn a_standby_prefers_another_zone_than_that_of_its_job_manager() {
    for apart in 0..8 {
        let mut site = upgraded(8);
        let mut zones = std::collections::BTreeMap::new();
        let servers = nodes::live_servers(&site.world.view()).unwrap();
        for (number, (id, mut node)) in servers.into_iter().filter(|(_, node)| node.slots > 0).enumerate() {
            let zone = if number == apart { "b" } else { "a" };
            node.value.set_labels(&[("zone".to_owned(), zone.to_owned())].into());
            site.world.must(|view| nodes::update(view, &id, &node));
            zones.insert(id.node, zone);
        }
        let id = run(&mut site, 1);
        let standby = site.record(&id).standby_job(&id).unwrap();
        assert_ne!(zones[&site.owner(&id).unwrap()], zones[&site.owner(&standby).unwrap()], "{apart}");
    }
}

#[test]
fn a_standby_without_capacity_or_quota_holds_back_no_other_job() {
    for (nodes, quota, reason) in [(1, "100GiB", "the nodes are busy"), (3, "4GiB", "quota")] {
        let mut site = upgraded(nodes);
        site.set_quota("u", json!({ "memory": quota }));
        let id = run(&mut site, 1);
        site.assert_waits(&site.record(&id).standby_job(&id).unwrap(), reason);
        let other = site.submit("u", 1, json!({ "memory": "256MiB" }));
        assert_eq!(site.tick(), [other]);
    }
}

fn is_cancelled(site: &Site, id: &JobId) -> bool {
    site.world.view().created_at(&JobCancelKey::new(id)).unwrap().is_some()
}

#[test]
fn a_standby_yields_its_quota_to_another_job_and_returns_after_it() {
    let mut site = upgraded(3);
    site.set_quota("u", json!({ "memory": "6GiB" }));
    let id = run(&mut site, 1);
    let standby = site.record(&id).standby_job(&id).unwrap();
    let other = site.submit("u", 1, json!({ "memory": "2GiB" }));
    settle(&mut site);
    assert!(site.owner(&other).is_some() && is_cancelled(&site, &standby));
    site.finish(&standby);
    settle(&mut site);
    let next = site.record(&id).standby_job(&id).unwrap();
    site.assert_waits(&next, "quota");
    site.finish(&other);
    assert_eq!(site.tick(), [next]);
}

#[test]
fn a_job_prefers_a_node_on_which_no_standby_must_end() {
    let mut site = upgraded(4);
    let id = run(&mut site, 1);
    let standby = site.record(&id).standby_job(&id).unwrap();
    // Two of these fit beside the TaskManagers, although the standby's node has the most free slots.
    for must_yield in [false, false, true] {
        site.submit("u", 1, json!({ "memory": "3GiB" }));
        settle(&mut site);
        assert_eq!(is_cancelled(&site, &standby), must_yield);
    }
}

#[test]
fn a_standby_keeps_its_capacity_while_its_job_manager_is_being_drained() {
    let mut site = upgraded(2);
    let id = run(&mut site, 1);
    let standby = site.record(&id).standby_job(&id).unwrap();
    let [old, new] = [&id, &standby].map(|job| site.owner(job).unwrap());
    site.submit("u", 1, json!({ "memory": "1GiB" }));
    site.world.must(|view| nodes::drain(view, &old, 0));
    settle(&mut site);
    assert!(!is_cancelled(&site, &standby));
    release(&mut site, &id);
    assert_eq!(site.owner(&id), Some(new));
}

#[test]
fn no_standby_is_added_that_an_earlier_dispatcher_would_remove() {
    let mut site = upgraded(3);
    let id = run(&mut site, 1);
    let earlier = site.world.dispatcher("earlier").me;
    let mut node = site.world.view().get(&NodeKey::new(&earlier.node)).unwrap().unwrap().value;
    node.advertise(Capability::REPLACEMENTS);
    site.world.must(|view| nodes::update(view, &earlier, &node));
    site.set_quota("u", json!({ "memory": "3GiB" }));
    kill_process(&site, &task_managers(&site, &id)[0], "KILLED", true);
    site.finish(&site.record(&id).standby_job(&id).unwrap());
    settle(&mut site);
    assert_eq!(site.record(&id).standby_job(&id), None);
    upgrade(&site);
    settle(&mut site);
    assert!(site.record(&id).standby_job(&id).is_some());
}

#[test]
fn a_stale_dispatcher_does_not_cancel_the_standby_of_a_dead_job_manager() {
    let mut site = upgraded(3);
    let id = run(&mut site, 1);
    let standby = site.record(&id).standby_job(&id).unwrap();
    site.set_quota("u", json!({ "memory": "4GiB" }));
    let stale = site.world.view();
    kill_process(&site, &id, "KILLED", true);
    site.place(0, &stale);
    assert!(!is_cancelled(&site, &standby));
}

#[test]
fn a_growing_application_counts_the_quota_of_its_standby_as_free() {
    let mut site = upgraded(3);
    site.set_quota("u", json!({ "memory": "6GiB" }));
    let id = run(&mut site, 1);
    let epoch = epoch(&site, &id);
    site.world.must(|view| applications::report(view, &id, epoch, |application| application.graph_slots = 3));
    site.world.must(|view| applications::grant_graph_slots(view, &id, &site.world.view(), site.now_ms));
    assert_eq!(site.record(&id).slot_shortage(), None);
    settle(&mut site);
    assert_eq!(task_managers(&site, &id).iter().filter_map(|job| site.owner(job)).count(), 4);
}

#[test]
fn a_standby_never_shares_the_node_of_its_job_manager() {
    let mut site = upgraded(1);
    let id = site.submit("u", 1, json!({ "mode": "application", "memory": "256MiB", "standby": 1 }));
    settle(&mut site);
    site.assert_waits(
        &site.record(&id).standby_job(&id).unwrap(),
        "no node other than that of the JobManager",
    );
}

#[test]
fn no_standby_or_replacement_starts_while_a_process_of_an_older_release_is_registered() {
    let mut site = upgraded(4);
    site.world.dispatcher("earlier");
    let id = run(&mut site, 1);
    drain(&mut site, &id);
    assert_eq!((site.record(&id).standby_job(&id), task_managers(&site, &id).len()), (None, 2));
}

#[test]
fn a_replacement_succeeds_a_drained_task_manager() {
    let mut site = upgraded(3);
    let id = run(&mut site, 0);
    let old = drain(&mut site, &id);
    assert_eq!(readiness(&site, &id, "taskmanager-1"), Readiness::Starting);
    assert_eq!(readiness(&site, &id, "taskmanager-2"), Readiness::Ready);
    release(&mut site, &old);
    assert_eq!(site.record(&id).application().unwrap().task_managers, [2]);
    assert!(site.record(&old).state.is_terminal());
    assert_eq!(site.record(&task_managers(&site, &id)[0]).task_manager().unwrap().series_number(), 1);
}

#[test]
fn a_leaving_task_manager_that_crashes_is_reported() {
    let mut site = upgraded(3);
    let id = run(&mut site, 0);
    let old = drain(&mut site, &id);
    kill_process(&site, &old, "KILLED", true);
    settle(&mut site);
    assert_eq!(site.world.view().snapshot().scan(format!("/flink-ha/{id}/dead/").as_bytes()).count(), 1);
}

#[test]
fn a_drain_that_becomes_a_cordon_removes_the_replacement() {
    let mut site = upgraded(3);
    let id = run(&mut site, 0);
    let old = drain(&mut site, &id);
    let node = site.owner(&old).unwrap();
    site.world.must(|view| nodes::only_cordon(view, &node, 0));
    settle(&mut site);
    assert_eq!(task_managers(&site, &id), [old]);
}

#[test]
fn a_task_manager_without_quota_for_a_replacement_keeps_its_queue_position() {
    let mut site = upgraded(3);
    site.set_quota("u", json!({ "memory": "3GiB" }));
    let id = run(&mut site, 0);
    let later = site.submit("u", 1, json!({ "memory": "1GiB" }));
    let old = drain(&mut site, &id);
    assert_eq!(readiness(&site, &id, "taskmanager-1"), Readiness::Unplaced);
    release(&mut site, &old);
    assert_eq!((site.owner(&old).is_some(), site.owner(&later)), (true, None));
    assert_eq!(task_managers(&site, &id), [old]);
}

#[test]
fn a_setting_chooses_a_standby_job_manager() {
    let port = ("env.java.opts.all", "-Dcom.sun.management.jmxremote.port=9999");
    for (standby, (key, value), expected) in [
        (1, ("other", ""), Some(true)),
        (0, ("other", ""), Some(false)),
        (1, port, Some(false)),
        (1, ("jobmanager.standby", "false"), Some(false)),
        (0, ("jobmanager.standby", " True "), Some(true)),
        (0, ("jobmanager.standby", "2"), None),
    ] {
        let options = serde_json::from_value(json!({ "standby": standby })).unwrap();
        let size = applications::size(&[(key.to_owned(), value.to_owned())].into(), 1, &options);
        assert_eq!(
            size.ok().map(|size| json!(size)["keeps_standby_job_manager"] == true),
            expected,
            "{key}: {value}"
        );
    }
}

#[test]
fn stored_standby_and_replacement_records_round_trip() {
    let stored: Value =
        serde_json::from_str(include_str!("../../../testdata/flink-replacements.json")).unwrap();
    let (job, standby) = (read::<Job>(&stored["job"]), read::<Job>(&stored["standby"]));
    let JobRole::Standby(id) = standby.role() else { panic!("{standby:?}") };
    assert!(job.standby_job(&id).is_some());
    let application = job.application().unwrap();
    assert_eq!((application.needed_task_managers(), application.task_managers_for(1)), (1, 2));
    assert_eq!(json!(application)["keeps_standby_job_manager"], true);
    assert_eq!(read::<Job>(&stored["replacement"]).task_manager().unwrap().series_number(), 1);
}
