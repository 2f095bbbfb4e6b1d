//! Implements the Cluster service: lists and changes members.
//!
//! A new member starts as a learner and is promoted automatically once it has caught up. One that was added as a
//! learner waits for `MemberPromote`.

use std::sync::Arc;

use consensus::{ChangeError, ChangeRejection, HTTPS, Member, MemberChange, MemberStatus};
use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::cluster_server::Cluster;
use etcd_api::socket_url::SocketUrl;
use etcd_api::status::NO_LEADER;
use kv_types::controls::{Control, active};
use tonic::{Request, Response, Status};

use crate::auth::caller::Caller;
use crate::context::Context;
use crate::metrics::Rpc;
use crate::rpc::Reply;
use crate::rpc::deadline::{Deadline, outcome_unknown};
use crate::security::ReplicaSecurity;

const BAD_URLS: &str = "etcdserver: given member URLs are invalid";

/// Handles `etcdserverpb.Cluster`.
#[derive(Clone)]
pub(crate) struct ClusterService(pub(crate) Arc<Context>);

impl ClusterService {
    /// Applies and audits a membership change, and returns the resulting members.
    async fn change(
        &self,
        caller: &Caller,
        change: MemberChange,
        deadline: &Deadline,
    ) -> Result<Vec<pb::Member>, Status> {
        let (action, target) = describe(&change);
        let audit = self.0.audit(caller, action, target);
        let result = self.0.consensus.change_members(change.clone(), deadline.timeout).await;
        let result = result.map_err(|error| change_error(&error));
        audit.finish(&result);
        result?;
        // The read index fails on a replica that has just removed itself or lost contact with the leader.
        let is_current = self.0.read_index(deadline).await.is_ok();
        let mut members = self.0.consensus.members();
        if !is_current {
            include_change(&mut members, change);
        }
        Ok(self.to_wire(members))
    }

    fn to_wire(&self, members: Vec<MemberStatus>) -> Vec<pb::Member> {
        members.into_iter().map(|member| to_wire(member, &self.0.security)).collect()
    }
}

/// Makes a member list that may be stale show a committed change.
fn include_change(members: &mut Vec<MemberStatus>, change: MemberChange) {
    match change {
        MemberChange::Add { id, peer_addr, learner } => {
            if members.iter().all(|listed| listed.id != id) {
                let member = Member { peer_addr, stays_learner: learner, ..Member::default() };
                members.push(MemberStatus { id, member, voter: false });
            }
        }
        MemberChange::Remove { id } => members.retain(|listed| listed.id != id),
        MemberChange::Update { id, peer_addr } => {
            if let Some(listed) = members.iter_mut().find(|listed| listed.id == id) {
                listed.member.peer_addr = peer_addr;
            }
        }
        MemberChange::Promote { id } => {
            if let Some(listed) = members.iter_mut().find(|listed| listed.id == id) {
                listed.voter = true;
            }
        }
    }
}

/// Returns the method and the target of a change, for the audit log.
fn describe(change: &MemberChange) -> (&'static str, String) {
    match change {
        MemberChange::Add { id, peer_addr, .. } => ("MemberAdd", format!("member {id:x} at {peer_addr}")),
        MemberChange::Update { id, peer_addr } => ("MemberUpdate", format!("member {id:x} at {peer_addr}")),
        MemberChange::Remove { id } => ("MemberRemove", format!("member {id:x}")),
        MemberChange::Promote { id } => ("MemberPromote", format!("member {id:x}")),
    }
}

fn to_wire(member: MemberStatus, security: &ReplicaSecurity) -> pb::Member {
    pb::Member {
        id: member.id,
        name: member.member.name,
        peer_ur_ls: urls(&member.member.peer_addr, security.peers_use_tls),
        client_ur_ls: urls(&member.member.client_addr, security.clients_use_tls),
        is_learner: !member.voter,
    }
}

