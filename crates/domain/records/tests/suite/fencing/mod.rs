//! Tests job fencing in the simulation of `sim`. A job's process must be dead before the job loses its owner, and the
//! job must survive process restarts and store outages.
//!
//! A node may keep a job running while it renews its lease, or while all its *witnesses* (dispatchers) *promise* not to
//! evict the job. The job's *fence* names that lease and those witnesses. `records::fencing` describes the protocol.

mod plans;
mod sim;

use testkit::campaign_size;

use self::sim::{Bug, Config, NODE, PROCESSES, STORE, Sim, TTL_MS};

const HALF_AN_HOUR_MS: u64 = 1_800_000;
const DISPATCHERS: [usize; 3] = [NODE + 1, NODE + 2, NODE + 3];

/// Injects up to twelve rounds of random faults, and stops once the job is evicted.
fn run_seed(seed: u64, bug: Option<Bug>) -> Result<Sim, String> {
    // The seed also chooses the number of dispatchers, and how many messages are slow.
    let mut sim = Sim::new(Config { seed, dispatchers: 1 + (seed % 3) as usize, outage_ms: 4 * TTL_MS, bug });
    sim.slow_one_in = [0, 30, 4][(seed / 3 % 3) as usize];
    sim.run_ms(5_000)?;
    for _ in 0..12 {
        if sim.evicted_ms.is_some() {
            break;
        }
        for _ in 0..=sim.random_below(3) {
            inject_fault(&mut sim);
        }
        let longest_ms = [TTL_MS / 3, TTL_MS, 2 * TTL_MS, 6 * TTL_MS][sim.random_below(4) as usize];
        let ms = sim.random_below(longest_ms);
        sim.run_ms(ms)?;
    }
    Ok(sim)
}

fn inject_fault(sim: &mut Sim) {
    let (any, other) =
        (sim.random_below(PROCESSES as u64) as usize, sim.random_below(PROCESSES as u64) as usize);
    let dispatcher = DISPATCHERS[sim.random_below(3) as usize];
    match sim.random_below(14) {
        0..=2 => {
            sim.heal_network();
            sim.has_quorum = true;
        }
        3 => sim.has_quorum = false,
        4 => sim.partition(&[STORE]),
        5 => {
            let side: Vec<_> = (0..PROCESSES).filter(|_| sim.random_below(2) == 0).collect();
            sim.partition(&side);
        }
        // The next three cut one direction of a link.
        6 => sim.links[any][other] = false,
        7 => sim.links[NODE][STORE] = false,
        8 => sim.links[STORE][NODE] = false,
        9 => {
            let ms = sim.random_below(2 * TTL_MS);
            let process = if any == STORE { NODE } else { any };
            sim.freeze(process, ms);
        }
        10 => sim.start(NODE),
        11 => sim.start(dispatcher),
        12 => sim.start_new_dispatcher(dispatcher),
        _ => sim.kill(dispatcher),
    }
}

#[test]
fn campaign_a_job_is_dead_before_it_loses_its_owner() {
    let (seeds, mut evictions) = (campaign_size(30, 600), 0);
    for seed in 0..seeds {
        let sim = run_seed(seed, None).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
        evictions += u64::from(sim.evicted_ms.is_some());
    }
    assert!(evictions > seeds / 4, "only {evictions} of {seeds} seeds reached an eviction");
}

/// A fault scenario. Its first argument is a seed, or a time offset that the test varies.
type Scenario = fn(u64, Option<Bug>) -> Result<Sim, String>;

/// A dispatcher joins, and the node and its old witness are cut off while the node is writing the new fence.
fn cut_during_a_change(offset: u64, bug: Option<Bug>) -> Result<Sim, String> {
    let mut sim = with_one_witness(bug)?;
    sim.start_new_dispatcher(DISPATCHERS[1]);
    sim.run_ms(offset * 100)?;
    sim.partition(&[NODE, DISPATCHERS[0]]);
    sim.run_ms(7 * TTL_MS).map(|()| sim)
}

/// The job runs on promises alone. The node reaches the store long enough to add a witness, but not to renew its lease.
fn change_between_renewals(offset: u64, bug: Option<Bug>) -> Result<Sim, String> {
    let mut sim = with_one_witness(bug)?;
    sim.partition(&[NODE, DISPATCHERS[0]]);
    sim.start_new_dispatcher(DISPATCHERS[1]);
    sim.run_ms(TTL_MS * 2 / 3 + offset * 100)?;
    sim.heal_network();
    sim.run_ms(1_200)?;
    sim.partition(&[NODE]);
    sim.run_ms(2 * TTL_MS).map(|()| sim)
}

/// The witness evicts the job, restarts without the store, and promises again.
fn promise_after_an_eviction(offset: u64, bug: Option<Bug>) -> Result<Sim, String> {
    let mut sim = with_one_witness(bug)?;
    sim.partition(&[NODE]);
    sim.run_ms(TTL_MS + offset * 100)?;
    sim.partition(&[STORE]);
    sim.start(DISPATCHERS[0]);
    sim.run_ms(TTL_MS).map(|()| sim)
}

/// Returns a simulation with one dispatcher that has run for one lease TTL without faults.
fn with_one_witness(bug: Option<Bug>) -> Result<Sim, String> {
    let mut sim = Sim::new(Config { seed: 1, dispatchers: 1, outage_ms: 4 * TTL_MS, bug });
    sim.run_ms(TTL_MS).map(|()| sim)
}

/// The number of timings with which each race runs. They are 100 ms apart, and so span one interval of lease renewals.
const OFFSETS: u64 = 30;

