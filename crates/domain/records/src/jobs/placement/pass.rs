//! Walks through the queue once, in its order, and assigns jobs to nodes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, HashMap, HashSet};
use std::sync::Arc;

use super::fleet::Fleet;
use super::gang::{Gang, Members};
use super::node::{Holding, LiveNode, Shape};
use super::queue::{Cause, LineKey, Partner, Queue};
use super::reservation::{Reservation, long_running_before};
use crate::names::JobId;
use crate::quotas;
use crate::record::{Caps, Job, JobKind, Resources, TaskManager};

/// The caps of each quota, and what each user's placed and running jobs are charged.
#[derive(Debug, Default)]
pub(super) struct Accounts {
    pub caps: HashMap<String, Caps>,
    /// Without the standby JobManagers.
    pub charged: HashMap<String, Resources>,
    /// Only a further standby JobManager is measured against these.
    pub standbys: HashMap<String, Resources>,
}

impl Accounts {
    /// Returns the sum in which a job's charge is counted.
    pub(crate) fn sum_for(&mut self, job: &Job) -> &mut Resources {
        let sums = match &job.kind {
            JobKind::Standby(_) => &mut self.standbys,
            _ => &mut self.charged,
        };
        sums.entry(quotas::user_of(job).to_owned()).or_default()
    }

    /// Returns the caps that apply to a job of this user and demand.
    pub(crate) fn caps_for(&self, user: &str, demand: Resources) -> Option<Caps> {
        let caps = self.caps.get(user).or_else(|| self.caps.get(quotas::DEFAULT));
        caps.copied().filter(|caps| caps.apply_to(Caps::charge(demand)))
    }
}

/// What a pass has decided.
#[derive(Default)]
pub(super) struct Decisions {
    /// The jobs in queue order, each with the node on which it now holds capacity.
    pub assigned: Vec<(JobId, usize)>,
    /// The TaskManagers of the assigned applications, which hold capacity too.
    pub members: HashMap<JobId, Members>,
    /// The lines that still have jobs.
    pub blocked: Vec<(Arc<LineKey>, Cause)>,
}

/// The state of one walk.
pub(super) struct Pass<'a> {
    fleet: &'a mut Fleet,
    accounts: &'a Accounts,
    now_ms: u64,
    /// What this pass has charged for assignments and reservations.
    charged: HashMap<&'a str, Resources>,
    /// The users of whom an earlier job waits for its quota.
    capped: HashSet<&'a str>,
    /// The sets of required labels that have their reservation.
    pools: HashSet<&'a BTreeMap<String, String>>,
    /// The blocked jobs that have yet to choose their node, with the start of their wait. They do so only when a later
    /// job could pass them.
    undecided: Vec<(&'a Shape, u64)>,
    reservations: HashMap<usize, Reservation>,
}

impl<'a> Pass<'a> {
    pub(crate) fn new(fleet: &'a mut Fleet, accounts: &'a Accounts, now_ms: u64) -> Self {
        let (charged, capped, pools, undecided, reservations) = Default::default();
        Self { fleet, accounts, now_ms, charged, capped, pools, undecided, reservations }
    }

    /// Assigns every job that may start. `record` returns the record of a queued job.
    pub(crate) fn run(mut self, queue: &'a Queue, record: impl Fn(&JobId) -> Option<&'a Job>) -> Decisions {
        let mut lines: Vec<_> = queue.lines.iter().map(|(key, line)| (key, line.jobs.iter())).collect();
        // Standby JobManagers come last, whatever their priority and age: they get what the other jobs leave over.
        let first = lines
            .iter_mut()
            .enumerate()
            .filter_map(|(line, (key, jobs))| Some(Reverse((key.is_standby(), jobs.next()?, line))));
        let (mut heads, mut decisions) = (first.collect::<BinaryHeap<_>>(), Decisions::default());
        while let Some(Reverse((is_standby, (.., id), line))) = heads.pop() {
            let (key, rest) = &mut lines[line];
            match self.assign(key, id, &|| record(id)) {
                Ok((node, members)) => {
                    decisions.assigned.push((id.clone(), node));
                    decisions.members.extend(members.map(|members| (id.clone(), members)));
                    heads.extend(rest.next().map(|next| Reverse((is_standby, next, line))));
                }
                Err(cause) => decisions.blocked.push((Arc::clone(key), cause)),
            }
        }
        decisions
    }

