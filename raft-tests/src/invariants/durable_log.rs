//! Log durability: a log has no gaps, and every synced entry survives a crash.
//!
//! Source: the Raft paper, figure 2 (the log is persistent state) and section 5.1.

use super::step::{Invariant, Step};

/// Replicas report each change of their logs, from which `step.logs` keeps copies. Each copy must end where its log does.
pub(crate) struct DurableLog;

impl Invariant for DurableLog {
    fn name(&self) -> &'static str {
        "durable-log"
    }

    fn check(&mut self, step: &Step<'_>, violations: &mut Vec<String>) {
        for (id, effects) in step.log_effects {
            if let Some(first_lost) = effects.first_lost {
                violations.push(format!("{id} started without entry {first_lost}, which was durable"));
            }
            if let Some(illegal_change) = &effects.illegal_change {
                violations.push(format!("{id}: {illegal_change}"));
            }
        }
        for replica in step.alive() {
            let copy_end = step.logs.get(&replica.id).map_or(0, |log| log.last());
            if replica.last_log != copy_end {
                violations.push(format!(
                    "{} reports last index {}, but its log ends at {copy_end}",
                    replica.id, replica.last_log
                ));
            }
        }
    }
}
