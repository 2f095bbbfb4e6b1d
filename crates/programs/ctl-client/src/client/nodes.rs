//! Lists, drains and forgets nodes, and reads the status of their reconcilers.

use std::{collections::BTreeMap, ops::ControlFlow, time::Duration};

use kv_client::Stored;
use records::{
    JobId, PackageId, Rejection, Scope, View,
    health::{Observed, Reason, odd_hosts},
    jobs::count_load,
    keys::{JobKey, JobOwnerKey, NodeDrainKey, NodeKey, encode_segment},
    live, nodes,
    packages::needed_copies_by_node,
    record::{Capabilities, Cpus, Enforcement, Node, NodeSeen, Resources, Role},
};
use reqwest::Method;
use rest_types::{DeclaredDead, OutageReport, Reconcilers};
use retry_policy::Policy;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::{
    Client,
    rest::parse,
    source::{Source, Via, warn_unreadable},
};
use crate::{
    exit::{CONFLICT, Failure},
    show::Timestamp,
};

/// Whether a node takes jobs, or how it has left. It is also the value of `node list --state`.
#[allow(missing_docs, reason = "doc comments on the variants would switch `--help` to its long layout")]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum NodeState {
    Alive,
    Cordoned,
    Draining,
    Stopping,
    Stopped,
    Lost,
}

/// A node that is registered or has left.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeSummary {
    /// The node's name.
    pub node: String,
    /// What the process runs as.
    pub roles: Vec<Role>,
    /// The address of a dispatcher's REST API.
    pub rest_address: Option<String>,
    /// The address at which other processes reach the node's API.
    pub node_address: Option<String>,
    /// Whether the node is being drained of its jobs.
    pub draining: bool,
    /// The release that the process runs.
    pub version: String,
    /// When the process started.
    pub started_at: Timestamp,
    /// Whether the node takes jobs, or how it has left.
    pub state: NodeState,
    /// The node's resources, or when it left.
    #[serde(flatten)]
    pub presence: Presence,
}

/// The fields that depend on whether a node is registered.
#[derive(Serialize)]
#[serde(untagged, rename_all_fields = "camelCase")]
pub enum Presence {
    /// The node holds its lease.
    Registered {
        /// Distinguishes this registration from earlier ones of the same name.
        incarnation: i64,
        /// The slots that the node offers.
        slots: u32,
        /// The slots that its jobs have reserved.
        slots_used: u64,
        /// The memory that the node offers.
        memory_bytes: u64,
        /// The memory that its jobs have reserved.
        memory_bytes_used: u64,
        /// The CPUs that the node offers.
        cpus: Cpus,
        /// The CPUs that its jobs have reserved.
        cpus_used: Cpus,
        /// The labels by which jobs select nodes.
        labels: BTreeMap<String, String>,
        /// Which resource limits the node enforces.
        enforcement: Box<Enforcement>,
        /// The node's Java version.
        java: Option<String>,
        /// What the process has found wrong with itself, by kind.
        faults: BTreeMap<String, String>,
        /// The node's `jobmanager.jobmaster.single.enable`.
        single_enable: Option<bool>,
        /// The optional features that the process supports.
        capabilities: Capabilities,
    },
    /// The node was stopped or lost.
    Departed {
        /// When its registration ended, if that is known.
        left_at: Option<Timestamp>,
    },
}

/// What `node list` needs of `GET /nodes`.
#[derive(Deserialize)]
struct ReportedNodes {
    nodes: Vec<ReportedNode>,
}

#[derive(Deserialize)]
struct ReportedNode {
    node: String,
    used: Resources,
}

impl Source<'_> {
    /// Returns a view of the nodes, and what the jobs of each node take. It reads no job that waits for a node.
    async fn nodes_and_use(&self) -> Result<(View, BTreeMap<String, Resources>), Failure> {
        match &self.via {
            Via::Replica(store) => {
                let view = live::load_hosted(store).await?;
                let jobs = view.all::<JobKey>()?;
                let loads = count_load(&view, jobs.iter().map(|(key, job)| (&key.job, &job.value)))?;
                Ok((view, loads.into_iter().map(|(of, load)| (of.node, load.used)).collect()))
            }
            // A dispatcher's count includes the jobs of teams that this user cannot read.
            Via::Rest(rest) => {
                let timeout = self.client.timeout();
                let view = rest.read(&Scope::nodes(), timeout).await?;
                let listed: ReportedNodes = parse(rest.simple(Method::GET, "/nodes", timeout).await?).await?;
                Ok((view, listed.nodes.into_iter().map(|row| (row.node, row.used)).collect()))
            }
        }
    }
}