    /// Holds capacity for one job and its TaskManagers, or returns why it must wait.
    pub(crate) fn assign(
        &mut self,
        key: &'a LineKey,
        id: &JobId,
        record: &dyn Fn() -> Option<&'a Job>,
    ) -> Result<(usize, Option<Members>), Cause> {
        if key.obstacle.is_some() {
            return Err(Cause::Obstacle);
        }
        match &key.partner {
            Some(Partner::Leader(application)) => {
                return Ok((self.assign_standby(key, id, application, record())?, None));
            }
            // The scheduler holds the capacity of a standby that can take over under its application's id.
            Some(Partner::Standby(_)) => {
                if let Some(node) = self.fleet.holder_of(id) {
                    return Ok((node, None));
                }
            }
            None => {}
        }
        let (is_satisfiable, has_capacity) = self.fleet.availability(&key.shape);
        if !is_satisfiable || key.gang.as_ref().is_some_and(|gang| !gang.fits(self.fleet, &key.shape)) {
            return Err(Cause::Unsatisfiable);
        }
        self.check_quota(key)?;
        if !has_capacity {
            self.block(key, record);
            return Err(Cause::Busy);
        }
        self.decide_reservations();
        let until_ms = key.time_limit_ms.map(|limit| self.now_ms.saturating_add(limit));
        let application = record().and_then(Holding::application_of);
        let holding = Holding {
            demand: key.shape.demand,
            since_ms: self.now_ms,
            until_ms,
            application,
            is_standby: false,
        };
        let is_allowed =
            |node| self.reservations.get(&node).is_none_or(|reservation| reservation.admits(holding));
        let chosen = match record() {
            Some(job) => self.fleet.choose_for((id, job), &key.shape, self.now_ms, is_allowed),
            None => self.fleet.choose(&key.shape, id, &[], is_allowed),
        };
        let Some(node) = chosen else {
            self.block(key, record);
            return Err(Cause::Reserved);
        };
        let before = key.gang.as_ref().map(|gang| (gang, self.reservations.clone()));
        self.hold(node, id, holding);
        let mut members = None;
        if let Some((gang, reservations)) = before {
            members = self.assign_members(gang, id, node, holding);
            if members.is_none() {
                self.fleet.release(node, id);
                self.reservations = reservations;
                self.block(key, record);
                return Err(Cause::Busy);
            }
        }
        self.charge(key);
        Ok((node, members))
    }

    /// A standby delays no job. So it makes no reservation, and may use a node that another job has reserved. It prefers
    /// another zone than its JobManager's.
    fn assign_standby(
        &mut self,
        key: &'a LineKey,
        id: &JobId,
        application: &JobId,
        job: Option<&Job>,
    ) -> Result<usize, Cause> {
        let (Some(job), Some(leader)) = (job, self.fleet.holder_of(application)) else {
            return Err(Cause::NoJobManager);
        };
        let (is_satisfiable, has_capacity) = self.fleet.availability(&key.shape);
        if !is_satisfiable {
            return Err(Cause::Unsatisfiable);
        }
        let charge = charge_of(key);
        if let Some(caps) = self.accounts.caps_for(&key.user, charge) {
            let standbys = self.accounts.standbys.get(&key.user).copied().unwrap_or_default();
            if !charge.fits_in(caps.running().minus(self.charged_to(&key.user).plus(standbys))) {
                return Err(Cause::Quota(caps));
            }
        }
        if !has_capacity {
            return Err(Cause::Busy);
        }
        let fits: Vec<bool> =
            self.fleet.nodes().iter().map(|live_node| live_node.fits_beside_standbys(&key.shape)).collect();
        let own_zone = self.fleet[leader].zone();
        let is_apart = |live_node: &LiveNode| {
            live_node.zone().zip(own_zone).is_some_and(|(zone, own)| zone != own)
                && !job.unfit.contains(&live_node.id)
        };
        let apart: Vec<bool> = self.fleet.nodes().iter().map(is_apart).collect();
        let mut choose = |is_allowed: &dyn Fn(usize) -> bool| {
            self.fleet.choose_for((id, job), &key.shape, self.now_ms, is_allowed)
        };
        let node = choose(&|node| apart[node] && fits[node])
            .or_else(|| choose(&|node| node != leader && fits[node]));
        let node = node.ok_or(Cause::NoOtherNode)?;
        self.fleet.hold(node, id, Holding::of(job, self.now_ms));
        self.charge(key);
        Ok(node)
    }

