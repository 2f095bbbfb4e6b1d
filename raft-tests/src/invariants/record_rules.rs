//! Record invariants: the scheduler's records (the keys that describe runs, jobs and packages) are consistent at every
//! revision, and change only by legal transitions.
//!
//! `records::invariants` lists the rules; for example, a job that pins a package must exist. Only tests without Raft pass
//! records to this invariant. The simulator checks the same rules at the end of a seed, in `sim::verdict`.

use records::View;
use records::invariants::{invariants, step_violations};

use super::step::{Invariant, Step};

/// Remembers the records at the last checked revision, to check the transition to the next.
#[derive(Default)]
pub(crate) struct RecordRules {
    last: Option<View>,
}

impl Invariant for RecordRules {
    fn name(&self) -> &'static str {
        "records"
    }

    fn check(&mut self, step: &Step<'_>, violations: &mut Vec<String>) {
        for view in &step.view.records {
            let revision = view.revision();
            let mut found = invariants(view);
            if let Some(last) = self.last.take().filter(|last| last.revision() + 1 == revision) {
                found.extend(step_violations(&last, view));
            }
            violations
                .extend(found.into_iter().map(|violation| format!("at revision {revision}: {violation}")));
            self.last = Some(view.clone());
        }
    }
}
