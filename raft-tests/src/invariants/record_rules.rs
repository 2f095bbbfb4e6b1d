//! Record invariants: the scheduler's records (the keys that describe runs, jobs and packages) are consistent at every
//! revision, and change only by legal transitions.
//!
//! Source: `records::invariants`, which lists the rules. The simulator checks them in `sim::verdict` instead.

use records::View;
use records::invariants::{invariants, step_violations};

use super::step::{Invariant, Step};

/// Remembers the last checked revision, to check the transition to the next.
#[derive(Default)]
pub struct RecordRules {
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
