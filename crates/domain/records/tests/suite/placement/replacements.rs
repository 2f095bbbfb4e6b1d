//! Tests the placement of standby JobManagers, and of the replacement TaskManagers that start before a drain stops the
//! old ones.

use records::applications::{self, Readiness, Tracker};
use records::jobs::{self, Release};
use records::keys::{JobCancelKey, JobOwnerKey};
use records::record::{Capability, Job, JobKind};
use records::{JobId, nodes};
use serde_json::{Value, json};

use super::applications::{kill_process, reconcile, task_managers, with_flink_nodes};
use super::cluster::{Cluster, Slots};
use super::read;
use crate::world::NOW_MS;

/// Returns a cluster with `count` nodes, which can run standby JobManagers.
fn with_standby_nodes(count: usize) -> Cluster {
    let cluster = with_flink_nodes(&vec!["2.3"; count]);
    allow_standbys(&cluster);
    cluster
}

/// Advertises the capability for standby JobManagers on every live process.
pub(crate) fn allow_standbys(cluster: &Cluster) {
    for (id, mut node) in nodes::live(&cluster.world.view()).unwrap() {
        node.value.advertise(Capability::STANDBY_JOB_MANAGERS);
        cluster.world.must(|view| nodes::update(view, &id, &node));
    }
}

/// Returns the epoch (fencing token) of the job's current owner.
pub(crate) fn epoch(cluster: &Cluster, id: &JobId) -> i64 {
    cluster.world.view().created_at(&JobOwnerKey::new(id)).unwrap().unwrap()
}

/// Runs five rounds of the dispatchers, and starts every job that is placed.
fn settle(cluster: &mut Cluster) {
    for _ in 0..5 {
        for (id, due) in Tracker::default().replacements(&cluster.world.view()).unwrap() {
            cluster.world.must(|view| applications::replace(view, &id, &due, cluster.now_ms));
        }
        reconcile(cluster);
        for id in cluster.tick() {
            let epoch = epoch(cluster, &id);
            cluster.world.must(|view| jobs::created(view, &id, epoch, cluster.now_ms));
        }
    }
}

/// The number of standby TaskManagers of an application. With one, it also gets a standby JobManager.
struct Standbys(u32);

/// Starts an application with 1 GiB TaskManagers. Its JobManager takes 1600 MiB.
///
/// With `Standbys(0)` it uses 2.6 GiB of the quota. With `Standbys(1)` it uses 3.6 GiB, and 5.1 GiB once its standby
/// JobManager runs.
fn start_application(cluster: &mut Cluster, Standbys(standby): Standbys) -> JobId {
    let id =
        cluster.submit("u", Slots(1), json!({ "mode": "application", "memory": "1GiB", "standby": standby }));
    settle(cluster);
    id
}

/// Drains the node of the application's TaskManager, and returns that TaskManager.
fn drain_task_manager(cluster: &mut Cluster, id: &JobId) -> JobId {
    let old = task_managers(cluster, id).remove(0);
    let node = cluster.owner(&old).unwrap();
    cluster.world.must(|view| nodes::drain(view, &node, NOW_MS, None));
    settle(cluster);
    old
}

/// Releases a job, as its drained node does after it has stopped the process.
fn release(cluster: &mut Cluster, id: &JobId) {
    let epoch = epoch(cluster, id);
    cluster.world.must(|view| jobs::release_job(view, Release::new(id, epoch, "drained", cluster.now_ms)));
    settle(cluster);
}

/// Returns whether the replacement is ready, if `registered` is the only TaskManager that the JobManager knows.
fn readiness(cluster: &Cluster, id: &JobId, registered: &str) -> Readiness {
    Readiness::of(&cluster.world.view(), (id, &cluster.record(id)), &[registered.to_owned()]).unwrap()
}

#[test]
fn a_job_manager_moves_to_its_standby_even_if_the_quota_is_used_up() {
    let mut cluster = with_standby_nodes(5);
    let id = start_application(&mut cluster, Standbys(1));
    let node = cluster.owner(&cluster.record(&id).standby_job(&id).unwrap()).unwrap();
    assert_ne!(cluster.owner(&id).unwrap(), node);
    // The new quota is too small for two JobManagers.
    cluster.set_quota("u", json!({ "memory": "4GiB" }));
    kill_process(&cluster, &id);
    settle(&mut cluster);
    assert_eq!(cluster.record(&id).placed.unwrap().node, node);
}

#[test]
fn a_standby_prefers_another_zone_than_that_of_its_job_manager() {
    // Each node in turn is the only one in zone `b`.
    for node_in_zone_b in 0..8 {
        let mut cluster = with_standby_nodes(8);
        let mut zones = std::collections::BTreeMap::new();
        let nodes = nodes::live_nodes(&cluster.world.view()).unwrap();
        for (number, (id, mut node)) in nodes.into_iter().filter(|(_, node)| node.slots > 0).enumerate() {
            let zone = if number == node_in_zone_b { "b" } else { "a" };
            node.value.labels = [("zone".to_owned(), zone.to_owned())].into();
            cluster.world.must(|view| nodes::update(view, &id, &node));
            zones.insert(id.node, zone);
        }
        let id = start_application(&mut cluster, Standbys(1));
        let standby = cluster.record(&id).standby_job(&id).unwrap();
        assert_ne!(
            zones[&cluster.owner(&id).unwrap()],
            zones[&cluster.owner(&standby).unwrap()],
            "{node_in_zone_b}"
        );
    }
}

