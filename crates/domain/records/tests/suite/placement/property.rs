//! Checks on random clusters that no node or quota is overcommitted, and that every job that fits starts eventually.
//! Meanwhile small jobs keep arriving, a node restarts, one of two dispatchers plans on stale views, and a faulty node
//! may fail every job.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed, TestRunner};
use records::JobId;
use records::record::{Resources, RestartStrategy};
use serde_json::json;

use super::cluster::{Capacity, Cluster, GIB, Slots};

const ZONES: [&str; 2] = ["x", "y"];
const FAULTY_NODE: &str = "odd";
const USERS: [&str; 2] = ["capped", "free"];
const CAPPED_USER: usize = 0;
/// The quota of the user `capped`.
const CAP_CPUS: u64 = 4;
/// Enough for every job to run twice, one at a time.
const MAX_TICKS: u64 = 250;

/// A generated job. `arrives` and `lasts` are in ticks.
#[derive(Debug, Clone)]
struct TestJob {
    demand: Resources,
    /// An index in `ZONES`, if the job requires a zone.
    zone: Option<usize>,
    /// An index in `USERS`.
    user: usize,
    is_urgent: bool,
    /// True if the job states a time limit.
    has_limit: bool,
    arrives: u64,
    lasts: u64,
}

#[derive(Debug, Clone)]
struct TestNode {
    capacity: Resources,
    /// An index in `ZONES`.
    zone: usize,
}

#[derive(Debug, Clone)]
struct Case {
    nodes: Vec<TestNode>,
    jobs: Vec<TestJob>,
    /// The tick at which the first node restarts.
    restart_at: u64,
    /// How many ticks the second dispatcher's view lags behind.
    lag: usize,
    /// True if a further node, which has the most slots, fails every job at once and reports no fault.
    has_faulty_node: bool,
}

/// Generates 1 to 4 slots, with `least` to 4 GiB and CPUs. In a job's demand, 0 means that the job states no amount.
fn resources(least: u64) -> impl Strategy<Value = Resources> {
    (1..=4_u64, least..=4, least..=4)
        .prop_map(|(slots, gib, cpus)| Resources::new(slots, gib * GIB, cpus * 1000))
}

fn cases() -> impl Strategy<Value = Case> {
    let zone = prop::option::weighted(0.3, 0..2_usize);
    let job = (resources(0), zone, 0..2_usize, any::<[bool; 2]>(), 0..8_u64, 1..5_u64).prop_map(
        |(demand, zone, user, [is_urgent, has_limit], arrives, lasts)| TestJob {
            demand,
            zone,
            user,
            is_urgent,
            has_limit,
            arrives,
            lasts,
        },
    );
    let node = (resources(2), 0..2_usize).prop_map(|(capacity, zone)| TestNode { capacity, zone });
    (vec(node, 1..4), vec(job, 1..10), 0..20_u64, 0..3_usize, any::<bool>()).prop_map(
        |(nodes, jobs, restart_at, lag, has_faulty_node)| Case {
            nodes,
            jobs,
            restart_at,
            lag,
            has_faulty_node,
        },
    )
}

impl TestJob {
    /// Submits the job. It gets no time limit if there is a faulty node, because the limit would count from its first
    /// start there and expire before the job's turn.
    fn submit(&self, cluster: &mut Cluster) -> JobId {
        let has_limit = self.has_limit && !cluster.nodes.contains_key(FAULTY_NODE);
        let Resources { slots, memory_bytes, cpu_millis, .. } = self.demand;
        let options = json!({
            "memory": (memory_bytes > 0).then_some(memory_bytes),
            "cpus": (cpu_millis > 0).then_some(cpu_millis / 1000),
            "require": BTreeMap::from_iter(self.zone.map(|zone| ("zone", ZONES[zone]))),
            "priority": self.is_urgent.then_some(70),
            "timeLimit": has_limit.then(|| format!("{}s", self.lasts + 1)),
        });
        cluster.submit(USERS[self.user], Slots(u32::try_from(slots).unwrap()), options)
    }

    fn fits(&self, node: &TestNode) -> bool {
        self.demand.fits_in(node.capacity) && self.zone.is_none_or(|wanted| wanted == node.zone)
    }
}

