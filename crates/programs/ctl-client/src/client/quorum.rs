//! Asks every member of the store for its status, for `endpoint health` and `cluster status`.

use std::collections::BTreeMap;

use etcd_api::pb::etcdserverpb as pb;
use etcd_api::socket_url::{check_responder, preferred_url};
use etcd_api::status::{OVERLOADED_HEADER, member_damage, member_problem};
use futures_util::future::join_all;
use records::{
    health::{Quorum, Replica},
    record::{SecurityStatus, Settings},
};
use rest_types::StoreMember;
use tonic::Response;

use crate::{address::without_scheme, cli::Globals, exit::Failure, store::Store};

/// The metadata of a status response that holds the replica's [`SecurityStatus`] as JSON.
const SECURITY_HEADER: &str = "metastore-security";
/// The same for its [`Settings`].
const SETTINGS_HEADER: &str = "metastore-settings";

/// The members, and which of them respond. Needs no quorum.
#[derive(Default)]
pub struct Census {
    /// Each member with its status, by name.
    pub members: Vec<(pb::Member, Result<pb::StatusResponse, Failure>)>,
    /// The security of each member that responded, by id. A real etcd does not report it.
    pub security: BTreeMap<u64, SecurityStatus>,
    /// The cluster-wide settings of each member that reported them, by id.
    settings: BTreeMap<u64, Settings>,
    /// The kinds of requests that each overloaded member is rejecting, by id.
    rejected_work: BTreeMap<u64, String>,
    /// The endpoint at which a member responds that is unreachable at its listed address, by id.
    moved: BTreeMap<u64, String>,
}

impl Census {
    /// Reads one replica's own member list and asks all members concurrently.
    pub async fn take(globals: &Globals) -> Result<Self, Failure> {
        if globals.endpoints.is_empty() {
            return Ok(Self::of_dispatcher(globals.client().store_members().await?.members));
        }
        Ok(Self::of_members(globals, local_members(globals).await?).await)
    }

    /// Asks these members concurrently.
    pub async fn of_members(globals: &Globals, mut members: Vec<pb::Member>) -> Self {
        members.sort_by(|a, b| a.name.cmp(&b.name));
        let ask = async |member: pb::Member| {
            let status = match preferred_url(&member.client_ur_ls) {
                Some(url) => {
                    request_status(globals, &globals.member_endpoint(url)).await.and_then(|status| {
                        let responder = status.get_ref().header.map(|header| header.member_id);
                        check_responder(url, member.id, responder)
                            .map(|()| status)
                            .map_err(Failure::unavailable)
                    })
                }
                None => Err(Failure::unavailable("the member has not started yet")),
            };
            (member, status)
        };
        let mut census = Self::default();
        for (member, response) in join_all(members.into_iter().map(ask)).await {
            census
                .security
                .extend(response.as_ref().ok().and_then(security_of).map(|status| (member.id, status)));
            census.settings.extend(response.as_ref().ok().and_then(settings_of).map(|it| (member.id, it)));
            census
                .rejected_work
                .extend(response.as_ref().ok().and_then(rejected_work_of).map(|work| (member.id, work)));
            census.members.push((member, response.map(Response::into_inner)));
        }
        census.find_moved(globals).await;
        census
    }

    /// Looks for unreachable members at the user's other endpoints. That can take another timeout, so it is done only if
    /// too few respond for a quorum.
    async fn find_moved(&mut self, globals: &Globals) {
        let unreachable = self.members.iter().filter(|(_, status)| status.is_err());
        let unreachable: Vec<_> = unreachable.map(|(member, _)| member.id).collect();
        if 2 * unreachable.len() < self.members.len() {
            return;
        }
        let is_listed = |endpoint: &str| {
            self.members.iter().any(|(member, _)| listed_address(member) == Some(without_scheme(endpoint)))
        };
        let ask = async |endpoint: &String| {
            let id = status_of(globals, endpoint).await.ok()?.header?.member_id;
            unreachable.contains(&id).then(|| (id, without_scheme(endpoint).to_owned()))
        };
        let others = globals.endpoints.iter().filter(|endpoint| !is_listed(endpoint));
        self.moved = join_all(others.map(ask)).await.into_iter().flatten().collect();
    }

