//! Simulates one seed: runs a cluster and its clients through these phases, and reports every violation.
//!
//! ```text
//!  settle   all replicas start, form a cluster, and elect a leader
//!  safety   faults are injected and healed while clients work; the invariants are checked after every step
//!  liveness in some seeds: the faults stay, and a slow majority must serve
//!  heal     faults end: in bounded time the cluster must serve, finish its jobs, and converge to one state
//!  verdict  the clients' history is checked against the committed log, which must have every acknowledged write
//! ```
//! The `World` holds the replicas, their disks and the network. The `Load` is the clients, including the job scheduler.

use std::path::PathBuf;
use std::time::Duration;

use kv_types::controls::Control;

use super::inject::Faults;
use super::load::Load;
use super::plan::Plan;
use super::report::Report;
use super::rng::SimRng;
use super::trace::Trace;
use super::verdict;
use super::world::World;
use crate::controls;
use crate::workload::Stage;

const FORM_TIMEOUT: Duration = Duration::from_secs(15);
/// Extra time for planned faults that could not be injected yet, such as a leader crash while there is no leader.
const INJECTION_GRACE: Duration = Duration::from_secs(15);
/// How long a cluster may take to converge after the faults. Broken connections must time out, and a replica may need a
/// checkpoint.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(40);
/// How long clients go on working after the cluster serves again.
const SERVE_FOR: Duration = Duration::from_secs(3);
/// How long the scheduler may take to finish its work in progress. The leases of killed processes must expire first.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
const FINISH_TIMEOUT: Duration = Duration::from_secs(30);

/// The options of a simulation, other than its seed.
#[derive(Debug, Clone)]
pub struct Options {
    /// Where the event log goes.
    pub log: Option<PathBuf>,
    /// Called with the virtual time after each step.
    pub set_system_time: fn(Duration),
    /// The injected bug to enable. It needs the feature `positive-controls`.
    pub control: Option<Control>,
}

/// Derives a plan from the seed, and simulates it.
pub fn run(seed: u64, options: &Options) -> Report {
    let plan = Plan::draw(&SimRng::new(seed).fork("plan"));
    run_plan(seed, &plan, options)
}

/// Runs a given plan. All other randomness comes from the seed.
fn run_plan(seed: u64, plan: &Plan, options: &Options) -> Report {
    let rng = SimRng::new(seed);
    let log = options.log.as_ref().map(std::fs::File::create).transpose();
    let trace = Trace::new(log.expect("the event log can be written"));
    let clients = vec!["c1".to_owned(), "c2".to_owned()];
    let mut world = World::new(plan, &clients, &rng, trace, options.set_system_time);
    let load = Load::start(&mut world, plan, &clients, &rng);
    world.trace.record(Duration::ZERO, format_args!("seed {seed} {:?}", plan.setting));
    controls::enable(options.control);
    let completed = run_phases(&mut world, plan, &load);
    // Disable the bug first, because the final checks replay the log through the same code.
    let injected_bug_hits = controls::disable();
    let history = load.history();
    for text in load.job_violations() {
        world.violation("domain", text); // The name of the checks of jobs and packages.
    }
    for text in load.lock_violations() {
        world.violation("turn", text); // The name of the mutual exclusion check.
    }
    let replicas = world.nodes.len() as u64;
    let mut report = Report { seed, replicas, injected_bug_hits, ..Report::default() };
    if world.violations.is_empty() {
        verdict::check(&mut world, &history, &mut report);
    }
    if completed.is_none() && world.violations.is_empty() {
        world.violation("run", "a phase failed without reporting a violation".into());
    }
    verdict::log_committed_entries(&mut world);
    report.add_world_counts(&world);
    report
}

