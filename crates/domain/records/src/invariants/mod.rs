//! Checks the invariants that the records satisfy at every revision, regardless of crashes.
//!
//! Each invariant has a number and one function. Tests check them after every transaction, and `metactl doctor` checks
//! them on a live cluster. A job is *active* until it reaches a terminal state. P3 to P9 are defined in
//! `docs/learn/guarantees.md`.
//!
//! | | invariant |
//! |---|---|
//! | I1 | every key under a known prefix is well formed, and its record is readable |
//! | I2 | every package has a name record with its exact spelling, and every name record has a package |
//! | I3 | a copy belongs to a package with the same operation id |
//! | I4 | a use belongs to a package with the same operation id, and is attached to its node's lease |
//! | I5 | a pin belongs to an active job, a deployment or a schedule, and to a READY or REMOVING package with the same operation id (P4) |
//! | I6 | an active job has pinned each of its packages, except those removed by force (P4) |
//! | I7 | a trigger id has created only the job that its run names (P3) |
//! | I8 | a run has a result if and only if it is COMPLETED; until then, its job's record exists |
//! | I9 | a run's owner is alive, and the run is in progress |
//! | I10 | an owner key belongs to an active job, and names a live node or a kept attempt of its epoch (P5) |
//! | I11 | a job has an exit if and only if it has ended |
//! | I12 | a cancel request belongs to an active job |
//! | I13 | a deleted run has no record, and a completed run has a token with the same result (P3) |
//! | I14 | a READY package has a manifest, and manifests and packages refer to each other |
//! | I15 | the jobs that a node owns take no more slots, memory and CPUs than it has |
//! | I16 | attempt numbers are consecutive and their epochs increase; strategy `none` starts main() at most once (P5) |
//! | I17 | a started attempt on a live node holds a use of each package there, except those removed by force (P4) |
//! | I18 | restarts stay within the strategy's limit, and a job in a restart delay is neither owned nor placed |
//! | I19 | while the indexes are trusted, their entries and the entries' leases are those that the records call for |
//! | I20 | a deployment has the generations that it names, and its only active job is its current one (P9) |
//! | I21 | a schedule has a valid timetable, and its next due time has not been handled |

/// Unwraps a read, or continues the enclosing loop if the record is unreadable: I1 reports it, and it must not hide
/// violations of other records.
macro_rules! or_skip {
    ($read:expr) => {
        match $read {
            Err(rejection) if rejection.class == crate::Class::Unreadable => continue,
            read => read?,
        }
    };
}

mod deployments;
mod indexes;
mod jobs;
mod packages;
mod runs;
mod schedules;
mod screen;
mod shape;
mod step;

use std::fmt;

use kv_client::TypedKey;

use crate::view::View;

pub use screen::{Screen, Suspects};
pub use shape::{unreadable, unreadable_under};
pub use step::step_violations;

/// A violation of an invariant by one record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The invariant's number, such as `I7`.
    pub invariant: &'static str,
    /// The key of the offending record.
    pub key: String,
    /// What is wrong, in one sentence.
    pub text: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}: {}", self.invariant, self.key, self.text)
    }
}

/// The violations of one invariant.
struct Findings {
    invariant: &'static str,
    violations: Vec<Violation>,
}

impl Findings {
    fn note(&mut self, key: &impl TypedKey, text: impl Into<String>) {
        self.violations.push(Violation { invariant: self.invariant, key: key.encode(), text: text.into() });
    }
}

type Check = fn(&View, &mut Findings) -> Result<(), crate::Rejection>;

/// Every invariant after I1, with its number.
const CHECKS: [(&str, Check); 20] = [
    ("I2", packages::names),
    ("I3", packages::copies),
    ("I4", packages::uses),
    ("I5", packages::pins),
    ("I6", jobs::pinned),
    ("I7", runs::one_job),
    ("I8", runs::results),
    ("I9", runs::owners),
    ("I10", jobs::owners),
    ("I11", jobs::exits),
    ("I12", jobs::cancels),
    ("I13", runs::tokens),
    ("I14", packages::manifests),
    ("I15", jobs::slots),
    ("I16", jobs::attempts),
    ("I17", jobs::uses),
    ("I18", jobs::restarts),
    ("I19", indexes::entries),
    ("I20", deployments::jobs),
    ("I21", schedules::due_times),
];

/// Checks every invariant and returns the violations. Scope: [`crate::Scope::everything`], and for I19
/// [`crate::Scope::and_indexes`].
pub fn invariants(view: &View) -> Vec<Violation> {
    let mut violations = unreadable(view);
    for (invariant, check) in CHECKS {
        let mut found = Findings { invariant, violations: Vec::new() };
        let outcome = check(view, &mut found);
        violations.extend(found.violations);
        if let Err(rejection) = outcome {
            violations.push(Violation { invariant, key: String::new(), text: rejection.text });
        }
    }
    violations
}