    /// Takes what a dispatcher has collected.
    pub fn of_dispatcher(rows: Vec<StoreMember>) -> Self {
        let mut census = Self::default();
        for row in rows {
            let (id, is_learner) = (row.id, !row.is_voter);
            let member = pb::Member {
                id,
                name: row.name,
                client_ur_ls: Vec::from_iter(row.url),
                is_learner,
                ..Default::default()
            };
            let status = pb::StatusResponse {
                leader: row.leader.unwrap_or(0),
                program_version: row.version,
                feature_level: row.feature_level.try_into().unwrap_or_default(),
                raft_term: row.term,
                raft_applied_index: row.applied,
                errors: row.problems,
                db_size_quota: row.quota.cast_signed(),
                is_learner,
                ..Default::default()
            };
            census.settings.extend(row.settings.map(|settings| (id, settings)));
            census.rejected_work.extend(row.rejected_work.map(|work| (id, work)));
            census.security.extend(row.security.map(|security| (id, security)));
            census
                .members
                .push((member, row.error.map_or(Ok(status), |error| Err(Failure::unavailable(error)))));
        }
        census
    }

    /// Returns the store's health. `serves` is whether a linearizable read succeeded.
    pub fn verdict(&self, serves: bool) -> Quorum {
        Quorum::of(&self.replicas(serves), serves)
    }

    /// Returns each member, and why it is down or cannot serve.
    pub fn replicas(&self, serves: bool) -> Vec<Replica> {
        let replica = |(member, status): &(pb::Member, Result<pb::StatusResponse, Failure>)| {
            // A member that rejects the request, for example for lack of a login, is up.
            let error = status.as_ref().err().filter(|failure| failure.is_server_specific());
            let name = if member.name.is_empty() { format!("{:x}", member.id) } else { member.name.clone() };
            // While the store serves, the other endpoint is more likely a balancer or a tunnel.
            if !serves && let Some((found, listed)) = self.moved.get(&member.id).zip(listed_address(member)) {
                let problem = format!(
                    "it responds at {found}, but is listed at {listed}; if the replicas have moved, see \
                     docs/operate/members.md#move-all-replicas-to-new-addresses"
                );
                return Replica::new(name, !member.is_learner, None).with_problem(Some(problem));
            }
            let problem = status.as_ref().ok().and_then(|status| member_problem(&status.errors, serves));
            let quota = status.as_ref().map_or(0, |status| status.db_size_quota.unsigned_abs());
            Replica::new(name, !member.is_learner, error.map(Failure::to_string))
                .with_settings(self.settings.get(&member.id).cloned().unwrap_or_default(), quota)
                .with_rejected_work(self.rejected_work.get(&member.id).cloned())
                .with_problem(problem)
                .with_version(status.as_ref().map_or("", |status| &status.program_version))
                .with_damage(status.as_ref().ok().and_then(|status| member_damage(&status.errors)))
        };
        self.members.iter().map(replica).collect()
    }
}

fn listed_address(member: &pb::Member) -> Option<&str> {
    preferred_url(&member.client_ur_ls).map(|url| without_scheme(url))
}

/// Requests one replica's status, which needs no quorum.
pub async fn status_of(globals: &Globals, endpoint: &str) -> Result<pb::StatusResponse, Failure> {
    request_status(globals, endpoint).await.map(Response::into_inner)
}

/// Requests how one replica is secured, which needs no quorum.
pub async fn security_at(globals: &Globals, endpoint: &str) -> Result<SecurityStatus, Failure> {
    Ok(security_of(&request_status(globals, endpoint).await?).unwrap_or_default())
}

async fn request_status(globals: &Globals, endpoint: &str) -> Result<Response<pb::StatusResponse>, Failure> {
    let store = Store::connect_to(endpoint, globals).await?;
    match store.maintenance().status(pb::StatusRequest {}).await {
        Ok(response) => Ok(response),
        Err(status) => Err(store.diagnosed(globals, &status).await),
    }
}

fn security_of(response: &Response<pb::StatusResponse>) -> Option<SecurityStatus> {
    serde_json::from_slice(response.metadata().get(SECURITY_HEADER)?.as_bytes()).ok()
}

fn settings_of(response: &Response<pb::StatusResponse>) -> Option<Settings> {
    serde_json::from_slice(response.metadata().get(SETTINGS_HEADER)?.as_bytes()).ok()
}

fn rejected_work_of(response: &Response<pb::StatusResponse>) -> Option<String> {
    Some(response.metadata().get(OVERLOADED_HEADER)?.to_str().ok()?.to_owned())
}

/// Returns one replica's local member list, which needs no quorum and may be stale.
pub async fn local_members(globals: &Globals) -> Result<Vec<pb::Member>, Failure> {
    let store = Store::connect(globals).await?;
    let request = pb::MemberListRequest { linearizable: false };
    Ok(store.call("", store.cluster().member_list(request)).await?.members)
}
