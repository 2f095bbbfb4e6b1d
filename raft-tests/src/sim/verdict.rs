//! Runs the final checks: rebuilds the committed log from the observed entries, and checks the clients' history and
//! every observed replica state against it.

use consensus::LoggedEntry;
use kv_client::Snapshot;
use records::invariants::{invariants, step_violations};
use records::{Scope, View};

use super::observer::one_based;
use super::report::Report;
use super::world::World;
use crate::checkers::{
    CheckCounts, Evidence, FinalState, LeaseRules, Limits, LogEntry, Recorded, Replay, check_all,
    final_state, operators,
};
use crate::history::History;

/// A seed with fewer successful calls proves nothing, and fails.
const MIN_SUCCESSFUL_CALLS: u64 = 50;
const MAX_REPORTED_PER_CHECK: usize = 5;

/// Runs the checkers that need the whole history, and fills in the report.
pub(crate) fn check(world: &mut World, history: &History, report: &mut Report) {
    let log = match committed_log(world) {
        Ok(log) => log,
        Err(error) => return world.violation("committed-log", error),
    };
    // With `final_states`, `check_all` would expect every event even on cancelled watches, so the states are checked below.
    let evidence = Evidence {
        log: &log,
        history,
        final_states: &[],
        recorded: Recorded::All,
        lease_rules: lease_rules(world),
        limits: Limits::default(),
    };
    let (counts, findings) = check_all(&evidence);
    world.violations.extend(findings);
    let replay = Replay::new(&log);
    world.violations.extend(final_state(&replay, &final_states(world)));
    let (responses, leaders) = (&history.member_responses, &world.observer.leaders);
    world.violations.extend(operators(&replay, &log, responses, leaders, world.tick));
    check_state_samples(world, &replay);
    for text in record_violations(&replay) {
        world.violation("records", text);
    }
    report.add_history_counts(&counts);
    report.entries = log.len() as u64;
    for response in responses {
        *report.operator_responses.entry(response.message.name().to_owned()).or_default() += 1;
    }
    report.histories = 1; // Proves to `cargo xtask prove` that this seed's history was checked.
    if report.ok < MIN_SUCCESSFUL_CALLS {
        world.violation("run", format!("{} calls succeeded: too few to check anything", report.ok));
    }
}

/// Appends the committed commands to the event log, for debugging.
pub(crate) fn log_committed_entries(world: &mut World) {
    let log = committed_log(world).unwrap_or_default();
    for entry in &log {
        for command in entry.batch.iter().flat_map(|batch| &batch.commands) {
            let (index, at) = (entry.index, entry.committed_at.unwrap_or_default());
            world.trace.write_unhashed(format_args!("entry {index} at {at:?} {:?}", command.command));
        }
    }
}

/// Extends the lease checker's tolerance, because leases last longer while a leader's clock or disk is slow.
fn lease_rules(world: &World) -> LeaseRules {
    let slack = LeaseRules::default().slack + world.lease_slack;
    LeaseRules { slack, end: Some(world.now()) }
}

/// Rebuilds the committed log. Fails if an entry is missing or cannot be read.
fn committed_log(world: &World) -> Result<Vec<LogEntry>, String> {
    let mut log = Vec::new();
    for (&index, &term) in &world.observer.committed_terms {
        if index != log.len() as u64 + 1 {
            return Err(format!("entry {} was committed and never seen", log.len() + 1));
        }
        let payload = world.observer.payloads.get(&(index, term)).cloned();
        let payload = payload.ok_or_else(|| format!("entry {index} of term {term} was never seen"))?;
        let batch = match LoggedEntry::read(payload).map_err(|e| format!("entry {index}: {e}"))? {
            LoggedEntry::Batch(batch) => Some(batch),
            LoggedEntry::Skipped => None, // A blank or membership entry.
        };
        log.push(LogEntry { index, term, committed_at: world.invariants.committed_at(index), batch });
    }
    Ok(log)
}

fn final_states(world: &World) -> Vec<FinalState> {
    let state = |handle: consensus::RaftHandle| {
        let core = handle.core();
        let core = core.read();
        FinalState {
            replica: handle.inspect().member_id,
            applied_index: one_based(core.applied().map(|position| position.index)),
            revision: core.revision(),
            hash: core.state_hash(),
            recomputed_hash: core.recompute_hash(),
        }
    };
    world.nodes.iter().filter_map(|node| node.handle()).map(state).collect()
}

/// The first replica state that was observed at each index must equal the replayed state at that index.
fn check_state_samples(world: &mut World, replay: &Replay) {
    let hashes = &replay.hashes;
    let mut mismatches = Vec::new();
    for sample in world.observer.samples.values() {
        let replayed = sample.index.checked_sub(1).and_then(|offset| hashes.get(offset as usize));
        if replayed.is_some_and(|replayed| *replayed != (sample.revision, sample.hash)) {
            mismatches.push(format!("a replica had {sample:?}, but replaying the log gives {replayed:?}"));
        }
    }
    mismatches.into_iter().take(MAX_REPORTED_PER_CHECK).for_each(|text| world.violation("seen-state", text));
}

/// Checks the scheduler's records (runs, jobs and packages) and their transitions, at every revision that changed one.
fn record_violations(replay: &Replay) -> Vec<String> {
    let ranges = Scope::everything().and_indexes().ranges().to_vec();
    let mut before = Snapshot::new(1, ranges, []);
    let mut violations = Vec::new();
    for change in replay.events_from(1) {
        let mut after = before.clone();
        after.advance(change.revision, &change.events);
        if change.events.iter().any(|event| before.covers_key(&event.kv.key)) {
            let view = View::from(after.clone());
            let found = invariants(&view).into_iter().chain(step_violations(&View::from(before), &view));
            violations.extend(found.map(|violation| format!("at revision {}: {violation}", change.revision)));
        }
        before = after;
    }
    violations.truncate(MAX_REPORTED_PER_CHECK);
    violations
}

impl Report {
    fn add_history_counts(&mut self, counts: &CheckCounts) {
        self.ok = counts.ok as u64;
        self.failed = counts.failed as u64;
        self.unknown = counts.unknown as u64;
        self.unknown_committed = counts.unknown_committed as u64;
        self.watches = counts.watches as u64;
        self.watch_events = counts.watch_events as u64;
        self.run_calls = counts.run_calls as u64;
        self.job_starts = counts.job_starts as u64;
    }

    /// Copies the simulator's counters, violations and trace hash.
    pub(crate) fn add_world_counts(&mut self, world: &World) {
        self.leaders = world.observer.leaders.len() as u64;
        self.replica_starts = world.nodes.iter().map(|node| node.start_count()).sum();
        self.steps = world.steps;
        self.virtual_ms = world.now().as_millis() as u64;
        self.faults = world.fault_counts.iter().map(|(kind, count)| (format!("{kind:?}"), *count)).collect();
        self.violations = world.violations.iter().map(ToString::to_string).collect();
        self.trace_hash = world.trace.hash();
    }
}
