//! Holds the live nodes with their load, and finds the node for a job.

use std::collections::HashMap;
use std::ops::{Bound, Index};

use super::node::{Holding, LiveNode, Shape};
use super::ranking::{Ranking, Versions};
use super::reservation::Outlook;
use crate::keys::JobOwnerKey;
use crate::names::JobId;
use crate::nodes;
use crate::rank::rank;
use crate::record::{Fault, Job, Node, NodeRef, TaskManager};
use crate::rejection::Rejection;
use crate::version::is_too_old;
use crate::view::View;

/// Among the nodes with equally many free slots, a hash of job and node chooses one of this many.
const TIES: usize = 8;
/// A node that has started within this time counts as part of the current maintenance.
const MAINTENANCE_MS: u64 = 24 * 3600 * 1000;

/// The nodes in the orders that jobs of one shape need.
#[derive(Debug)]
struct ShapeIndex {
    /// For each node, [`LiveNode::suits`].
    suits: Vec<bool>,
    is_satisfiable: bool,
    /// The nodes with enough free capacity, by their free slots and the hash of their names.
    fitting: Ranking<(u64, u64)>,
    /// The suitable nodes for a reservation, and the time that decided which of their jobs are long-running.
    outlooks: (Ranking<Outlook>, u64),
}

/// The live nodes, numbered from 0. It is built again when a registration or a drain changes.
#[derive(Debug, Default)]
pub(crate) struct Fleet {
    nodes: Vec<LiveNode>,
    by_name: HashMap<String, usize>,
    versions: Versions,
    indexes: HashMap<Shape, ShapeIndex>,
}

impl Index<usize> for Fleet {
    type Output = LiveNode;

    fn index(&self, node: usize) -> &LiveNode {
        &self.nodes[node]
    }
}

impl Fleet {
    pub(crate) fn new(nodes: Vec<LiveNode>) -> Self {
        let by_name = nodes.iter().map(|node| node.id.node.clone()).zip(0..).collect();
        Self { versions: Versions::new(nodes.len()), nodes, by_name, indexes: HashMap::new() }
    }

    /// Returns the nodes without any load. Scope: the nodes.
    pub(crate) fn idle(view: &View) -> Result<Self, Rejection> {
        let live = nodes::live_nodes(view)?;
        // If no node has Java, the job is placed anyway, so that its node reports the error.
        let java_is_needed = live.iter().any(|(_, node)| node.java.is_some());
        let is_open = |id: &NodeRef, node: &Node| {
            // A node that reports the fault is closed only to the jobs that need this Java.
            let has_no_java = java_is_needed && node.java.is_none() && node.fault(&Fault::JAVA).is_none();
            let is_unfit = has_no_java || is_too_old(&node.version);
            Ok::<_, Rejection>(!(node.stopping || is_unfit || nodes::is_draining(view, &id.node)?))
        };
        let mut nodes = Vec::new();
        for (id, node) in &live {
            let failed_tests = node.failed_tests(java_is_needed);
            nodes.push(LiveNode { failed_tests, ..LiveNode::new(id.clone(), node, !is_open(id, node)?) });
        }
        Ok(Self::new(nodes))
    }

