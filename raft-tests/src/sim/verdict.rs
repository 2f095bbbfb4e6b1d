//! Runs the final checks: rebuilds the committed log from the observed entries, and checks the clients' history and
//! every observed replica state against it.

use meta_client::Snapshot;
use meta_raft::LoggedEntry;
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

/// A run with fewer successful calls proves nothing, and fails.
const MIN_SUCCESSFUL_CALLS: u64 = 50;

/// Runs the checkers that need the whole history, and fills in the report.
pub fn check(world: &mut World, history: &History, report: &mut Report) {
    let log = match committed_log(world) {
        Ok(log) => log,
        Err(why) => return world.violation("committed-log", why),
    };
    // Watches are cancelled midway, so they need not have delivered every event.
    let evidence = Evidence {
        log: &log,
        history,
        finals: &[],
        recorded: Recorded::All,
        lease_rules: lease_rules(world),
        limits: Limits::default(),
    };
    let (figures, findings) = check_all(&evidence);
    world.violations.extend(findings);
    let replay = Replay::of(&log);
    world.violations.extend(final_state(&replay, &finals(world)));
    let tick = world.tick;
    world.violations.extend(operators(&replay, &log, &history.told, &world.observer.leaders, tick));
    compare_samples(world, &replay);
    for text in record_violations(&replay) {
        world.violation("records", text);
    }
    report.add_history_counts(&figures);
    report.entries = log.len() as u64;
    for told in &history.told {
        *report.told.entry(told.word.name().to_owned()).or_default() += 1;
    }
    report.histories = 1;
    if report.ok < MIN_SUCCESSFUL_CALLS {
        world.violation("run", format!("{} calls succeeded: too few to check anything", report.ok));
    }
}

/// Writes what was committed into the event log.
pub fn explain(world: &mut World) {
    let log = committed_log(world).unwrap_or_default();
    for entry in &log {
        for command in entry.batch.iter().flat_map(|batch| &batch.commands) {
            let (index, at) = (entry.index, entry.at.unwrap_or_default());
            world.trace.explain(format_args!("entry {index} at {at:?} {:?}", command.command));
        }
    }
}

/// While a leader's clock or disk is slow, leases last longer.
fn lease_rules(world: &World) -> LeaseRules {
    let slack = LeaseRules::default().slack + world.lease_delay;
    LeaseRules { slack, end: Some(world.now()) }
}

/// The committed log, entry by entry. An error if an entry is missing or cannot be read.
fn committed_log(world: &World) -> Result<Vec<LogEntry>, String> {
    let mut log = Vec::new();
    for (&index, &term) in &world.observer.committed {
        if index != log.len() as u64 + 1 {
            return Err(format!("entry {} was committed and never seen", log.len() + 1));
        }
        let payload = world.observer.entries.get(&(index, term)).cloned();
        let payload = payload.ok_or_else(|| format!("entry {index} of term {term} was never seen"))?;
        let batch = match LoggedEntry::read(payload).map_err(|e| format!("entry {index}: {e}"))? {
            LoggedEntry::Batch(batch) => Some(batch),
            LoggedEntry::Skipped => None,
        };
        log.push(LogEntry { index, term, at: world.invariants.committed_at(index), batch });
    }
    Ok(log)
}

fn finals(world: &World) -> Vec<FinalState> {
    let state = |handle: meta_raft::RaftHandle| {
        let core = handle.core();
        let core = core.read();
        FinalState {
            replica: handle.inspect().member_id,
            applied: one_based(core.applied().map(|at| at.index)),
            revision: core.revision(),
            hash: core.state_hash(),
            recomputed: core.recompute_hash(),
        }
    };
    world.nodes.iter().filter_map(|node| node.handle()).map(state).collect()
}

/// Every observed replica state must equal the replayed state at the same index.
fn compare_samples(world: &mut World, replay: &Replay) {
    let hashes = &replay.hashes;
    let mut mismatches = Vec::new();
    for sample in world.observer.samples.values() {
        let replayed = sample.index.checked_sub(1).and_then(|at| hashes.get(at as usize));
        if replayed.is_some_and(|replayed| *replayed != (sample.revision, sample.hash)) {
            mismatches.push(format!("a replica had {sample:?}, but replaying the log gives {replayed:?}"));
        }
    }
    mismatches.into_iter().take(5).for_each(|text| world.violation("seen-state", text));
}

/// Checks the record invariants and the transition rules at every revision that changed a record.
fn record_violations(replay: &Replay) -> Vec<String> {
    let covers = Scope::everything().and_indexes().ranges().to_vec();
    let mut before = Snapshot::new(1, covers, []);
    let mut broken = Vec::new();
    for written in replay.events_from(1) {
        let mut after = before.clone();
        after.advance(written.revision, &written.events);
        if written.events.iter().any(|event| before.covers_key(&event.kv.key)) {
            let view = View::from(after.clone());
            let found = invariants(&view).into_iter().chain(step_violations(&View::from(before), &view));
            broken.extend(found.map(|violation| format!("at revision {}: {violation}", written.revision)));
        }
        before = after;
    }
    broken.truncate(5);
    broken
}

impl Report {
    fn add_history_counts(&mut self, figures: &CheckCounts) {
        let figure = |figure: usize| figure as u64;
        self.ok = figure(figures.ok);
        self.failed = figure(figures.failed);
        self.unknown = figure(figures.unknown);
        self.unknown_committed = figure(figures.unknown_committed);
        self.watches = figure(figures.watches);
        self.watch_events = figure(figures.watch_events);
        self.run_calls = figure(figures.run_calls);
        self.job_starts = figure(figures.job_starts);
    }

    /// Copies the simulator's counters, violations and trace hash.
    pub fn count(&mut self, world: &World) {
        self.leaders = world.observer.leaders.len() as u64;
        self.boots = world.nodes.iter().map(|node| node.boots()).sum();
        self.steps = world.steps;
        self.virtual_ms = world.now().as_millis() as u64;
        self.faults = world.injected.iter().map(|(kind, count)| (format!("{kind:?}"), *count)).collect();
        self.violations = world.violations.iter().map(ToString::to_string).collect();
        self.trace = world.trace.hash();
    }
}
