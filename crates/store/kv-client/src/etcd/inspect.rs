//! Implements [`Inspect`] for [`EtcdKv`].

use std::time::Duration;

use async_trait::async_trait;
use cluster_clock::{METADATA_KEY, Query, Verdict};
use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::cluster_client::ClusterClient;
use etcd_api::pb::etcdserverpb::lease_client::LeaseClient;
use etcd_api::pb::etcdserverpb::maintenance_client::MaintenanceClient;
use etcd_api::socket_url::{check_responder, preferred_url};
use futures_util::future::join_all;
use kv_types::LeaseId;
use syntax::address::without_scheme;
use tonic::metadata::BinaryMetadataValue;
use tonic::{Response, Status};

use super::EtcdKv;
use super::connection::{Repeat, timed};
use super::login::Line;
use crate::inspect::{Alarm, Inspect, Member, MemberStatus};
use crate::kv::{KvError, Usage};

/// What one endpoint reports: its status and the members that it knows.
type Report = Result<(OwnStatus, Vec<pb::Member>), String>;

struct OwnStatus {
    /// The id of the member that has responded.
    id: Option<u64>,
    status: MemberStatus,
}

#[async_trait]
impl Inspect for EtcdKv {
    async fn members(&self, timeout: Duration) -> Result<Vec<Member>, KvError> {
        // The configured endpoints come first, because a member's advertised URL may not be reachable from here.
        let (names, lines): (Vec<_>, Vec<_>) = self.connections.all().unzip();
        let reports = join_all(lines.into_iter().map(|line| report(line, timeout))).await;
        let responded = || reports.iter().flatten();
        let Some((_, members)) = responded().max_by_key(|(own, _)| own.status.applied) else {
            let errors = names.iter().zip(&reports).filter_map(|(name, it)| Some((name, it.as_ref().err()?)));
            let errors: Vec<_> = errors.map(|(name, error)| format!("{name}: {error}")).collect();
            return Err(KvError::NotSent(errors.join("; ")));
        };
        let describe = async |member: &pb::Member| {
            let url = preferred_url(&member.client_ur_ls).cloned();
            let own = responded().find(|(own, _)| own.id == Some(member.id));
            let tried = names.iter().position(|name| url.as_ref().is_some_and(|url| is_same(name, url)));
            let status = match (own, tried.and_then(|at| reports[at].as_ref().err()), &url) {
                (Some((own, _)), ..) => Ok(own.status.clone()),
                (None, Some(error), _) => Err(error.clone()),
                (None, None, Some(url)) => match self.connections.dial(url) {
                    Ok(line) => report(line, timeout)
                        .await
                        .and_then(|(own, _)| check_responder(url, member.id, own.id).map(|()| own.status)),
                    Err(error) => Err(error.to_string()),
                },
                (None, None, None) => Err("it has not started yet".to_owned()),
            };
            let (id, name, is_voter) = (member.id, member.name.clone(), !member.is_learner);
            Member { id, name, url, is_voter, status }
        };
        Ok(join_all(members.iter().map(describe)).await)
    }

    async fn voters(&self) -> Result<usize, KvError> {
        let send = |line, request| async move { ClusterClient::new(line).member_list(request).await };
        let members = self.unary(Repeat::Always, pb::MemberListRequest::default(), send).await?.members;
        Ok(members.iter().filter(|member| !member.is_learner).count())
    }

    async fn alarms(&self) -> Result<Vec<Alarm>, KvError> {
        let send = |line, request| async move { MaintenanceClient::new(line).alarm(request).await };
        // The default action is GET.
        let raised = self.unary(Repeat::Always, pb::AlarmRequest::default(), send).await?.alarms;
        Ok(raised.iter().map(|it| Alarm { member: it.member_id, kind: it.alarm().as_str_name() }).collect())
    }

    async fn leases(&self) -> Result<Vec<LeaseId>, KvError> {
        let send = |line, request| async move {
            LeaseClient::new(line).max_decoding_message_size(usize::MAX).lease_leases(request).await
        };
        let leases = self.unary(Repeat::Always, pb::LeaseLeasesRequest {}, send).await?.leases;
        Ok(leases.iter().map(|lease| lease.id).collect())
    }

    async fn compare_clocks(&self, query: Query) -> Result<Option<Verdict>, KvError> {
        let query =
            BinaryMetadataValue::from_bytes(&serde_json::to_vec(&query).expect("a query is plain data"));
        let call = |line, limit| {
            let mut request = timed(pb::StatusRequest {}, limit);
            request.metadata_mut().insert_bin(METADATA_KEY, query.clone());
            async move { MaintenanceClient::new(line).status(request).await }
        };
        let response = match self.connections.call(Repeat::Always, call).await {
            // etcd may reserve the call for its administrators.
            Err(KvError::Rejected { .. }) => return Ok(None),
            response => response?,
        };
        let json = response.metadata().get_bin(METADATA_KEY).and_then(|verdict| verdict.to_bytes().ok());
        Ok(json.and_then(|json| serde_json::from_slice(&json).ok()))
    }
}

async fn report(line: Line, timeout: Duration) -> Report {
    let ask = async {
        let status = MaintenanceClient::new(line.clone()).status(pb::StatusRequest {}).await?;
        let id = status.get_ref().header.map(|header| header.member_id);
        let members = ClusterClient::new(line).member_list(pb::MemberListRequest::default()).await;
        Ok::<_, Status>((
            OwnStatus { id, status: member_status(status) },
            members.map(Response::into_inner)?.members,
        ))
    };
    match tokio::time::timeout(timeout, ask).await {
        Ok(report) => report.map_err(|status| status.message().to_owned()),
        Err(_) => Err(format!("no response within {timeout:?}")),
    }
}

/// Compares two endpoints without their schemes.
fn is_same(a: &str, b: &str) -> bool {
    without_scheme(a) == without_scheme(b)
}

fn member_status(response: Response<pb::StatusResponse>) -> MemberStatus {
    let header = |name| {
        response.metadata().get(name).map(|json| String::from_utf8_lossy(json.as_bytes()).into_owned())
    };
    let (security, settings) = (header("metastore-security"), header("metastore-settings"));
    let rejected_work = header(etcd_api::status::OVERLOADED_HEADER);
    let status = response.into_inner();
    MemberStatus {
        security,
        settings,
        rejected_work,
        term: status.raft_term,
        feature_level: status.feature_level.into(),
        leader: Some(status.leader).filter(|leader| *leader != 0),
        applied: status.raft_applied_index,
        usage: Usage {
            used: status.db_size_in_use.unsigned_abs(),
            quota: status.db_size_quota.unsigned_abs(),
        },
        errors: status.errors,
        // etcd has no program version of its own.
        version: if status.program_version.is_empty() { status.version } else { status.program_version },
    }
}