    /// Returns the nodes with the load of `jobs`. Scope: the nodes and the owners.
    pub(crate) fn of<'a>(
        view: &View,
        jobs: impl Iterator<Item = (&'a JobId, &'a Job)>,
    ) -> Result<Self, Rejection> {
        let mut fleet = Self::idle(view)?;
        for (id, job) in jobs.filter(|(_, job)| !job.state.is_terminal()) {
            if let Some(node) = fleet.host_of(view, id, job) {
                fleet.hold(node, id, Holding::of(job, 0));
            }
        }
        Ok(fleet)
    }

    pub(crate) fn nodes(&self) -> &[LiveNode] {
        &self.nodes
    }

    pub(crate) fn into_nodes(self) -> impl Iterator<Item = LiveNode> {
        self.nodes.into_iter()
    }

    /// Returns the number of the node with this name, in this incarnation or, without one, in any.
    pub(crate) fn find(&self, name: &str, incarnation: Option<i64>) -> Option<usize> {
        self.by_name
            .get(name)
            .copied()
            .filter(|node| incarnation.is_none_or(|it| it == self[*node].id.incarnation))
    }

    /// Returns the live node that owns a job or, without a readable owner, that the job is placed on.
    pub(crate) fn host_of(&self, view: &View, id: &JobId, job: &Job) -> Option<usize> {
        // A job stays placed on its owner, so most jobs need no second record.
        let placed = job.placed.as_ref().and_then(|placed| self.find(&placed.node, Some(placed.incarnation)));
        placed.or_else(|| {
            let owner = view.readable(&JobOwnerKey::new(id)).ok()??;
            // A job of an earlier incarnation takes capacity of the current one, which resumes it.
            self.find(&owner.node, None)
        })
    }

    /// Returns the node of which a job holds capacity. It searches all nodes.
    pub(crate) fn holder_of(&self, id: &JobId) -> Option<usize> {
        self.nodes.iter().position(|node| node.jobs.contains_key(id))
    }

    /// Returns the node that a job is placed on, if that node can still claim it.
    pub(crate) fn placed_on(&self, job: &Job, shape: &Shape) -> Option<&LiveNode> {
        let placed = job.placed.as_ref()?;
        Some(&self[self.find(&placed.node, Some(placed.incarnation))?]).filter(|node| node.suits(shape))
    }

    pub(crate) fn hold(&mut self, node: usize, id: &JobId, holding: Holding) {
        let live_node = &mut self.nodes[node];
        if holding.is_standby {
            live_node.standbys.insert(id.clone(), holding);
            return;
        }
        live_node.used = live_node.used.plus(holding.demand);
        live_node.jobs.insert(id.clone(), holding);
        self.versions.touch(node);
    }

    pub(crate) fn release(&mut self, node: usize, id: &JobId) -> Option<Holding> {
        let live_node = &mut self.nodes[node];
        let Some(holding) = live_node.jobs.remove(id) else { return live_node.standbys.remove(id) };
        live_node.used = live_node.used.minus(holding.demand);
        self.versions.touch(node);
        Some(holding)
    }

    /// Drops the indexes of all shapes if there are more than `most`. Those in use are built again.
    pub(crate) fn limit_indexes(&mut self, most: usize) {
        if self.indexes.len() > most {
            self.indexes.clear();
        }
    }

    /// Calls `read` with the index of a shape.
    fn indexed<T>(
        &mut self,
        shape: &Shape,
        read: impl FnOnce(&mut ShapeIndex, &[LiveNode], &Versions) -> T,
    ) -> T {
        if let Some(index) = self.indexes.get_mut(shape) {
            return read(index, &self.nodes, &self.versions);
        }
        let suits: Vec<bool> = self.nodes.iter().map(|node| node.suits(shape)).collect();
        let (is_satisfiable, fitting, outlooks) =
            (suits.contains(&true), Ranking::default(), Default::default());
        let index = ShapeIndex { suits, is_satisfiable, fitting, outlooks };
        read(self.indexes.entry(shape.clone()).or_insert(index), &self.nodes, &self.versions)
    }

    /// Returns whether a node suits the shape, and whether one has the capacity for it now.
    pub(crate) fn availability(&mut self, shape: &Shape) -> (bool, bool) {
        self.indexed(shape, |index, nodes, versions| {
            (index.is_satisfiable, !fitting(index, shape, nodes, versions).is_empty())
        })
    }

    /// Chooses the allowed node with the most free slots. One of `last_resort` is chosen only if no other fits, and
    /// so is one whose test has failed, or on which a standby JobManager would have to end.
    pub(crate) fn choose(
        &mut self,
        shape: &Shape,
        job: &JobId,
        last_resort: &[NodeRef],
        is_allowed: impl Fn(usize) -> bool,
    ) -> Option<usize> {
        let hash = rank(job.as_str(), "");
        self.indexed(shape, |index, nodes, versions| {
            let order = fitting(index, shape, nodes, versions);
            let best = |is_preferred: &dyn Fn(&LiveNode) -> bool| {
                let mut below = Bound::Unbounded;
                loop {
                    let ((slots, _), _) = *order.range((Bound::Unbounded, below)).next_back()?;
                    let (first, middle, last) =
                        (((slots, 0), 0), ((slots, hash), 0), ((slots, u64::MAX), usize::MAX));
                    let ties =
                        order.range(middle..=last).chain(order.range(first..middle)).map(|(_, node)| *node);
                    let ties = ties.filter(|node| is_allowed(*node) && is_preferred(&nodes[*node]));
                    match ties.take(TIES).max_by_key(|node| rank(job.as_str(), &nodes[*node].id.node)) {
                        Some(node) => return Some(node),
                        None => below = Bound::Excluded(first),
                    }
                }
            };
            let has_passed = |live_node: &LiveNode| live_node.failed_test_of(shape).is_none();
            let is_first_choice =
                |live_node: &LiveNode| !last_resort.contains(&live_node.id) && has_passed(live_node);
            best(&|live_node| is_first_choice(live_node) && live_node.fits_beside_standbys(shape))
                .or_else(|| best(&is_first_choice))
                .or_else(|| best(&|live_node| has_passed(live_node) && live_node.fits_beside_standbys(shape)))
                .or_else(|| best(&has_passed))
                .or_else(|| best(&|_| true))
        })
    }

    /// Chooses the allowed node for a job, by all its preferences. The first is to avoid the nodes on which it has just failed.
    pub(crate) fn choose_for(
        &mut self,
        (id, job): (&JobId, &Job),
        shape: &Shape,
        now_ms: u64,
        is_allowed: impl Fn(usize) -> bool,
    ) -> Option<usize> {
        job.failed_on.to_avoid().find_map(|avoided| {
            let find = |node: &NodeRef| self.find(&node.node, Some(node.incarnation));
            let avoided: Vec<usize> = avoided.iter().filter_map(find).collect();
            let is_allowed = |node| !avoided.contains(&node) && is_allowed(node);
            self.choose_restarted((id, job), shape, now_ms, is_allowed)
                .or_else(|| self.choose_for_task_manager((id, job), shape, is_allowed))
                .or_else(|| self.choose(shape, id, &job.unfit, is_allowed))
        })
    }

    /// Chooses, for a job whose node is under maintenance, a node that has restarted since the job's last attempt began.
    /// In a rolling reboot, any other node would soon have to release the job again. A replacement is placed like the
    /// process that it replaces.
    fn choose_restarted(
        &mut self,
        (id, job): (&JobId, &Job),
        shape: &Shape,
        now_ms: u64,
        is_allowed: impl Fn(usize) -> bool,
    ) -> Option<usize> {
        if !job.ended_cleanly() || !job.unfit.is_empty() {
            return None;
        }
        let epoch = match job.attempts.last() {
            Some(last) if self.find(&last.owner.node, None).is_some_and(|node| !self[node].is_closed) => {
                return None;
            }
            Some(last) => last.epoch,
            None => job.task_manager().map(|own| own.replaces_epoch).filter(|epoch| *epoch > 0)?,
        };
        let has_restarted = |live_node: &LiveNode| {
            live_node.id.incarnation > epoch && now_ms.abs_diff(live_node.started_at_ms) < MAINTENANCE_MS
        };
        let restarted: Vec<bool> = self.nodes.iter().map(has_restarted).collect();
        self.choose(shape, id, &[], |node| restarted[node] && is_allowed(node))
    }

    /// Chooses the node that has a TaskManager's local state, or else one without another TaskManager of its application.
    fn choose_for_task_manager(
        &mut self,
        (id, job): (&JobId, &Job),
        shape: &Shape,
        is_allowed: impl Fn(usize) -> bool,
    ) -> Option<usize> {
        let application = Holding::application_of(job).filter(|_| job.unfit.is_empty())?;
        let last = job.attempts.last().and_then(|last| self.find(&last.owner.node, None));
        let fits = |node: usize| self[node].suits(shape) && shape.demand.fits_in(self[node].free());
        if job.failures <= TaskManager::MAX_FAILURES_IN_PLACE
            && last.is_some_and(|node| fits(node) && is_allowed(node))
        {
            return last;
        }
        let has_sibling =
            |live_node: &LiveNode| live_node.jobs.values().any(|it| it.application == Some(application));
        let taken: Vec<bool> = self.nodes.iter().map(has_sibling).collect();
        self.choose(shape, id, &[], |node| !taken[node] && Some(node) != last && is_allowed(node))
    }

    /// Returns the allowed node that is likely to have the capacity for a blocked job first.
    pub(crate) fn most_promising(
        &mut self,
        shape: &Shape,
        long_running_before_ms: u64,
        is_allowed: impl Fn(usize) -> bool,
    ) -> Option<usize> {
        self.indexed(shape, |ShapeIndex { suits, outlooks, .. }, nodes, versions| {
            if outlooks.1 != long_running_before_ms {
                *outlooks = (Ranking::default(), long_running_before_ms);
            }
            let outlook = |node: usize| {
                suits[node].then(|| Outlook::of(&nodes[node], shape.demand, long_running_before_ms))
            };
            outlooks.0.current(versions, outlook).iter().map(|(_, node)| *node).find(|node| is_allowed(*node))
        })
    }
}

fn fitting<'a>(
    ShapeIndex { suits, fitting, .. }: &'a mut ShapeIndex,
    shape: &Shape,
    nodes: &[LiveNode],
    versions: &Versions,
) -> &'a std::collections::BTreeSet<((u64, u64), usize)> {
    fitting.current(versions, |node| {
        let (live_node, free) = (&nodes[node], nodes[node].free());
        (suits[node] && shape.demand.fits_in(free)).then(|| (free.slots, rank("", &live_node.id.node)))
    })
}