/// The URLs of a comma-separated list of addresses. One without a scheme gets that of this replica's `tls.mode`.
fn urls(addresses: &str, tls_by_default: bool) -> Vec<String> {
    let addresses = addresses.split(',').filter(|address| !address.is_empty());
    let scheme = if tls_by_default { HTTPS } else { "http://" };
    let has_scheme = |address: &str| address.starts_with(HTTPS) || SocketUrl::of(address).is_some();
    addresses.map(|it| if has_scheme(it) { it.to_owned() } else { format!("{scheme}{it}") }).collect()
}

/// The address of a member's one peer URL. It keeps `https://` only if `tls.mode` does not imply it.
fn peer_addr(urls: &[String], security: &ReplicaSecurity) -> Result<String, Status> {
    let bad = || Status::invalid_argument(BAD_URLS);
    let mut addrs = Vec::new();
    for url in urls {
        let addr = url.strip_prefix("http://").or_else(|| url.strip_prefix(HTTPS)).ok_or_else(bad)?;
        let (host, port) = addr.rsplit_once(':').ok_or_else(bad)?;
        if host.is_empty() || syntax::address::has_scheme(host) || port.parse::<u16>().is_err() {
            return Err(bad());
        }
        let keeps_scheme = url.starts_with(HTTPS) && !security.peers_use_tls;
        addrs.push(if keeps_scheme { url.clone() } else { addr.to_owned() });
    }
    match addrs.len() {
        0 => Err(bad()),
        1 => Ok(addrs.remove(0)),
        _ => {
            Err(Status::invalid_argument("metastore: multiple peer URLs are not supported: pass exactly one"))
        }
    }
}

/// Returns etcd's status for a membership change that was rejected or whose outcome is unknown.
fn change_error(error: &ChangeError) -> Status {
    let rejection = match error {
        ChangeError::Rejected(rejection) => rejection,
        ChangeError::NoLeader => return Status::unavailable(NO_LEADER),
        ChangeError::Unknown => return outcome_unknown(),
    };
    match rejection {
        ChangeRejection::NotFound => Status::not_found("etcdserver: member not found"),
        ChangeRejection::AddressTaken => Status::failed_precondition("etcdserver: Peer URLs already exists"),
        ChangeRejection::NotLearner => {
            Status::failed_precondition("etcdserver: can only promote a learner member")
        }
        ChangeRejection::NotInSync => Status::failed_precondition(
            "etcdserver: can only promote a learner member which is in sync with leader",
        ),
        ChangeRejection::TooManyLearners => {
            Status::failed_precondition("etcdserver: too many learner members in cluster")
        }
        ChangeRejection::LosesMajority => Status::failed_precondition(
            "etcdserver: re-configuration failed due to not enough started members",
        ),
        ChangeRejection::TooManyMembers => Status::failed_precondition(format!("metastore: {rejection}")),
    }
}

#[tonic::async_trait]
impl Cluster for ClusterService {
    async fn member_list(&self, request: Request<pb::MemberListRequest>) -> Reply<pb::MemberListResponse> {
        let context = &self.0;
        let call = async {
            let deadline = context.admit_local(&request)?;
            // Any user may list the members, because clients use the list to discover endpoints.
            context.admit_user(&request, "MemberList")?;
            if request.get_ref().linearizable && !active(Control::MembersWithoutReadIndex) {
                context.read_index(&deadline).await?;
            }
            let members = self.to_wire(context.consensus.members());
            // As in etcd, the header's revision is 0: members are not part of the keyspace.
            Ok(Response::new(pb::MemberListResponse { header: context.header(0), members }))
        };
        context.timed(Rpc::MemberList, call).await
    }