#[test]
fn races_that_random_faults_seldom_produce_keep_the_job_fenced() {
    for (number, race) in
        [cut_during_a_change, change_between_renewals, promise_after_an_eviction].iter().enumerate()
    {
        for offset in 0..OFFSETS {
            race(offset, None)
                .unwrap_or_else(|violation| panic!("race {number}, offset {offset}: {violation}"));
        }
    }
}

/// Injects each bug, and checks that some scenario detects it. The number beside each bug is tried first, to save time.
#[test]
fn the_simulation_detects_every_injected_fencing_bug() {
    let bugs: [(Bug, Scenario, u64); 11] = [
        (Bug::OneWitnessSuffices, run_seed, 0),
        (Bug::PromiseCountsFromItsReceipt, run_seed, 453),
        (Bug::NoOutageTimeout, cut_during_a_change, 0),
        (Bug::ObeysOnlyTheOldFenceDuringAChange, cut_during_a_change, 0),
        (Bug::ChangesFenceWithoutWaiting, change_between_renewals, 0),
        (Bug::EvictsWhileTheLeaseLives, run_seed, 10),
        (Bug::EvictsDespiteItsPromise, run_seed, 22),
        (Bug::ForgetsPromisesAtStart, run_seed, 41),
        (Bug::JoinerEvictsAtOnce, run_seed, 4),
        (Bug::EvictsAChangedKey, run_seed, 240),
        (Bug::GuardAcceptsLateDeadline, promise_after_an_eviction, 0),
    ];
    for (bug, scenario, first_try) in bugs {
        let caught =
            [first_try].into_iter().chain(0..1_000).find(|number| scenario(*number, Some(bug)).is_err());
        let number = caught.unwrap_or_else(|| panic!("no schedule catches {bug:?}"));
        println!("{bug:?} is caught by {number}");
        assert!(scenario(number, None).is_ok(), "{number} fails without {bug:?} too");
    }
}

/// Returns a simulation with two dispatchers that has run for two lease TTLs without faults.
fn settled() -> Sim {
    let mut sim = Sim::new(Config { seed: 1, dispatchers: 2, outage_ms: HALF_AN_HOUR_MS, bug: None });
    sim.run_ms(2 * TTL_MS).unwrap();
    sim
}

/// Heals all faults, and checks that the job is neither killed nor evicted.
fn assert_survives(mut sim: Sim) {
    sim.heal_network();
    sim.has_quorum = true;
    sim.run_ms(4 * TTL_MS).unwrap();
    assert_eq!(sim.killed_ms, None);
    assert_eq!(sim.evicted_ms, None);
}

#[test]
fn a_job_outlives_ten_minutes_without_a_quorum_in_which_every_process_restarts() {
    let mut sim = settled();
    sim.has_quorum = false;
    for process in [DISPATCHERS[0], NODE, DISPATCHERS[1]] {
        sim.run_ms(100_000).unwrap();
        sim.start(process);
    }
    sim.start_new_dispatcher(DISPATCHERS[2]);
    sim.run_ms(300_000).unwrap();
    assert_survives(sim);
}

#[test]
fn a_job_outlives_a_partition_from_the_whole_store_in_which_all_leases_expire() {
    let mut sim = settled();
    sim.partition(&[STORE]);
    sim.run_ms(600_000).unwrap();
    assert_survives(sim);
}

#[test]
fn a_job_outlives_restarts_of_its_node() {
    let mut sim = settled();
    // The node is down for up to 4.75 s each time, which is well within its lease.
    for pause_ms in (0..20).map(|round| round * 250) {
        sim.kill(NODE);
        sim.run_ms(pause_ms).unwrap();
        sim.start(NODE);
        sim.run_ms(TTL_MS / 2).unwrap();
    }
    assert_survives(sim);
}

#[test]
fn an_outage_ends_a_job_after_the_outage_timeout() {
    let mut sim = settled();
    sim.has_quorum = false;
    sim.run_ms(HALF_AN_HOUR_MS).unwrap();
    // The job guard kills the job slightly before the timeout, to allow for clock drift.
    assert!(sim.killed_ms.is_some_and(|at_ms| at_ms > HALF_AN_HOUR_MS * 95 / 100), "{:?}", sim.killed_ms);
}

/// A witness that the node still reaches keeps promising until it sees that the lease has ended. Its last promise then
/// holds for another TTL.
#[test]
fn a_partitioned_nodes_job_moves_within_one_lease_or_two_if_the_node_still_reaches_the_dispatchers() {
    for (reaches_dispatchers, leases) in [(false, 1), (true, 2)] {
        let mut sim = settled();
        if reaches_dispatchers {
            sim.links[NODE][STORE] = false;
        } else {
            sim.partition(&[NODE]);
        }
        sim.run_ms(leases * TTL_MS + 2_000).unwrap();
        assert!(sim.evicted_ms.is_some(), "not within {leases} leases");
    }
}

#[test]
fn dispatchers_that_the_node_never_knew_move_its_job_after_the_outage_timeout() {
    let mut sim = settled();
    sim.kill(NODE);
    // Replace every witness. A dispatcher that is no witness cannot know what the witnesses have promised.
    DISPATCHERS.into_iter().for_each(|dispatcher| sim.start_new_dispatcher(dispatcher));
    sim.run_ms(HALF_AN_HOUR_MS * 98 / 100).unwrap();
    assert_eq!(sim.evicted_ms, None);
    sim.run_ms(HALF_AN_HOUR_MS / 20).unwrap();
    assert!(sim.evicted_ms.is_some());
}