impl Client<'_> {
    /// Returns the registered nodes and then, on request, those that have left.
    pub async fn nodes(self, with_departed: bool) -> Result<Vec<NodeSummary>, Failure> {
        Ok(self.nodes_and_odd_hosts(with_departed).await?.0)
    }

    /// Like [`Self::nodes`], with what is wrong with those that are registered.
    pub async fn nodes_and_odd_hosts(
        self,
        with_departed: bool,
    ) -> Result<(Vec<NodeSummary>, Vec<Reason>), Failure> {
        let (view, used) = self.read(async |source| source.nodes_and_use().await).await?;
        warn_unreadable(&view);
        let mut all = registered(&view, &used)?;
        if with_departed {
            // This is a later revision, at which a listed node may have left.
            let mut departed = departed(&self.load(nodes::departures_scope()).await?)?;
            all.retain(|row| departed.iter().all(|left| left.node != row.node));
            all.append(&mut departed);
        }
        Ok((all, odd_hosts(&Observed::default(), &view)?))
    }

    /// Deletes the record of a node that has left, and its drain.
    pub async fn forget_node(self, name: &str) -> Result<(), Failure> {
        // `commit` recognizes its own deletion after a lost response only if the planner then rejects it as not found.
        let forget = |view: &View| match nodes::forget(view, name)? {
            plan if plan.is_empty() => Err(Rejection::not_found(format!(
                "no node named {name} has left the cluster: see metactl node list --all"
            ))),
            plan => Ok(plan),
        };
        self.commit(&nodes::departures_scope(), "node list --all", forget).await.map(drop)
    }

    /// Stops placements on a node.
    pub async fn cordon(self, node: &str) -> Result<(), Failure> {
        let now_ms = self.sync_clock().await.date_ms;
        self.commit(&nodes::departures_scope(), "node list", |view: &View| nodes::cordon(view, node, now_ms))
            .await
    }

    /// Ends the drain of a node, and keeps it closed to new jobs.
    pub async fn only_cordon(self, node: &str) -> Result<(), Failure> {
        let now_ms = self.sync_clock().await.date_ms;
        self.commit(&nodes::departures_scope(), "node list", |view: &View| {
            nodes::only_cordon(view, node, now_ms)
        })
        .await
    }

    /// Moves the jobs that wait for a lost node. A repeated request finds that none waits.
    pub async fn declare_dead(self, node: &str) -> Result<DeclaredDead, Failure> {
        let (dispatchers, path) =
            (self.dispatchers().await?, format!("/nodes/{}/dead", encode_segment(node)));
        let sent = dispatchers.call(Method::POST, &path, true, async |it| Ok(it.timeout(self.timeout())));
        parse(sent.await.map_err(|failure| failure.with_check_command("job list"))?).await
    }

    /// Asks the nodes, through a dispatcher, which jobs they run. It needs no quorum.
    pub async fn outage(self) -> Result<OutageReport, Failure> {
        self.fetch(Method::GET, "/outage").await
    }

    /// Kills the processes of a job during an outage of the store, and returns them.
    pub async fn kill_job(self, job: &JobId) -> Result<OutageReport, Failure> {
        /// How long a dispatcher waits for the nodes.
        const KILL_TIME: Duration = Duration::from_secs(10);
        let path = format!("/outage/jobs/{job}/kill");
        parse(
            self.dispatchers()
                .await?
                .simple(Method::POST, &path, self.timeout() + KILL_TIME)
                .await
                .map_err(|failure| failure.with_check_command("job list"))?,
        )
        .await
    }

    /// Drains a node, and reports the jobs that are left on it after each change. Batch jobs may stay for `deadline`.
    /// Returns false after `timeout`.
    pub async fn drain(
        self,
        node: &str,
        deadline: Option<Duration>,
        timeout: Duration,
        mut report: impl FnMut(Vec<JobId>),
    ) -> Result<bool, Failure> {
        let now = self.sync_clock().await;
        let drain = |view: &View| {
            if view.get(&NodeKey { node: node.into() })?.is_some_and(|found| !found.runs_jobs()) {
                let reason = format!("{node} is a dispatcher without JobMasters, so it has no jobs to drain");
                return Err(Rejection::wrong_state(reason));
            }
            nodes::drain(view, node, now, deadline.map(|it| it.as_millis().try_into().unwrap_or(u64::MAX)))
        };
        self.commit(&nodes::departures_scope(), "node list", drain).await?;
        let check = |view: &View| {
            check_drained(view, node)?;
            let owners = view.all::<JobOwnerKey>()?.into_iter().filter(|(_, owner)| owner.node == node);
            let jobs: Vec<_> = owners.map(|(key, _)| key.job).collect();
            if jobs.is_empty() {
                return Ok(ControlFlow::Break(()));
            }
            report(jobs);
            Ok(ControlFlow::Continue(()))
        };
        Ok(self.until(&Scope::nodes().and_all::<JobOwnerKey>(), Some(timeout), check).await?.is_some())
    }

    /// Waits until other nodes have copied the packages of a drained node, and reports those that are left after each check.
    /// Returns those that no node can take because all are drained, or `None` after `timeout`.
    pub async fn await_copies(
        self,
        node: &str,
        timeout: Duration,
        mut report: impl FnMut(&[PackageId]),
    ) -> Result<Option<Vec<PackageId>>, Failure> {
        const CHECKS: Policy = Policy::new(Duration::from_millis(10), Duration::from_millis(200));
        /// A check reads the records of all packages, so the next one waits this many times as long as that took.
        const REST_FACTOR: u32 = 4;
        let (started, mut backoff) = (Instant::now(), CHECKS.start());
        loop {
            let checked_at = Instant::now();
            let view =
                self.load_with_retry(&Scope::packages().and_all::<records::keys::NodeSeenKey>()).await?;
            check_drained(&view, node)?;
            let needed = needed_copies_by_node(&view)?.remove(node).unwrap_or_default();
            if needed.awaited.is_empty() {
                return Ok(Some(needed.stranded));
            }
            report(&needed.awaited);
            if started.elapsed() >= timeout {
                return Ok(None);
            }
            sleep(backoff.next_delay().max(checked_at.elapsed() * REST_FACTOR)).await;
        }
    }

    /// Lets a drained or cordoned node accept jobs again.
    pub async fn cancel_drain(self, node: &str) -> Result<(), Failure> {
        let cancel = |view: &View| {
            if view.get(&NodeKey { node: node.into() })?.is_none()
                && view.created_at(&NodeDrainKey { node: node.into() })?.is_none()
            {
                return Err(Rejection::not_found(format!(
                    "there is no node {node}, and no drain for that name"
                )));
            }
            nodes::cancel_drain(view, node)
        };
        self.commit(&Scope::nodes(), "node list", cancel).await
    }

    /// Returns the status of every reconciler, which one dispatcher collects from all processes.
    pub async fn reconcilers(self) -> Result<Reconcilers, Failure> {
        self.fetch(Method::GET, "/reconcilers").await
    }
}

