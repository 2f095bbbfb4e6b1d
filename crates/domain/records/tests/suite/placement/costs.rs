//! Tests that a queue of waiting jobs does not increase the number of records that the scheduler has to parse.

use kv_client::testing::memo::count_decodes;
use records::Parsed;
use records::applications::{grant_graph_slots, report};
use records::jobs::{Round, Scheduler};
use records::keys::{JobKey, JobOwnerKey};
use serde_json::json;

use super::applications::{submit_application, with_flink_nodes};
use super::cluster::{Capacity, Cluster, FakeCipher, Slots};
use crate::world::NOW_MS;

const WAITING: usize = 40;

/// Submits jobs that no node can run, so that they stay in the queue.
fn fill_queue(cluster: &mut Cluster) {
    for _ in 0..WAITING {
        cluster.submit("u", Slots(1), json!({ "require": { "gpu": "yes" } }));
    }
}

#[test]
fn the_scheduler_reuses_the_jobs_that_its_process_has_already_parsed() {
    let mut cluster = Cluster::with_dispatchers(1);
    cluster.start_in_zone("a", Capacity { slots: 1, gib: 1, cpus: 1 }, "x");
    fill_queue(&mut cluster);
    let (view, mut parsed) = (cluster.world.view(), Parsed::<JobKey>::default());
    parsed.update(&view);
    let [decodes_without_cache, decodes_with_cache] = [None, Some(&parsed)].map(|parsed| {
        let mut round = Round::new("d0", NOW_MS, cluster.now_ms, &FakeCipher);
        round.parsed = parsed;
        let (_, decodes) = count_decodes(|| Scheduler::default().plan(&view, round).unwrap());
        decodes
    });
    assert_eq!(
        decodes_without_cache - decodes_with_cache,
        WAITING,
        "the cache saves one decode for each job"
    );
}

#[test]
fn asking_for_free_capacity_parses_no_waiting_job() {
    let [decodes_without_queue, decodes_with_queue] = [false, true].map(|has_queue| {
        let mut cluster = with_flink_nodes(&["2.3"; 3]);
        let id = submit_application(&mut cluster, Slots(1));
        cluster.tick();
        let epoch = cluster.world.view().created_at(&JobOwnerKey::new(&id)).unwrap().unwrap();
        // The job graph needs two slots, and the application has one. Granting the second slot has to check the free
        // capacity.
        cluster.world.must(|view| report(view, &id, epoch, |application| application.graph_slots = 2));
        if has_queue {
            fill_queue(&mut cluster);
        }
        let view = cluster.world.view();
        let (plan, decodes) = count_decodes(|| grant_graph_slots(&view, &id, &view, cluster.now_ms).unwrap());
        assert!(!plan.is_empty());
        decodes
    });
    assert_eq!(decodes_with_queue, decodes_without_queue);
}
