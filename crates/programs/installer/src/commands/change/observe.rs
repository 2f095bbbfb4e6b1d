//! Observes the store's members and the registered nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use ctl_client::{
    address::without_scheme,
    cli::Globals,
    client::{NodeState, NodeSummary, Presence},
    exit::Failure,
    store::Store,
};
use etcd_api::pb::etcdserverpb as pb;
use etcd_api::socket_url::preferred_url;
use etcd_api::status::member_problem;
use futures_util::future::join_all;
use records::record::{Capability, Role};

use super::intent::Intent;
use crate::{
    installation::same_host,
    setup::{Kind, Process},
};

/// A member of the store.
#[derive(Debug, Clone, Default)]
pub(crate) struct Member {
    pub id: u64,
    /// Empty until its replica has started.
    pub name: String,
    /// `HOST:PORT`.
    pub peer: String,
    pub endpoint: Option<String>,
    pub is_voter: bool,
    pub is_leader: bool,
    /// Empty unless it serves.
    pub version: String,
    /// Why it does not serve linearizable reads. One that does has caught up.
    pub problem: Option<String>,
}

/// A dispatcher or a node that is registered, or has left recently.
#[derive(Debug, Clone)]
pub(crate) struct Node {
    /// `None` if it advertises no address.
    pub process: Option<Process>,
    pub state: NodeState,
    pub version: String,
    pub runs_jobs: bool,
    pub is_draining: bool,
    /// True if its jobs outlive a restart of its process.
    pub reattaches: bool,
}

impl Node {
    pub(crate) fn is_registered(&self) -> bool {
        !matches!(self.state, NodeState::Stopped | NodeState::Lost)
    }

    pub(crate) fn serves(&self) -> bool {
        matches!(self.state, NodeState::Alive | NodeState::Cordoned | NodeState::Draining)
    }

    fn of(row: NodeSummary) -> Self {
        let (rest, node) =
            (row.rest_address.as_deref().and_then(split), row.node_address.as_deref().and_then(split));
        let (kind, address, second_port) = match rest {
            Some(rest) => (Kind::Dispatcher, Some(rest), node.map(|(_, port)| port)),
            None => (Kind::Jobmaster, node, None),
        };
        let reattaches = matches!(&row.presence, Presence::Registered { capabilities, .. } if capabilities.contains(Capability::REATTACH));
        Self {
            reattaches,
            process: address.map(|(host, port)| Process { name: row.node, kind, host, port, second_port }),
            state: row.state,
            version: row.version,
            runs_jobs: row.roles.iter().any(|role| *role != Role::Dispatcher),
            is_draining: row.draining,
        }
    }
}

fn split(url: &str) -> Option<(String, u16)> {
    let (host, port) = without_scheme(url).rsplit_once(':')?;
    Some((same_host(host), port.parse().ok()?))
}

impl Member {
    /// The replica of a member that has started.
    pub(crate) fn process(&self) -> Option<Process> {
        let ((host, port), (_, peer_port)) = (split(self.endpoint.as_ref()?)?, split(&self.peer)?);
        Some(Process {
            name: self.name.clone(),
            kind: Kind::Replica,
            host,
            port,
            second_port: Some(peer_port),
        })
    }

    /// Whether it has the peer address of `process`, or is the replica of that name and client address.
    pub(crate) fn is_at(&self, process: &Process) -> bool {
        let host = same_host(&process.host);
        process.kind == Kind::Replica
            && (split(&self.peer) == process.second_port.map(|port| (host, port))
                || self.process().as_ref() == Some(process))
    }
}

/// What the store knows about the cluster.
#[derive(Debug, Clone, Default)]
pub(crate) struct Cluster {
    pub id: u64,
    pub members: Vec<Member>,
    pub nodes: BTreeMap<String, Node>,
    /// True from a restore until `cluster unfreeze`. Meanwhile no dispatcher or node can register.
    pub is_frozen: bool,
}

