//! Gives an application the slots that its graph needs beyond its run's parallelism.
//!
//! The job's owner records the number once main() has built the graph. A dispatcher grants all of the slots or none,
//! because a job with some of them would hold capacity without running.

use super::steps::live;
use crate::jobs::task_manager::MAX_TASK_MANAGERS;
use crate::jobs::task_manager_capacity;
use crate::keys::JobKey;
use crate::names::JobId;
use crate::plan::{Plan, TxnBuilder};
use crate::record::{Application, Job, WaitReason};
use crate::rejection::Rejection;
use crate::view::View;

impl Job {
    /// True if its application has fewer slots than its graph needs. The slots of a scaled job follow its rescales.
    pub fn lacks_graph_slots(&self) -> bool {
        self.application().is_some_and(|application| {
            application.graph_slots > application.slots_for(self.spec.parallelism)
                && !self.kind.is_check()
                && self.scaling.status.parallelism.is_empty()
        })
    }

    /// Returns both numbers of slots and the remedy, once a dispatcher has found no capacity for the difference.
    pub fn slot_shortage(&self) -> Option<String> {
        if !self.lacks_graph_slots() {
            return None;
        }
        let application = self.application()?;
        let (needed, granted) = (application.graph_slots, application.slots_for(self.spec.parallelism));
        Some(format!(
            "the job's graph needs {needed} slots, and it has {granted}: {}; {FEWER_SLOTS}",
            application.shortage.as_ref()?
        ))
    }
}

/// The remedy for a graph that does not fit.
pub(crate) const FEWER_SLOTS: &str =
    "add capacity or quota, or lower the parallelism or the number of slot sharing groups in the program";

/// Grants the slots, or records why not. [`super::resize`] then adds the TaskManagers. `cache` is a dispatcher's watch
/// cache. Scope: the job's key.
pub fn grant_graph_slots(view: &View, id: &JobId, cache: &View, now_ms: u64) -> Result<Plan<()>, Rejection> {
    let Some((found, before)) = live(view, id)?.filter(|(job, _)| job.lacks_graph_slots()) else {
        return Ok(Plan::already(()));
    };
    let granted = Application { slots: before.graph_slots, shortage: None, ..before.clone() };
    let wanted = found.wanted_task_managers(&granted);
    let shortage = if wanted > MAX_TASK_MANAGERS {
        Some(format!("an application has at most {MAX_TASK_MANAGERS} TaskManagers"))
    } else {
        let (_, obstacle) = task_manager_capacity(cache, (id, &found), wanted as u64, now_ms)?;
        obstacle.as_ref().map(WaitReason::message)
    };
    let application = match shortage {
        None => granted,
        // The free capacity in a reason changes all the time.
        Some(_) if before.shortage.is_some() => return Ok(Plan::already(())),
        // This scheduler can use a part. With slots of its own, the job's owner asks its deployment for that.
        Some(_) if found.spec.has_adaptive_scheduler() => {
            Application { shortage, slots: before.slots_for(found.spec.parallelism), ..before }
        }
        Some(_) => Application { shortage, ..before },
    };
    let mut job = found.value.clone();
    job.update_application(application);
    let txn = TxnBuilder::new().if_unchanged(&JobKey::new(id), &found).put_job(id, Some(&found.value), &job);
    Ok(txn.wake_node(id, &found).returning(()))
}
