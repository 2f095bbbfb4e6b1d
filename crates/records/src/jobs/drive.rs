//! Plans a dispatcher's next step for a job without an owner: ends it if it was cancelled or may not start again, and
//! otherwise places it on a node.
//!
//! Placement is only a hint and the claim decides, so several dispatchers can safely place concurrently.

use std::collections::BTreeMap;

use meta_client::Stored;
use meta_types::LeaseId;

use super::capable::{capable_nodes, no_capable_node};
use super::claim::is_placed_on;
use super::{Ending, NodeSlots, free_slots, terminate};
use crate::history;
use crate::keys::{JobCancelKey, JobKey, JobOwnerKey, NodeKey};
use crate::names::JobId;
use crate::plan::{Plan, Steps};
use crate::rank::rank;
use crate::record::{Engine, Job, JobState, NodeRef, Placed};
use crate::refusal::Rejection;
use crate::view::View;

/// A request to plan the next step for a job without an owner.
#[derive(Debug, Clone)]
pub struct Drive {
    /// The job to place or end.
    pub job: JobId,
    /// How long the caller has seen the job unchanged and without an owner. It is compared with the restart delay.
    pub waited_ms: u64,
    /// A node that did not claim the job in time. The job is placed elsewhere if possible.
    pub give_up_on: Option<NodeRef>,
    /// The retention lease for the job's record, if this step ends the job. 0 keeps the record forever.
    pub retention: LeaseId,
    /// The wall-clock time, for display only.
    pub now_ms: u64,
}

/// The result of [`drive()`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Driven {
    /// There is nothing to do: the job has an owner, has ended or does not exist.
    Settled,
    /// This step ended the job in the given state.
    Ended(JobState),
    /// The job is placed on this node, which may claim it.
    Placed(NodeRef),
    /// The job's restart delay has not elapsed.
    Pausing,
    /// No node can take the job now, for the given reason.
    Waiting(String),
}

/// A planned step that is not yet committed.
#[derive(Debug)]
pub struct Step {
    /// The result once `writes` are committed.
    pub driven: Driven,
    /// The required writes. Empty if the records are already up to date.
    pub writes: Steps,
}

impl Step {
    fn already(driven: Driven) -> Self {
        Self { driven, writes: Steps::new() }
    }
}

/// Returns the active jobs without an owner, oldest first. Scope: [`crate::Scope::jobs`].
pub fn ownerless(view: &View) -> Result<Vec<(JobId, Stored<Job>)>, Rejection> {
    let mut found = Vec::new();
    for (key, job) in view.all::<JobKey>()? {
        if !job.state.is_terminal() && view.get(&JobOwnerKey::new(&key.job))?.is_none() {
            found.push((key.job, job));
        }
    }
    found.sort_by_key(|(_, job)| job.create_revision);
    Ok(found)
}

/// Places or ends a job without an owner. Scope: [`crate::Scope::jobs`].
pub fn drive(view: &View, request: &Drive) -> Result<Plan<Driven>, Rejection> {
    let Step { driven, writes } = drive_among(view, &free_slots(view, None)?, request)?;
    Ok(writes.answer(driven))
}

/// Like [`drive()`], for a caller that handles many jobs, counts the free slots once and updates them as it places.
/// `slots` must account for this job's own placement. Scope: [`crate::Scope::jobs`].
pub fn drive_among(
    view: &View,
    slots: &BTreeMap<NodeRef, NodeSlots>,
    request: &Drive,
) -> Result<Step, Rejection> {
    let key = JobKey::new(&request.job);
    let owner = JobOwnerKey::new(&request.job);
    let Some(found) = view.get(&key)? else { return Ok(Step::already(Driven::Settled)) };
    if found.state.is_terminal() || view.get(&owner)?.is_some() {
        return Ok(Step::already(Driven::Settled));
    }
    let steps = Steps::new().absent(&owner);
    let cancel_key = JobCancelKey::new(&request.job);
    if let Some(intent) = view.get(&cancel_key)? {
        let end = Ending::canceled(&intent.reason, request.retention, request.now_ms);
        let writes = terminate(steps, &request.job, &found, end);
        return Ok(Step { driven: Driven::Ended(JobState::Canceled), writes });
    }
    if !found.may_start() {
        let end = owner_lost(&found, request);
        let writes = terminate(steps, &request.job, &found, end);
        return Ok(Step { driven: Driven::Ended(JobState::Failed), writes });
    }
    if found.pause_ms.is_some_and(|pause_ms| request.waited_ms < pause_ms) {
        return Ok(Step::already(Driven::Pausing));
    }
    Ok(place(view, slots, request, steps.absent(&cancel_key), &key, &found))
}