impl Cluster {
    /// Needs a quorum. Points `globals` at the current members, because those that it had may be leaving.
    pub(crate) async fn observe(globals: &mut Globals) -> Result<Self, Failure> {
        let store = Store::connect(globals).await?;
        let list =
            store.call("", store.cluster().member_list(pb::MemberListRequest { linearizable: true })).await?;
        let members = join_all(list.members.iter().map(|member| examine(globals, member))).await;
        let serving = members.iter().filter(|member| member.problem.is_none());
        let mut endpoints: Vec<_> = serving.filter_map(|member| member.endpoint.clone()).collect();
        let others: Vec<_> = globals.endpoints.iter().filter(|it| !endpoints.contains(it)).cloned().collect();
        endpoints.extend(others);
        // The dispatchers are discovered again, for the same reason.
        (globals.endpoints, globals.dispatchers, globals.pool) = (endpoints, Vec::new(), Arc::default());
        let nodes = globals.client().nodes(true).await?;
        let nodes: BTreeMap<_, _> = nodes.into_iter().map(|row| (row.node.clone(), Node::of(row))).collect();
        let is_frozen =
            !nodes.values().any(Node::is_registered) && globals.client().freeze_advice().await.is_some();
        Ok(Self { id: list.header.map_or(0, |header| header.cluster_id), members, nodes, is_frozen })
    }

    /// The member of a replica of `intent`.
    pub(crate) fn member(&self, intent: &Intent, process: &Process) -> Option<&Member> {
        self.members.iter().find(|member| match intent.remove.contains(process) {
            true => intent.removed_members.get(&process.name) == Some(&member.id),
            false => member.is_at(process) && intent.removed_members.values().all(|id| *id != member.id),
        })
    }

    /// True for a process that cannot serve until the cluster is unfrozen.
    pub(crate) fn holds_back(&self, process: &Process) -> bool {
        self.is_frozen && process.kind != Kind::Replica
    }

    /// Why a process of `intent` does not serve.
    pub(crate) fn problem(&self, intent: &Intent, process: &Process) -> Option<String> {
        if process.kind != Kind::Replica {
            let serves = self.nodes.get(&process.name).is_some_and(Node::serves);
            return (!serves).then(|| "it is not registered".to_owned());
        }
        match self.member(intent, process) {
            None => Some("it is not a member".to_owned()),
            // A learner that the operator added stays one.
            Some(member) if !member.is_voter && !member.name.is_empty() && !intent.add.contains(process) => {
                None
            }
            Some(member) => member.problem.clone(),
        }
    }
}

async fn examine(globals: &Globals, member: &pb::Member) -> Member {
    let endpoint = preferred_url(&member.client_ur_ls).map(|url| globals.member_endpoint(url));
    let check = async {
        let address = endpoint.as_ref().ok_or_else(|| Failure::unavailable("it has not joined yet"))?;
        let store = Store::connect_to(address, globals).await?;
        let status = store.call("", store.maintenance().status(pb::StatusRequest {})).await?;
        let problem = match status.header {
            Some(header) if header.member_id != member.id => {
                Some(format!("another member responds at {address}"))
            }
            _ if member.is_learner => {
                Some(format!("it is a learner, and has applied entry {}", status.raft_applied_index))
            }
            _ => member_problem(&status.errors, true),
        };
        problem.map_or(Ok(()), |problem| Err(Failure::unavailable(problem)))?;
        store.call("", store.cluster().member_list(pb::MemberListRequest { linearizable: true })).await?;
        Ok::<_, Failure>((status.leader == member.id, status.program_version))
    };
    let checked = check.await;
    Member {
        id: member.id,
        name: member.name.clone(),
        peer: member.peer_ur_ls.first().map_or("", |url| without_scheme(url)).to_owned(),
        endpoint,
        is_voter: !member.is_learner,
        is_leader: matches!(checked, Ok((true, _))),
        version: checked.as_ref().map(|(_, version)| version.clone()).unwrap_or_default(),
        problem: checked.err().map(|failure| failure.to_string()),
    }
}