fn check_drained(view: &View, node: &str) -> Result<(), Failure> {
    if nodes::is_draining(view, node)? && !nodes::is_cordoned(view, node)? {
        return Ok(());
    }
    Err(Failure::new(CONFLICT, format!("the drain of node {node} was cancelled")))
}

fn registered(view: &View, used: &BTreeMap<String, Resources>) -> Result<Vec<NodeSummary>, Failure> {
    let mut rows = Vec::new();
    for (NodeKey { node: name }, stored) in view.all::<NodeKey>()? {
        let (node, draining) = (stored.value, nodes::is_draining(view, &name)?);
        let state = match (node.stopping, draining) {
            (true, _) => NodeState::Stopping,
            (false, true) if nodes::is_cordoned(view, &name)? => NodeState::Cordoned,
            (false, true) => NodeState::Draining,
            (false, false) => NodeState::Alive,
        };
        let (capacity, used) = (node.capacity(), used.get(&name).copied().unwrap_or_default());
        let presence = Presence::Registered {
            incarnation: stored.create_revision,
            slots: node.slots,
            slots_used: used.slots,
            memory_bytes: capacity.memory_bytes,
            memory_bytes_used: used.memory_bytes,
            cpus: Cpus::from_millis(capacity.cpu_millis),
            cpus_used: Cpus::from_millis(used.cpu_millis),
            labels: node.labels.clone(),
            enforcement: Box::new(node.offer.enforcement.clone()),
            capabilities: node.capabilities.without_retired(),
            faults: node.faults.clone(),
            java: node.java,
            single_enable: node.single_enable,
        };
        let Node { roles, rest_address, node_address, version, started_at_ms, .. } = node;
        let started_at = Timestamp(started_at_ms);
        rows.push(NodeSummary {
            node: name,
            roles,
            rest_address,
            node_address,
            draining,
            version,
            started_at,
            state,
            presence,
        });
    }
    Ok(rows)
}

fn departed(view: &View) -> Result<Vec<NodeSummary>, Failure> {
    let summary = |(node, Stored { value: seen, .. }): (String, Stored<NodeSeen>)| {
        Ok(NodeSummary {
            draining: nodes::is_draining(view, &node)?,
            node,
            roles: seen.roles,
            rest_address: seen.rest_address,
            node_address: seen.node_address,
            version: seen.version,
            started_at: Timestamp(seen.started_at_ms),
            state: if seen.stopped { NodeState::Stopped } else { NodeState::Lost },
            presence: Presence::Departed { left_at: seen.left_at_ms.map(Timestamp) },
        })
    };
    nodes::departed(view)?.into_iter().map(summary).collect()
}