    async fn member_add(&self, request: Request<pb::MemberAddRequest>) -> Reply<pb::MemberAddResponse> {
        let context = &self.0;
        let call = async {
            let deadline = context.admit(&request)?;
            let caller = context.admit_admin_when_serving(&request, "MemberAdd", &deadline).await?;
            let pb::MemberAddRequest { peer_ur_ls, is_learner } = request.into_inner();
            // The id must fit into the signed integers of other systems, and 0 means "no member".
            let id = (context.rng.next_u64() >> 1).max(1);
            let change = MemberChange::Add {
                id,
                peer_addr: peer_addr(&peer_ur_ls, &context.security)?,
                learner: is_learner,
            };
            let mut members = self.change(&caller, change, &deadline).await?;
            // The response has the requested role, which etcdctl prints: "added as learner" would ask for a promotion.
            let member = members.iter_mut().find(|member| member.id == id).map(|member| {
                member.is_learner = is_learner;
                member.clone()
            });
            Ok(Response::new(pb::MemberAddResponse { header: context.header(0), member, members }))
        };
        context.timed(Rpc::MemberAdd, call).await
    }

    async fn member_remove(
        &self,
        request: Request<pb::MemberRemoveRequest>,
    ) -> Reply<pb::MemberRemoveResponse> {
        let context = &self.0;
        let call = async {
            let deadline = context.admit(&request)?;
            let caller = context.admit_admin_when_serving(&request, "MemberRemove", &deadline).await?;
            let id = request.into_inner().id;
            let members = self.change(&caller, MemberChange::Remove { id }, &deadline).await?;
            Ok(Response::new(pb::MemberRemoveResponse { header: context.header(0), members }))
        };
        context.timed(Rpc::MemberRemove, call).await
    }

    async fn member_update(
        &self,
        request: Request<pb::MemberUpdateRequest>,
    ) -> Reply<pb::MemberUpdateResponse> {
        let context = &self.0;
        let call = async {
            let deadline = context.admit(&request)?;
            let caller = context.admit_admin_when_serving(&request, "MemberUpdate", &deadline).await?;
            let pb::MemberUpdateRequest { id, peer_ur_ls } = request.into_inner();
            // As in etcd, "member not found" takes precedence over invalid URLs.
            context.read_index(&deadline).await?;
            if !context.consensus.members().iter().any(|member| member.id == id) {
                return Err(change_error(&ChangeError::Rejected(ChangeRejection::NotFound)));
            }
            let change = MemberChange::Update { id, peer_addr: peer_addr(&peer_ur_ls, &context.security)? };
            let members = self.change(&caller, change, &deadline).await?;
            Ok(Response::new(pb::MemberUpdateResponse { header: context.header(0), members }))
        };
        context.timed(Rpc::MemberUpdate, call).await
    }

    async fn member_promote(
        &self,
        request: Request<pb::MemberPromoteRequest>,
    ) -> Reply<pb::MemberPromoteResponse> {
        let context = &self.0;
        let call = async {
            let deadline = context.admit(&request)?;
            let caller = context.admit_admin_when_serving(&request, "MemberPromote", &deadline).await?;
            let change = MemberChange::Promote { id: request.into_inner().id };
            let members = self.change(&caller, change, &deadline).await?;
            Ok(Response::new(pb::MemberPromoteResponse { header: context.header(0), members }))
        };
        context.timed(Rpc::MemberPromote, call).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stale_member_list_shows_the_change_once() {
        let mut members = Vec::new();
        let mut listed_after = |change: MemberChange| {
            include_change(&mut members, change.clone());
            include_change(&mut members, change);
            members.iter().map(|it| (it.id, it.member.peer_addr.clone(), it.voter)).collect::<Vec<_>>()
        };
        let add = MemberChange::Add { id: 7, peer_addr: "a:1".into(), learner: true };
        assert_eq!(listed_after(add), [(7, "a:1".into(), false)]);
        let update = MemberChange::Update { id: 7, peer_addr: "b:1".into() };
        assert_eq!(listed_after(update), [(7, "b:1".into(), false)]);
        assert_eq!(listed_after(MemberChange::Promote { id: 7 }), [(7, "b:1".into(), true)]);
        assert_eq!(listed_after(MemberChange::Remove { id: 8 }).len(), 1);
        assert_eq!(listed_after(MemberChange::Remove { id: 7 }), []);
    }
}
