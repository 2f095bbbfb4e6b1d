//! Records the reconcilers that keep failing, and explains what they hold up.
//!
//! A process lists them in its registration, so the list ends with the process, and every reader of the records sees
//! it. The errors stay in the process: they can quote a private team's records, and any viewer reads registrations.

use std::fmt;

use super::{registration, update};
use crate::keys::NodeKey;
use crate::plan::Plan;
use crate::record::NodeRef;
use crate::rejection::Rejection;
use crate::time::rfc3339;
use crate::view::View;

/// The reconciler that prepares and cleans up Flink applications.
pub const APPLICATIONS: &str = "applications";
/// The reconciler that starts and stops the jobs of deployments.
pub const DEPLOYMENTS: &str = "deployments";
/// The reconciler that places jobs on nodes.
pub const PLACEMENT: &str = "placement";
/// The reconciler that completes runs.
pub const RUNS: &str = "runs";
/// The reconciler that admits the runs of schedules.
pub const SCHEDULES: &str = "schedules";

/// A reconciler that keeps failing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailingReconciler {
    /// The `node.name` of its process.
    pub node: String,
    /// Its name in `GET /reconcilers`.
    pub name: String,
    since_ms: u64,
}

impl FailingReconciler {
    /// Describes it with its last error or, if the caller does not know that, with where to find it.
    pub fn describe(&self, error: Option<&str>) -> String {
        format!("{self}: {}", error.unwrap_or("metactl doctor shows the error"))
    }
}

impl fmt::Display for FailingReconciler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let since = rfc3339(self.since_ms);
        write!(f, "the reconciler {} of {} has been failing since {since}", self.name, self.node)
    }
}

/// The reconcilers of all live processes that keep failing.
#[derive(Debug, Clone, Default)]
pub struct FailingReconcilers(Vec<FailingReconciler>);

impl FailingReconcilers {
    /// Reads them from the registrations. A view without those has none.
    pub fn of(view: &View) -> Self {
        let mut all = Vec::new();
        for (NodeKey { node }, record) in view.all::<NodeKey>().unwrap_or_default() {
            for (name, since_ms) in record.failing_reconcilers.clone() {
                all.push(FailingReconciler { node: node.clone(), name, since_ms });
            }
        }
        Self(all)
    }

    /// Lists them by process and name.
    pub fn iter(&self) -> impl Iterator<Item = &FailingReconciler> {
        self.0.iter()
    }

    /// Extends the wait reason of something that needs these reconcilers, if one of them keeps failing.
    pub fn explain(&self, reason: Option<String>, needed: &[&str]) -> Option<String> {
        let failing = needed.iter().find_map(|name| self.0.iter().find(|failing| failing.name == *name));
        with_failure(reason, failing.map(|failing| failing.describe(None)))
    }
}

/// Appends the description of a failing reconciler to a wait reason.
pub fn with_failure(reason: Option<String>, failure: Option<String>) -> Option<String> {
    match (reason, failure) {
        (Some(reason), Some(failure)) => Some(format!("{reason}; {failure}")),
        (reason, failure) => reason.or(failure),
    }
}

/// Records for each named reconciler of a process since when it has been failing, or that it works. Others stay as they
/// are, because a dispatcher shares its registration with the node that it hosts. Scope: the node.
pub fn report(
    view: &View,
    me: &NodeRef,
    reconcilers: &[(String, Option<u64>)],
) -> Result<Plan<()>, Rejection> {
    let mut node = registration(view, me)?.value;
    let mut failing = node.failing_reconcilers.clone();
    for (name, since_ms) in reconcilers {
        match since_ms {
            Some(since_ms) => _ = failing.entry(name.clone()).or_insert(*since_ms),
            None => _ = failing.remove(name),
        }
    }
    node.failing_reconcilers = failing;
    update(view, me, &node)
}