    /// Returns a user's charges from before this pass, without standby JobManagers, and all those of this pass.
    fn charged_to(&self, user: &str) -> Resources {
        let before = self.accounts.charged.get(user).copied().unwrap_or_default();
        before.plus(self.charged.get(user).copied().unwrap_or_default())
    }

    fn hold(&mut self, node: usize, id: &JobId, holding: Holding) {
        if let Some(reservation) = self.reservations.get_mut(&node) {
            reservation.add(holding);
        }
        self.fleet.hold(node, id, holding);
    }

    /// Holds a node for every TaskManager, or for none. No node gets a further process before the others have one.
    fn assign_members(
        &mut self,
        gang: &Gang,
        id: &JobId,
        job_manager: usize,
        holding: Holding,
    ) -> Option<Members> {
        let version = gang.version.clone().or_else(|| self.fleet[job_manager].flink_line.clone())?;
        let (mut shape, holding) = (gang.shape.clone(), Holding { demand: gang.shape.demand, ..holding });
        shape.set_flink_line(&version);
        let (mut nodes, mut used) = (Vec::new(), vec![self.fleet[job_manager].id.clone()]);
        for member in (1..).take(gang.count).map(|number| TaskManager::job_id(id, number)) {
            let is_allowed = |node| self.reservations.get(&node).is_none_or(|it| it.admits(holding));
            let Some(node) = self.fleet.choose(&shape, &member, &used, is_allowed) else {
                release_members(self.fleet, id, &nodes);
                return None;
            };
            if used.contains(&self.fleet[node].id) {
                used.clear();
            }
            used.push(self.fleet[node].id.clone());
            self.hold(node, &member, holding);
            nodes.push(node);
        }
        Some(Members { nodes, version })
    }

    fn check_quota(&mut self, key: &'a LineKey) -> Result<(), Cause> {
        let (charge, user) = (charge_of(key), &key.user);
        let Some(caps) = self.accounts.caps_for(user, charge) else { return Ok(()) };
        let total = self.charged_to(user).plus(charge);
        if total.fits_in(caps.running()) && !self.capped.contains(user.as_str()) {
            return Ok(());
        }
        // A job that exceeds the whole quota must not hold back the others.
        if charge.fits_in(caps.running()) {
            self.capped.insert(user);
        }
        Err(Cause::Quota(caps))
    }

    fn charge(&mut self, key: &'a LineKey) {
        let charged = self.charged.entry(&key.user).or_default();
        *charged = charged.plus(charge_of(key));
    }

    /// Gives a job a reservation if it is the first blocked one with its labels. The reservation includes its share of
    /// the quota, or its user's later jobs could take that.
    fn block(&mut self, key: &'a LineKey, record: &dyn Fn() -> Option<&'a Job>) {
        if self.pools.insert(&key.shape.labels) {
            let since_ms = record().map_or(self.now_ms, |job| job.admitted_at_ms);
            let members = key.gang.iter().flat_map(|gang| std::iter::repeat_n(&gang.shape, gang.count));
            self.undecided.extend(members.chain([&key.shape]).map(|shape| (shape, since_ms)));
            self.charge(key);
        }
    }

    fn decide_reservations(&mut self) {
        for (shape, waiting_since_ms) in std::mem::take(&mut self.undecided) {
            let cutoff = long_running_before(waiting_since_ms, self.now_ms);
            if let Some(node) =
                self.fleet.most_promising(shape, cutoff, |node| !self.reservations.contains_key(&node))
            {
                self.reservations.insert(node, Reservation::new(&self.fleet[node], shape.demand));
            }
        }
    }
}

/// Returns what a job counts against its user's quota, with its TaskManagers.
fn charge_of(key: &LineKey) -> Resources {
    let members = key.gang.iter().flat_map(|gang| std::iter::repeat_n(&gang.shape, gang.count));
    members
        .chain([&key.shape])
        .map(|shape| Caps::charge(shape.demand))
        .fold(Resources::default(), Resources::plus)
}

/// Ends the holdings of an application's first TaskManagers.
pub(super) fn release_members(fleet: &mut Fleet, application: &JobId, nodes: &[usize]) {
    for (number, node) in (1..).zip(nodes) {
        fleet.release(*node, &TaskManager::job_id(application, number));
    }
}