/// Fails a job that lost its owner after main() had started, and that may not start again.
fn owner_lost(found: &Job, request: &Drive) -> Ending {
    let on = found.attempts.last().map_or_else(String::new, |attempt| format!(" {}", attempt.owner.node));
    let text = match found.waiting.as_ref().filter(|_| found.ended_cleanly()) {
        Some(reason) => {
            format!("main() was stopped: {reason}; restart-strategy none starts main() at most once")
        }
        None => format!(
            "the node{on} that ran main() was lost; restart-strategy none starts main() at most once, and its \
             outcome is unknown"
        ),
    };
    Ending::failed("OWNER_LOST", text, request.retention, request.now_ms)
}

fn place(
    view: &View,
    all: &BTreeMap<NodeRef, NodeSlots>,
    request: &Drive,
    steps: Steps,
    key: &JobKey,
    found: &Stored<Job>,
) -> Step {
    let required = found.requirements();
    let slots = capable_nodes(view, all, &required);
    if let Some(placed) = &found.placed {
        let node = NodeRef { node: placed.node.clone(), incarnation: placed.incarnation };
        let given_up = request.give_up_on.as_ref() == Some(&node);
        let takes_it = slots.get(&node).is_some_and(|slots| !slots.closed);
        if !given_up && takes_it {
            return Step::already(Driven::Placed(node));
        }
    }
    let mut record = Job { pause_ms: None, ..found.value.clone() };
    if found.attempt > 0 && found.is_created() {
        record.state = JobState::Restarting;
    }
    let steps = steps.unchanged(key, found);
    let chosen = choose(&slots, request, found).map_err(|reason| match slots.len() {
        capable if capable == all.len() => reason,
        0 => no_capable_node(&required),
        _ => format!("{reason}, among the nodes with the capabilities {required}"),
    });
    match chosen {
        // There is no better node. Rewriting the record would only conflict with a claim in flight.
        Ok(node) if is_placed_on(found, &node) => Step::already(Driven::Placed(node)),
        Ok(node) => {
            // Only nodes that failed to start the job are left. Clear the list, so that each is tried again.
            if record.unfit.contains(&node) {
                record.unfit.clear();
            }
            record.placed = Some(Placed {
                node: node.node.clone(),
                incarnation: node.incarnation,
                at_ms: request.now_ms,
            });
            record.waiting = None;
            history::record(&found.value, &mut record, request.now_ms);
            let steps = steps.stands(&NodeKey::new(&node.node), node.incarnation);
            Step {
                driven: Driven::Placed(node),
                writes: steps.put_job(&key.job, Some(&found.value), &record),
            }
        }
        Err(reason) => {
            record.placed = None;
            record.waiting = Some(reason.clone());
            if record == found.value {
                return Step::already(Driven::Waiting(reason));
            }
            history::record(&found.value, &mut record, request.now_ms);
            Step {
                driven: Driven::Waiting(reason),
                writes: steps.put_job(&key.job, Some(&found.value), &record),
            }
        }
    }
}

/// Chooses the node with the most free slots. A hash of job and node breaks ties, so that jobs spread out.
///
/// Do not reword the wait reasons. Each dispatcher overwrites a stored reason that differs from its own, so during an
/// upgrade two releases would keep rewriting the record. [`crate::record::display_wait_reason`] rewords them for users.
fn choose(slots: &BTreeMap<NodeRef, NodeSlots>, request: &Drive, found: &Job) -> Result<NodeRef, String> {
    let needed = i64::from(found.spec.slots());
    let is_for_flink = found.spec.engine == Engine::Flink;
    if is_for_flink && !slots.values().any(|slots| slots.has_flink) {
        return Err(
            "no server node knows a Flink cluster: set engine.flink.rest and engine.flink.home".into()
        );
    }
    // On the node where the job is already placed, its own slots count as free.
    let free =
        |node: &NodeRef, slots: &NodeSlots| slots.free + if is_placed_on(found, node) { needed } else { 0 };
    let open = || slots.iter().filter(|(_, slots)| !slots.closed && (slots.has_flink || !is_for_flink));
    // A node that did not claim the job in time, or failed to start it.
    let is_last_resort =
        |node: &NodeRef| request.give_up_on.as_ref() == Some(node) || found.unfit.contains(node);
    let fits = |with_last_resort: bool| {
        open()
            .filter(|(node, slots)| needed == 0 || free(node, slots) >= needed)
            .filter(|(node, _)| with_last_resort || !is_last_resort(node))
            .max_by_key(|(node, slots)| (free(node, slots), rank(request.job.as_str(), &node.node)))
            .map(|(node, _)| node.clone())
    };
    // Such a node is the last resort.
    if let Some(node) = fits(false).or_else(|| fits(true)) {
        return Ok(node);
    }
    let largest = open().map(|(_, slots)| i64::from(slots.slots)).max();
    let most_free = open().map(|(node, slots)| free(node, slots)).max().unwrap_or(0).max(0);
    Err(match largest {
        None if slots.is_empty() => {
            "no server node lives: start a jobmaster or set single.enable=false".into()
        }
        None => "every server node is being drained, is stopping or has no Java".into(),
        Some(largest) if largest < needed => format!("needs {needed} slots, largest node has {largest}"),
        Some(_) => format!("needs {needed} free slots, the freest node has {most_free}"),
    })
}