/// Runs all phases before the verdict. Returns `None` if one failed, which records a violation.
fn run_phases(world: &mut World, plan: &Plan, load: &Load) -> Option<()> {
    // With `late_founders`, a minority starts only after the majority has formed the cluster.
    if plan.setting.late_founders && !world.form_with_a_majority() {
        world.report_stall("settle", "a majority formed no cluster");
        return None;
    }
    if !world.step_until(FORM_TIMEOUT, World::converged) {
        world.report_stall("settle", "no cluster was formed");
        return None;
    }
    let mut faults = Faults::new(world, &plan.faults, &plan.setting);
    let window_end = world.now() + plan.fault_window;
    // A liveness phase may interrupt the planned faults, so it does not wait for those that are not injected yet.
    let deadline = if plan.liveness.is_some() { window_end } else { window_end + INJECTION_GRACE };
    while world.now() < window_end || (faults.has_remaining() && world.now() < deadline) {
        if !world.violations.is_empty() {
            return None;
        }
        faults.advance(world);
        world.step();
    }
    if let Some(liveness) = &plan.liveness {
        if let Err(failure) = liveness.check(world, &mut faults, load) {
            world.report_stall("liveness", &failure);
            return None;
        }
    } else {
        for missed in faults.not_injected(world) {
            world.violation("fault-not-injected", missed);
        }
    }
    world.trace.record(world.now(), "faults end");
    faults.heal_all(world);
    load.set_stage(Stage::Recovery);
    if !world.step_until(CONVERGE_TIMEOUT, |world| load.serves(world.now()) && world.all_serve()) {
        world.report_stall("heal", "the cluster does not serve again");
        return None;
    }
    let serve_until = world.now() + SERVE_FOR;
    if !world.step_until(SETTLE_TIMEOUT, |world| world.now() >= serve_until && load.unsettled().is_empty()) {
        let problem = format!("runs, jobs or packages did not settle: {:?}", load.unsettled());
        world.report_stall("settle", &problem);
        return None;
    }
    load.set_stage(Stage::Over);
    if !world.step_until(FINISH_TIMEOUT, |_| load.has_finished()) {
        world.report_stall("finish", "the clients did not exit");
        return None;
    }
    if !world.step_until(CONVERGE_TIMEOUT, World::converged) {
        world.report_stall("converge", "the replicas did not converge");
        return None;
    }
    world.violations.is_empty().then_some(())
}

impl World {
    /// Records a lack of progress, unless an earlier violation already explains it.
    fn report_stall(&mut self, phase: &'static str, problem: &str) {
        if self.violations.is_empty() {
            let text = format!("{problem}; {}", self.describe());
            self.violation(phase, text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::fault::{Fault, Kind};
    use super::super::plan::PlannedFault;
    use super::*;

    fn report_of(fault: Fault, kind: Kind) -> Report {
        let (at, duration) = (Duration::from_millis(500), Duration::from_millis(500));
        report_of_all(vec![PlannedFault { at, duration, kind, fault }])
    }

    fn report_of_all(faults: Vec<PlannedFault>) -> Report {
        let mut plan = Plan::draw(&SimRng::new(1).fork("plan"));
        plan.fault_window = faults.iter().map(|planned| planned.at + planned.duration).max().unwrap();
        plan.faults = faults;
        plan.with_jobs = false;
        plan.liveness = None;
        // No log reaches this size, so no replica has a checkpoint that a fault could damage.
        plan.setting.checkpoint_bytes = 1 << 30;
        run_plan(1, &plan, &Options { log: None, set_system_time: |_| (), control: None })
    }

    #[test]
    fn a_fault_that_cannot_be_injected_fails_the_run() {
        let fault = Fault::DamagedCheckpoint { replica: 0, newest: true, lost: false };
        let report = report_of(fault, Kind::DamagedCheckpoint);
        let [violation] = report.violations.as_slice() else { panic!("{:?}", report.violations) };
        assert!(violation.starts_with("fault-not-injected at "), "{violation}");
        assert!(report.faults.is_empty(), "{:?}", report.faults);
    }

    /// Delays a follower's acknowledgement until the follower has lost its log. The leader must not count it towards a
    /// quorum. It acknowledges an append or, with `to_probe`, the leader's probe for the end of the follower's log.
    fn check_late_response(to_probe: bool) {
        // The fault needs a follower, and any replica may be the leader, so try it on three replicas.
        let faults = (0..3).map(|replica| PlannedFault {
            at: Duration::from_secs(2 + 3 * replica as u64), // One after another, 3 s apart.
            duration: Duration::ZERO,
            kind: Kind::LateResponse,
            fault: Fault::LateResponse { replica, to_probe },
        });
        let report = report_of_all(faults.collect());
        assert_eq!(report.violations, Vec::<String>::new());
        assert!(report.faults.contains_key("LateResponse"), "{:?}", report.faults);
    }

    #[test]
    fn the_leader_ignores_a_late_response_to_an_append() {
        check_late_response(false);
    }

    #[test]
    fn the_leader_ignores_a_late_response_to_a_probe() {
        check_late_response(true);
    }

    #[test]
    fn the_report_counts_an_injected_fault() {
        let report = report_of(Fault::Crash { replica: Some(0), power_cut: true }, Kind::PowerCutShort);
        assert_eq!(report.violations, Vec::<String>::new());
        assert_eq!(report.faults.get("PowerCutShort"), Some(&1));
        assert_eq!(report.histories, 1); // The clients' history was checked.
    }
}