#[test]
fn a_standby_without_capacity_or_quota_holds_back_no_other_job() {
    // One node has no capacity for the standby JobManager. Three nodes have, but then the quota is too small.
    for (nodes, quota, reason) in [(1, "100GiB", "the nodes are busy"), (3, "4GiB", "quota")] {
        let mut cluster = with_standby_nodes(nodes);
        cluster.set_quota("u", json!({ "memory": quota }));
        let id = start_application(&mut cluster, Standbys(1));
        cluster.assert_waits(&cluster.record(&id).standby_job(&id).unwrap(), reason);
        let other = cluster.submit("u", Slots(1), json!({ "memory": "256MiB" }));
        assert_eq!(cluster.tick(), [other]);
    }
}

fn is_cancelled(cluster: &Cluster, id: &JobId) -> bool {
    cluster.world.view().created_at(&JobCancelKey::new(id)).unwrap().is_some()
}

#[test]
fn a_standby_yields_its_quota_to_another_job_and_returns_after_it() {
    let mut cluster = with_standby_nodes(3);
    cluster.set_quota("u", json!({ "memory": "6GiB" }));
    let id = start_application(&mut cluster, Standbys(1));
    let standby = cluster.record(&id).standby_job(&id).unwrap();
    // This job fits into the quota only without the standby JobManager.
    let other = cluster.submit("u", Slots(1), json!({ "memory": "2GiB" }));
    settle(&mut cluster);
    assert!(cluster.owner(&other).is_some() && is_cancelled(&cluster, &standby));
    cluster.finish(&standby);
    settle(&mut cluster);
    let next = cluster.record(&id).standby_job(&id).unwrap();
    cluster.assert_waits(&next, "quota");
    cluster.finish(&other);
    assert_eq!(cluster.tick(), [next]);
}

#[test]
fn a_job_prefers_a_node_on_which_no_standby_must_end() {
    let mut cluster = with_standby_nodes(4);
    let id = start_application(&mut cluster, Standbys(1));
    let standby = cluster.record(&id).standby_job(&id).unwrap();
    // The first two jobs fit beside the TaskManagers, although the standby's node has the most free slots. The third fits
    // only where the standby runs.
    for must_yield in [false, false, true] {
        cluster.submit("u", Slots(1), json!({ "memory": "3GiB" }));
        settle(&mut cluster);
        assert_eq!(is_cancelled(&cluster, &standby), must_yield);
    }
}

#[test]
fn a_standby_keeps_its_capacity_while_its_job_manager_is_being_drained() {
    let mut cluster = with_standby_nodes(2);
    let id = start_application(&mut cluster, Standbys(1));
    let standby = cluster.record(&id).standby_job(&id).unwrap();
    let [old, new] = [&id, &standby].map(|job| cluster.owner(job).unwrap());
    // With this job, the node that is not drained is too small for the standby and all other processes.
    cluster.submit("u", Slots(1), json!({ "memory": "1GiB" }));
    cluster.world.must(|view| nodes::drain(view, &old, NOW_MS, None));
    settle(&mut cluster);
    assert!(!is_cancelled(&cluster, &standby));
    release(&mut cluster, &id);
    assert_eq!(cluster.owner(&id), Some(new));
}

#[test]
fn a_stale_dispatcher_does_not_cancel_the_standby_of_a_dead_job_manager() {
    let mut cluster = with_standby_nodes(3);
    let id = start_application(&mut cluster, Standbys(1));
    let standby = cluster.record(&id).standby_job(&id).unwrap();
    // The standby exceeds the new quota, so a scheduler that still sees the JobManager alive plans to cancel it.
    cluster.set_quota("u", json!({ "memory": "4GiB" }));
    let stale = cluster.world.view();
    kill_process(&cluster, &id);
    cluster.run_scheduler(0, &stale);
    assert!(!is_cancelled(&cluster, &standby));
}

#[test]
fn a_growing_application_counts_the_quota_of_its_standby_as_free() {
    let mut cluster = with_standby_nodes(3);
    cluster.set_quota("u", json!({ "memory": "6GiB" }));
    let id = start_application(&mut cluster, Standbys(1));
    // The job graph needs 3 slots. The two additional TaskManagers fit into the quota only without the standby
    // JobManager.
    let epoch = epoch(&cluster, &id);
    cluster
        .world
        .must(|view| applications::report(view, &id, epoch, |application| application.graph_slots = 3));
    cluster
        .world
        .must(|view| applications::grant_graph_slots(view, &id, &cluster.world.view(), cluster.now_ms));
    assert_eq!(cluster.record(&id).slot_shortage(), None);
    settle(&mut cluster);
    assert_eq!(
        task_managers(&cluster, &id).iter().filter_map(|job| cluster.owner(job)).count(),
        4,
        "three TaskManagers for the graph, and the standby one"
    );
}

