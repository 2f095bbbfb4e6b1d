//! Runs the workload of one seed in virtual time against [`OneCore`], a store without Raft, and checks the history.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kv_client::Kv;
use tokio::sync::watch;

use super::one_core::OneCore;
use super::{Env, Options, Stage, Truth, WorkloadRng, run as run_workload, unsettled};
use crate::checkers::{self, Evidence, LeaseRules, Limits, LogEntry, Recorded};
use crate::history::{Clock, History, Recorder};
use crate::invariants::{ClusterView, Invariants};

/// One write in this many fails, is delayed, or loses its response.
const FAULT_ONE_IN: usize = 25;
/// Virtual time in which all work in progress must finish after the fault phase.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The result of running one seed.
pub struct SeedResult {
    /// The committed log.
    pub log: Vec<LogEntry>,
    /// The recorded operations and events.
    pub history: History,
    /// A snapshot of the simulated job scheduler's records after each change.
    pub records: Vec<records::View>,
    /// The workload's event counters.
    pub counts: BTreeMap<&'static str, u64>,
    /// Violations that the simulated scheduler observed outside the store, in its processes and on its disks.
    pub findings: Vec<String>,
    /// The runs, jobs and packages that were still in progress at the end.
    pub unsettled: Vec<String>,
    /// The virtual time at which the workload ended.
    pub end: Duration,
}

/// Runs one seed: `fault_seconds` virtual seconds of faults, then the recovery phase.
pub fn run(seed: u64, fault_seconds: u64) -> SeedResult {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    let runtime = runtime.expect("a runtime can be made");
    runtime.block_on(run_async(seed, Duration::from_secs(fault_seconds)))
}

async fn run_async(seed: u64, fault_duration: Duration) -> SeedResult {
    let (clock, recorder, truth) = (Clock::start(), Recorder::new(), Truth::default());
    let (stage, stages) = watch::channel(Stage::Faults);
    let store = OneCore::new(clock, WorkloadRng::new(seed), FAULT_ONE_IN);
    let kv: Arc<dyn Kv> = Arc::new(store.clone());
    let env = Env::new(Arc::new(move |_| kv.clone()), recorder.clone(), clock, stages, seed);
    let advance_stages = async {
        tokio::time::sleep(fault_duration).await;
        stage.send_replace(Stage::Recovery);
        let deadline = tokio::time::Instant::now() + RECOVERY_TIMEOUT;
        while tokio::time::Instant::now() < deadline && !unsettled(&store.records()).is_empty() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let unfinished = unsettled(&store.records());
        stage.send_replace(Stage::Over);
        unfinished
    };
    let workload = Box::pin(run_workload(&env, &truth, Options::default(), 1)); // 1 is the first client's id.
    let unsettled = tokio::select! {
        biased;
        () = store.expire_leases() => Vec::new(), // Never returns.
        (unfinished, ()) = async { tokio::join!(advance_stages, workload) } => unfinished,
    };
    SeedResult {
        log: store.log(),
        history: recorder.take(),
        records: store.take_records(),
        counts: env.counters.counts(),
        findings: truth.findings(),
        unsettled,
        end: clock.now(),
    }
}

/// Runs the checkers and invariants, and returns one line per violation.
pub fn check(result: &SeedResult) -> Vec<String> {
    let evidence = Evidence {
        log: &result.log,
        history: &result.history,
        final_states: &[],
        recorded: Recorded::All,
        lease_rules: LeaseRules { end: Some(result.end), ..LeaseRules::default() },
        limits: Limits::default(),
    };
    let (_, findings) = checkers::check_all(&evidence);
    let mut violations: Vec<String> = findings.iter().map(ToString::to_string).collect();
    let view = ClusterView { at: result.end, records: result.records.clone(), ..ClusterView::default() };
    violations.extend(Invariants::new().check(&view).iter().map(ToString::to_string));
    violations.extend(result.findings.iter().cloned());
    violations
}
