//! Tests that a queue of waiting jobs does not increase the number of records that the scheduler has to parse.

use meta_client::testing::memo::count_decodes;
use records::Parsed;
use records::applications::{grant_graph_slots, report};
use records::jobs::{Round, Scheduler};
use records::keys::{JobKey, JobOwnerKey};
use records::record::Resources;
use serde_json::json;

use super::applications::{submit, with_nodes};
use super::site::{GIB, Plain, Site};

const WAITING: usize = 40;

/// Submits jobs that no node can run, so that they stay in the queue.
fn queue(site: &mut Site) {
    for _ in 0..WAITING {
        site.submit("u", 1, json!({ "require": { "gpu": "yes" } }));
    }
}

#[test]
fn the_scheduler_reuses_the_jobs_that_its_process_has_already_parsed() {
    let mut site = Site::new(1);
    site.start("a", Resources::new(1, GIB, 1000), "x");
    queue(&mut site);
    let (view, mut parsed) = (site.world.view(), Parsed::<JobKey>::default());
    parsed.update(&view);
    let [alone, sharing] = [None, Some(&parsed)].map(|parsed| {
        let mut round = Round::new("d0", 0, site.now_ms, &Plain);
        round.parsed = parsed;
        count_decodes(|| Scheduler::default().plan(&view, round).unwrap()).1
    });
    assert_eq!(alone - sharing, WAITING);
}

#[test]
fn asking_for_free_capacity_parses_no_waiting_job() {
    let [alone, beside_a_queue] = [false, true].map(|has_queue| {
        let mut site = with_nodes(&["2.3"; 3]);
        let id = submit(&mut site, 1);
        site.tick();
        let epoch = site.world.view().created_at(&JobOwnerKey::new(&id)).unwrap().unwrap();
        site.world.must(|view| report(view, &id, epoch, |application| application.graph_slots = 2));
        if has_queue {
            queue(&mut site);
        }
        let view = site.world.view();
        let (plan, decodes) = count_decodes(|| grant_graph_slots(&view, &id, &view, site.now_ms).unwrap());
        assert!(!plan.is_empty());
        decodes
    });
    assert_eq!(beside_a_queue, alone);
}