#[test]
fn a_standby_never_shares_the_node_of_its_job_manager() {
    let mut cluster = with_standby_nodes(1);
    let id =
        cluster.submit("u", Slots(1), json!({ "mode": "application", "memory": "256MiB", "standby": 1 }));
    settle(&mut cluster);
    cluster.assert_waits(
        &cluster.record(&id).standby_job(&id).unwrap(),
        "no node other than that of the JobManager",
    );
}

#[test]
fn a_replacement_takes_over_from_a_drained_task_manager() {
    let mut cluster = with_standby_nodes(3);
    let id = start_application(&mut cluster, Standbys(0));
    let old = drain_task_manager(&mut cluster, &id);
    // TaskManager 1 is the drained one, and TaskManager 2 is its replacement.
    assert_eq!(readiness(&cluster, &id, "taskmanager-1"), Readiness::Starting);
    assert_eq!(readiness(&cluster, &id, "taskmanager-2"), Readiness::Ready);
    release(&mut cluster, &old);
    assert_eq!(cluster.record(&id).application().unwrap().task_managers, [2]);
    assert!(cluster.record(&old).state.is_terminal());
    // The metrics of TaskManager 2 keep the number of TaskManager 1 in their labels, so that the series continue.
    assert_eq!(cluster.record(&task_managers(&cluster, &id)[0]).task_manager().unwrap().series_number(), 1);
}

#[test]
fn a_leaving_task_manager_that_crashes_is_reported() {
    let mut cluster = with_standby_nodes(3);
    let id = start_application(&mut cluster, Standbys(0));
    let old = drain_task_manager(&mut cluster, &id);
    kill_process(&cluster, &old);
    settle(&mut cluster);
    // Each dead TaskManager is reported by a key under this prefix.
    assert_eq!(cluster.world.view().snapshot().scan(format!("/flink-ha/{id}/dead/").as_bytes()).count(), 1);
}

#[test]
fn a_drain_that_becomes_a_cordon_removes_the_replacement() {
    let mut cluster = with_standby_nodes(3);
    let id = start_application(&mut cluster, Standbys(0));
    let old = drain_task_manager(&mut cluster, &id);
    let node = cluster.owner(&old).unwrap();
    cluster.world.must(|view| nodes::only_cordon(view, &node, NOW_MS));
    settle(&mut cluster);
    assert_eq!(task_managers(&cluster, &id), [old]);
}

#[test]
fn a_task_manager_without_quota_for_a_replacement_keeps_its_queue_position() {
    let mut cluster = with_standby_nodes(3);
    cluster.set_quota("u", json!({ "memory": "3GiB" }));
    let id = start_application(&mut cluster, Standbys(0));
    // This job waits for the quota, and must not get the share that the TaskManager frees when it is released.
    let later = cluster.submit("u", Slots(1), json!({ "memory": "1GiB" }));
    let old = drain_task_manager(&mut cluster, &id);
    assert_eq!(readiness(&cluster, &id, "taskmanager-1"), Readiness::Unplaced);
    release(&mut cluster, &old);
    assert!(cluster.owner(&old).is_some());
    assert_eq!(cluster.owner(&later), None);
    assert_eq!(task_managers(&cluster, &id), [old]);
}

#[test]
fn the_standby_option_and_the_flink_configuration_decide_on_a_standby_job_manager() {
    // A standby JobManager is not started if the JVM options name a fixed port.
    let port = ("env.java.opts.all", "-Dcom.sun.management.jmxremote.port=9999");
    // Each case has the option `standby`, a setting, and whether there is a standby JobManager. `None` is a rejection.
    for (standby, (key, value), expected) in [
        (1, ("other", ""), Some(true)),
        (0, ("other", ""), Some(false)),
        (1, port, Some(false)),
        (1, ("jobmanager.standby", "false"), Some(false)),
        (0, ("jobmanager.standby", " True "), Some(true)),
        (0, ("jobmanager.standby", "2"), None),
    ] {
        let options = serde_json::from_value(json!({ "standby": standby })).unwrap();
        let parallelism = 1;
        let size = applications::size(&[(key.to_owned(), value.to_owned())].into(), parallelism, &options);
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
    let JobKind::Standby(own) = &standby.kind else { panic!("{standby:?}") };
    assert!(job.standby_job(&own.application).is_some());
    let application = job.application().unwrap();
    // In the stored application, TaskManager 3 is replacing TaskManager 1 on a drained node.
    assert_eq!(application.needed_task_managers(), 1);
    assert_eq!(application.task_managers_for(1), 2);
    assert_eq!(json!(application)["keeps_standby_job_manager"], true);
    assert_eq!(read::<Job>(&stored["replacement"]).task_manager().unwrap().series_number(), 1);
}