/// Checks that the running jobs exceed neither a node's capacity nor the quota, by the test's own accounting.
fn check_load(
    case: &Case,
    cluster: &Cluster,
    running: &BTreeMap<JobId, u64>,
    all: &BTreeMap<JobId, TestJob>,
) {
    let (mut loads, mut charged) = (vec![Resources::default(); case.nodes.len()], 0);
    for id in running.keys() {
        let (job, node) = (&all[id], cluster.owner(id).unwrap().parse::<usize>().unwrap());
        loads[node] = loads[node].plus(job.demand);
        assert!(
            job.fits(&case.nodes[node]) && loads[node].fits_in(case.nodes[node].capacity),
            "node {node} is overcommitted"
        );
        // A job that states no CPUs is charged one for each slot.
        let cpus = if job.demand.cpu_millis > 0 { job.demand.cpu_millis / 1000 } else { job.demand.slots };
        if job.user == CAPPED_USER {
            charged += cpus;
        }
    }
    assert!(charged <= CAP_CPUS, "the quota is exceeded");
}

fn run(case: &Case) {
    let mut cluster = Cluster::with_dispatchers(2);
    cluster.set_quota(USERS[CAPPED_USER], json!({ "cpus": CAP_CPUS }));
    let start = |cluster: &mut Cluster, node: usize| {
        cluster.start_in_zone(&node.to_string(), case.nodes[node].capacity, ZONES[case.nodes[node].zone])
    };
    (0..case.nodes.len()).for_each(|node| start(&mut cluster, node));
    cluster.restart = RestartStrategy::fixed_delay(u32::MAX, 0);
    if case.has_faulty_node {
        cluster.start_in_zone(FAULTY_NODE, Capacity { slots: 8, gib: 4, cpus: 4 }, ZONES[0]);
    }
    // Every submitted job, by id.
    let mut all = BTreeMap::new();
    // The tick at which each running job ends.
    let mut running = BTreeMap::<JobId, u64>::new();
    let mut views = Vec::new();
    // The generated jobs that must still start, and the small jobs that are waiting.
    let (mut pending, mut small) = (Vec::new(), Vec::new());
    for tick in 0..MAX_TICKS {
        for job in case.jobs.iter().filter(|job| job.arrives == tick) {
            let fits = case.nodes.iter().any(|node| job.fits(node));
            // A job that fits only the faulty node would restart there forever, and use up its user's quota.
            if !fits && case.has_faulty_node {
                continue;
            }
            let id = job.submit(&mut cluster);
            if fits {
                pending.push(id.clone());
            }
            all.insert(id, job.clone());
        }
        // Small jobs are always waiting, and they end at different times, so a node never becomes empty by chance. With
        // a faulty node they stop arriving after tick 20, because a job returns to that node instead of reserving a
        // busy one.
        while small.len() < 2 && !(case.has_faulty_node && tick > 20) {
            let demand = Resources::new(1, 0, 0);
            let user = all.len() % USERS.len();
            let lasts = 2 + all.len() as u64 % 3;
            let job = TestJob {
                demand,
                zone: None,
                user,
                is_urgent: false,
                has_limit: tick % 2 == 0,
                arrives: tick,
                lasts,
            };
            let id = job.submit(&mut cluster);
            small.push(id.clone());
            all.insert(id, job);
        }
        running.iter().filter(|(_, ends)| **ends <= tick).for_each(|(id, _)| cluster.finish(id));
        running.retain(|_, ends| *ends > tick);
        if tick == case.restart_at {
            // Starting node 0 again kills its previous incarnation, whose jobs lose their owner.
            start(&mut cluster, 0);
            running.retain(|id, _| cluster.owner(id).is_some());
        }
        cluster.now_ms += 1000;
        views.push(cluster.world.view());
        let newest = views.len() - 1;
        cluster.run_scheduler(0, &views[newest]);
        cluster.run_scheduler(1, &views[newest.saturating_sub(case.lag)]);
        for id in cluster.claim_and_start() {
            if cluster.owner(&id).unwrap() == FAULTY_NODE {
                cluster.fail_after_ms(&id, 0);
                continue;
            }
            pending.retain(|other| *other != id);
            small.retain(|other| *other != id);
            running.insert(id.clone(), tick + all[&id].lasts);
        }
        check_load(case, &cluster, &running, &all);
        if pending.is_empty() && case.jobs.iter().all(|job| job.arrives <= tick) {
            return;
        }
    }
    panic!("{:?} never started: {:?}", all[&pending[0]], cluster.record(&pending[0]).waiting);
}

#[test]
fn campaign_no_node_is_overcommitted_and_every_job_that_fits_starts() {
    let config = Config {
        cases: testkit::campaign_size(24, 120),
        rng_seed: RngSeed::Fixed(52),
        failure_persistence: None,
        max_shrink_iters: 50,
        ..Config::default()
    };
    let check = |case| {
        run(&case);
        Ok(())
    };
    TestRunner::new(config).run(&cases(), check).unwrap();
}
