//! Index ordering: on each replica, purged <= checkpoint (Raft snapshot) <= applied <= committed <= last log index.
//!
//! Source: the Raft paper, figure 2 (lastApplied <= commitIndex) and section 7 (a log is discarded only up to a
//! snapshot); openraft's own simulation checks the same chain.

use super::step::{Invariant, Step};

pub(crate) struct LogOrder;

impl Invariant for LogOrder {
    fn name(&self) -> &'static str {
        "log-order"
    }

    fn check(&mut self, step: &Step<'_>, violations: &mut Vec<String>) {
        for replica in step.alive() {
            let chain = [
                ("purged", replica.purged),
                ("checkpoint", replica.checkpoint),
                ("applied", replica.applied),
                ("committed", replica.committed),
                ("last entry", replica.last_log),
            ];
            for pair in chain.windows(2).filter(|pair| pair[0].1 > pair[1].1) {
                let [(lower_name, lower), (higher_name, higher)] = [pair[0], pair[1]];
                violations
                    .push(format!("{}: {lower_name} {lower} is above {higher_name} {higher}", replica.id));
            }
        }
    }
}
