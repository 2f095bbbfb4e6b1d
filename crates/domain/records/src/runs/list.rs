//! Joins runs with their owners, for display.

use kv_client::Stored;
use kv_types::Revision;

use crate::keys::{RunKey, RunOwnerKey};
use crate::names::TriggerId;
use crate::record::{NodeRef, Run};
use crate::rejection::Rejection;
use crate::view::View;

/// A run joined with its owner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunView {
    /// The run's trigger id.
    pub trigger: TriggerId,
    /// The run's record.
    pub run: Stored<Run>,
    /// The dispatcher that owns the run, if any.
    pub owner: Option<NodeRef>,
    /// That dispatcher's epoch.
    pub epoch: Option<Revision>,
}

impl RunView {
    /// Flink's status: `IN_PROGRESS` or `COMPLETED`.
    pub fn status(&self) -> &'static str {
        self.run.phase.status()
    }
}

/// Returns one run, even a hidden one, or `None` if it does not exist. Scope: [`crate::Scope::run`].
pub fn run(view: &View, trigger: &TriggerId) -> Result<Option<RunView>, Rejection> {
    let Some(run) = view.get(&RunKey::new(trigger))? else { return Ok(None) };
    join(view, trigger.clone(), run).map(Some)
}

/// Returns every run that is not hidden, oldest first. Scope: all runs and run owners.
pub fn runs(view: &View) -> Result<Vec<RunView>, Rejection> {
    let mut all: Vec<_> = view
        .all::<RunKey>()?
        .into_iter()
        .filter(|(_, run)| !run.hidden)
        .map(|(key, run)| join(view, key.trigger, run))
        .collect::<Result<_, _>>()?;
    all.sort_by_key(|view| view.run.create_revision);
    Ok(all)
}

fn join(view: &View, trigger: TriggerId, run: Stored<Run>) -> Result<RunView, Rejection> {
    let owner = view.readable(&RunOwnerKey::new(&trigger))?;
    let epoch = owner.as_ref().map(|owner| owner.create_revision);
    let owner = owner.map(|owner| NodeRef::new(owner.node.clone(), owner.incarnation));
    Ok(RunView { trigger, run, owner, epoch })
}
