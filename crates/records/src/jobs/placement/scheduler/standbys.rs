//! Enforces that a standby JobManager holds capacity and quota only while no other job needs them.
//!
//! Other jobs are placed as if there were no standbys. If a node or a quota then has more than it can hold, the next
//! round cancels the newest standbys there. The node claims the new job once they have ended, so its memory is never
//! overcommitted. The application gets another standby, which waits for capacity that is left over.
//!
//! While an application has no JobManager, its standby is no spare: its capacity belongs to the application.

use std::collections::HashMap;

use meta_types::Revision;

use super::{Planned, Round, Scheduled, Scheduler};
use crate::jobs::drive::{Driven, Step};
use crate::jobs::placement::server::{Holding, Shape};
use crate::jobs::store_cancel_request;
use crate::keys::{JobCancelKey, JobOwnerKey, NodeKey};
use crate::names::JobId;
use crate::parsed::mod_revision;
use crate::plan::Steps;
use crate::record::{Caps, Resources};
use crate::{View, quotas};

const NEEDED: &str = "another job needs its capacity or its share of the quota";

/// What a placed standby is to its application.
enum Status {
    /// The JobManager runs on this other node, in this epoch.
    Spare { node: usize, epoch: Revision },
    /// The application has no node, and will get that of the standby.
    Successor,
    /// The application has no node, and cannot start on that of the standby. Keeping the standby could deny the
    /// application its own quota for good.
    Unusable,
    /// The standby is ending, or a JobManager is starting, in most cases by taking over the standby's process.
    InTransition,
}

/// The capacity of a standby, which one round holds for its application.
pub(super) struct Takeover {
    application: JobId,
    node: usize,
    charge: Resources,
}

/// What the standbys take that a round has kept so far.
#[derive(Default)]
struct Kept<'a> {
    by_node: HashMap<usize, Resources>,
    by_user: HashMap<&'a str, Resources>,
}

impl Scheduler {
    /// Plans the cancellation of the standbys that must yield, and holds the capacity of those that are to take over
    /// until [`Self::release_takeovers`].
    pub(super) fn review_standbys(
        &mut self,
        view: &View,
        round: Round<'_>,
        scheduled: &mut Scheduled,
    ) -> Vec<Takeover> {
        let mut oldest_first: Vec<(&JobId, &JobId)> = self.standbys.iter().collect();
        oldest_first.sort_by_cached_key(|(id, _)| {
            (self.tracked[*id].record.placed.as_ref().map(|placed| placed.at_ms), *id)
        });
        let mut kept = Kept::default();
        let mut successors = Vec::new();
        for (id, application) in oldest_first {
            let standby = &self.tracked[id];
            let Some(node) = standby.node else { continue };
            let status = self.status(view, id, application, node);
            match status {
                Status::Successor => successors.push((application.clone(), node)),
                Status::InTransition => {}
                Status::Spare { .. } | Status::Unusable => {
                    if self.try_keep(id, node, &mut kept) {
                        continue;
                    }
                    match store_cancel_request(view, id, &standby.record, NEEDED.into(), round.now_ms) {
                        Ok(writes) => {
                            let writes = writes.and(self.preconditions(application, &status));
                            let step = Step { driven: Driven::Settled, writes };
                            scheduled.steps.push(Planned {
                                id: id.clone(),
                                job: standby.record.clone(),
                                step,
                                quota: None,
                            });
                        }
                        Err(rejection) => scheduled.skipped.push((id.clone(), rejection)),
                    }
                }
            }
        }
        successors
            .into_iter()
            .map(|(application, node)| self.hold_takeover(application, node, round))
            .collect()
    }

    fn status(&self, view: &View, id: &JobId, application: &JobId, own_node: usize) -> Status {
        let Some(job_manager) = self.tracked.get(application) else { return Status::InTransition };
        if mod_revision(view, &JobCancelKey::new(id)) != 0 {
            return Status::InTransition;
        }
        let record = &job_manager.record;
        // The JobManager of a lost host has no node, even while its owner key waits for the end of its fence.
        let Some(node) = job_manager.node else {
            let server = &self.fleet[own_node];
            let can_take_over = record.standby_job(application).as_ref() == Some(id)
                && server.suits(&Shape::of(record))
                && !record.unfit.contains(&server.id);
            return if can_take_over { Status::Successor } else { Status::Unusable };
        };
        // The job's state would not do: it is also RESTARTING while the JobManager waits for a TaskManager, which may
        // need the standby's capacity.
        let epoch = view.created_at(&JobOwnerKey::new(application)).ok().flatten();
        match record.attempts.last() {
            Some(last) if Some(last.epoch) == epoch && node != own_node => {
                Status::Spare { node, epoch: last.epoch }
            }
            Some(_) | None => Status::InTransition,
        }
    }

    /// Adds a standby to `kept` and returns true, if it fits beside those and all other jobs.
    fn try_keep<'a>(&'a self, id: &JobId, node: usize, kept: &mut Kept<'a>) -> bool {
        let record = &self.tracked[id].record;
        let user = quotas::user_of(record);
        let demand = record.demand();
        let charge = Caps::charge(demand);
        let on_node = kept.by_node.entry(node).or_default();
        let of_user = kept.by_user.entry(user).or_default();
        let charged = self.accounts.charged.get(user).copied().unwrap_or_default().plus(*of_user);
        let fits_quota = self
            .accounts
            .caps_for(user, demand)
            .is_none_or(|caps| charge.fits_in(caps.running().minus(charged)));
        if !fits_quota || !demand.fits_in(self.fleet[node].free().minus(*on_node)) {
            return false;
        }
        *on_node = on_node.plus(demand);
        *of_user = of_user.plus(charge);
        true
    }

    /// The view may be stale. If the JobManager has died since, or its node was lost, the cancellation must not commit.
    fn preconditions(&self, application: &JobId, status: &Status) -> Steps {
        let Status::Spare { node, epoch } = *status else { return Steps::new() };
        let node = &self.fleet[node].id;
        Steps::new()
            .stands(&JobOwnerKey::new(application), epoch)
            .stands(&NodeKey::new(&node.node), node.incarnation)
    }

    /// Without this, a job that is ahead in the queue would get the standby's capacity during the restart delay.
    fn hold_takeover(&mut self, application: JobId, node: usize, round: Round<'_>) -> Takeover {
        let job = &self.tracked[&application];
        let holding = Holding::of(&job.record, round.now_ms);
        self.fleet.hold(node, &application, holding);
        // An application that still has an owner key is charged already.
        let charge = if job.charge.is_some() { Resources::default() } else { Caps::charge(holding.demand) };
        let charged = self.accounts.sum_for(&job.record);
        *charged = charged.plus(charge);
        Takeover { application, node, charge }
    }

    pub(super) fn release_takeovers(&mut self, takeovers: Vec<Takeover>) {
        for Takeover { application, node, charge } in takeovers {
            self.fleet.release(node, &application);
            let charged = self.accounts.sum_for(&self.tracked[&application].record);
            *charged = charged.minus(charge);
        }
    }
}
