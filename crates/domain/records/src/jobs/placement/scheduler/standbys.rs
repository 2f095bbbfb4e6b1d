//! Enforces that a standby JobManager holds capacity and quota only while no other job needs them.
//!
//! Other jobs are placed as if there were no standbys. If a node or a quota then has more than it can hold, the next
//! round cancels the newest standbys there. The node claims the new job once they have ended, so its memory is never
//! overcommitted. The application gets another standby, which waits for capacity that is left over.
//!
//! A standby is no spare while its application has no JobManager, or one that is about to leave its node. Its capacity
//! then belongs to the application.

use std::collections::HashMap;

use kv_types::Revision;

use super::{Planned, Round, Scheduled, Scheduler};
use crate::jobs::drive::{Driven, Step};
use crate::jobs::placement::node::{Holding, Shape};
use crate::jobs::store_cancel_request;
use crate::keys::{JobCancelKey, JobKey, JobOwnerKey, NodeKey};
use crate::names::JobId;
use crate::parsed::mod_revision;
use crate::plan::TxnBuilder;
use crate::record::{Caps, Resources};
use crate::time::Now;
use crate::{View, nodes, quotas};

const NEEDED: &str = "another job needs its capacity or its share of the quota";

/// What a placed standby is to its application.
enum Status {
    /// The JobManager runs on this other node, in this epoch.
    Spare { node: usize, epoch: Revision },
    /// The application has no node, and will get that of the standby.
    Successor,
    /// The JobManager is about to leave its node for that of the standby.
    Awaited,
    /// The application has no owner, and will not start on the standby's node. Keeping the standby could deny the
    /// application its own quota, or another application its node, for good.
    Unusable,
    /// The standby is ending, or a JobManager is starting, in most cases by taking over the standby's process.
    InTransition,
}

/// The capacity of a standby, which one round holds for its application.
pub(super) struct Takeover {
    /// The application, or the standby while the application has a node of its own.
    holder: JobId,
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
        let mut takeovers = Vec::new();
        let mut dispensable = Vec::new();
        for (id, application) in self.standbys.clone() {
            let Some(node) = self.tracked[&id].node else { continue };
            match self.status(view, (&id, node), &application, round.now()) {
                Status::Successor => takeovers.push(self.hold_takeover(application, node, round)),
                Status::Awaited => takeovers.push(self.hold_takeover(id, node, round)),
                Status::InTransition => {}
                status @ (Status::Spare { .. } | Status::Unusable) => dispensable.push((id, node, status)),
            }
        }
        dispensable.sort_by_cached_key(|(id, ..)| {
            (self.tracked[id].record.placed.as_ref().map(|placed| placed.at_ms), id.clone())
        });
        let mut kept = Kept::default();
        for (id, node, status) in dispensable {
            if self.try_keep(&id, node, &mut kept) {
                continue;
            }
            let job = self.tracked[&id].record.clone();
            match store_cancel_request(view, &id, &job, NEEDED.into(), round.now_ms) {
                Ok(writes) => {
                    let writes = writes.and(self.preconditions(&self.standbys[&id], &status));
                    scheduled.steps.push(Planned {
                        id,
                        job,
                        step: Step { driven: Driven::Settled, writes },
                        quota: None,
                    });
                }
                Err(rejection) => scheduled.skipped.push((id, rejection)),
            }
        }
        takeovers
    }

    fn status(&self, view: &View, (id, own_node): (&JobId, usize), application: &JobId, now: Now) -> Status {
        let Some(job_manager) = self.tracked.get(application) else { return Status::InTransition };
        if mod_revision(view, &JobCancelKey::new(id)) != 0 {
            return Status::InTransition;
        }
        let record = &job_manager.record;
        // The JobManager of a lost host has no node, even while its owner key waits for the end of its fence.
        let Some(node) = job_manager.node else {
            let live_node = &self.fleet[own_node];
            let can_take_over = record.standby_job(application).as_ref() == Some(id)
                && live_node.suits(&Shape::of(record))
                && !record.unfit.contains(&live_node.id);
            return if can_take_over { Status::Successor } else { Status::Unusable };
        };
        if node == own_node {
            return Status::InTransition;
        }
        let Ok(Some(epoch)) = view.created_at(&JobOwnerKey::new(application)) else {
            return Status::Unusable;
        };
        // The job's state would not do: it is also RESTARTING while the JobManager waits for a TaskManager, which may
        // need the standby's capacity.
        if record.attempts.last().is_none_or(|last| last.epoch != epoch) {
            return Status::InTransition;
        }
        let live_node = &self.fleet[node];
        let is_stopping = || nodes::is_leaving(view, &live_node.id) == Ok(true);
        let is_drained = || {
            nodes::is_draining(view, &live_node.id.node) == Ok(true)
                && record.is_replaced_first()
                && record.must_move(view, application, now)
        };
        if live_node.is_closed && (is_stopping() || is_drained()) {
            Status::Awaited
        } else {
            Status::Spare { node, epoch }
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
    fn preconditions(&self, application: &JobId, status: &Status) -> TxnBuilder {
        let Status::Spare { node, epoch } = *status else {
            return TxnBuilder::new()
                .if_unchanged(&JobKey::new(application), &*self.tracked[application].record);
        };
        let node = &self.fleet[node].id;
        TxnBuilder::new()
            .if_created_at(&JobOwnerKey::new(application), epoch)
            .if_created_at(&NodeKey::new(&node.node), node.incarnation)
    }

    /// Without this, a job that is ahead in the queue would get the standby's capacity during the restart delay.
    fn hold_takeover(&mut self, holder: JobId, node: usize, round: Round<'_>) -> Takeover {
        let job = &self.tracked[&holder];
        let holding = Holding::of(&job.record, round.now_ms);
        self.fleet.hold(node, &holder, Holding { is_standby: false, ..holding });
        // An application that still has an owner key is charged already.
        let is_charged = job.charge.is_some() && !holding.is_standby;
        let charge = if is_charged { Resources::default() } else { Caps::charge(holding.demand) };
        let charged = self.charges_of_user(&holder);
        *charged = charged.plus(charge);
        Takeover { holder, node, charge }
    }

    pub(super) fn release_takeovers(&mut self, takeovers: Vec<Takeover>) {
        for Takeover { holder, node, charge } in takeovers {
            self.fleet.release(node, &holder);
            let charged = self.charges_of_user(&holder);
            *charged = charged.minus(charge);
        }
    }

    fn charges_of_user(&mut self, job: &JobId) -> &mut Resources {
        self.accounts.charged.entry(quotas::user_of(&self.tracked[job].record).to_owned()).or_default()
    }
}
