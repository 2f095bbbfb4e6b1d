//! Implements the Maintenance service. Each request is handled by the replica that receives it.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use consensus::{DefragmentError, RaftStatus, blocking};
use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::alarm_request::AlarmAction;
use etcd_api::pb::etcdserverpb::downgrade_request::DowngradeAction;
use etcd_api::pb::etcdserverpb::maintenance_server::Maintenance;
use etcd_api::status::{DAMAGED, OVERLOADED_HEADER, SERVER_STOPPED, rejection_to_status};
use futures_util::Stream;
use kv_types::controls::{Control, active};
use kv_types::{Alarm, AlarmKind, Command};
use tonic::{Request, Response, Status};

use crate::ETCD_VERSION;
use crate::auth::caller::Caller;
use crate::context::Context;
use crate::metrics::Rpc;
use crate::rpc::Reply;
use crate::rpc::deadline::{Deadline, requires_leader};

/// Time that `MoveLeader` waits for the target to become the leader.
const MOVE_LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// Handles `etcdserverpb.Maintenance`.
#[derive(Clone)]
pub(crate) struct MaintenanceService(pub(crate) Arc<Context>);

impl MaintenanceService {
    /// Returns the replicated alarms, plus a NOSPACE alarm for this replica while its quota alarm is armed.
    fn alarms(&self) -> Vec<pb::AlarmMember> {
        let raised = self.0.core.read().alarms().iter().copied().map(to_wire).collect::<Vec<_>>();
        let quota = to_wire(Alarm { member: self.0.headers.member_id, kind: AlarmKind::NoSpace });
        let own = (self.0.quota.is_alarmed() && !raised.contains(&quota)).then_some(quota);
        raised.into_iter().chain(own).collect()
    }

    async fn change_alarm(&self, request: pb::AlarmRequest, deadline: &Deadline) -> Reply<pb::AlarmResponse> {
        let context = &self.0;
        let raised = request.action == i32::from(AlarmAction::Activate);
        let kind = match pb::AlarmType::try_from(request.alarm) {
            Ok(pb::AlarmType::Nospace) => AlarmKind::NoSpace,
            Ok(pb::AlarmType::Corrupt) => AlarmKind::Corrupt,
            Ok(pb::AlarmType::None) | Err(_) => {
                return Err(Status::invalid_argument(
                    "metastore: invalid alarm type: use NOSPACE or CORRUPT",
                ));
            }
        };
        let alarm = Alarm { member: request.member_id, kind };
        context.read_index(deadline).await?;
        let known = context.core.read().alarms().contains(&alarm);
        let active = self.alarms();
        let disarmed = !raised && self.disarm_quota_alarm(alarm);
        if !raised && !known && !disarmed && !active.is_empty() {
            return Err(cannot_clear(&to_wire(alarm), &active));
        }
        if raised != known {
            // Bypasses `Context::propose`, where a CORRUPT alarm would reject the command that clears it.
            let command = Command::SetAlarm { alarm, raised };
            context.require_feature_level(command.feature_level(), deadline).await?;
            let changed = context.consensus.propose(None, &command, deadline.timeout).await;
            changed.map_err(|error| deadline.propose_error(&error))?;
        }
        let alarms = (raised || known || disarmed).then(|| to_wire(alarm)).into_iter().collect();
        Ok(Response::new(pb::AlarmResponse { header: context.header(context.revision()), alarms }))
    }

    /// Disarms this replica's quota alarm, if that is allowed and `alarm` refers to it.
    ///
    /// Any member's id refers to it: all members exceed the quota together, and a client with several endpoints
    /// lists the alarm on one and disarms it on the next.
    fn disarm_quota_alarm(&self, alarm: Alarm) -> bool {
        let is_member = self.0.status.borrow().member(alarm.member).is_some();
        let disk_is_full =
            self.0.core.read().alarms().contains(&Alarm { kind: AlarmKind::DiskFull, ..alarm });
        alarm.kind == AlarmKind::NoSpace && is_member && !disk_is_full && self.0.quota.disarm()
    }

    /// Requires an administrator, and audits the call.
    fn admit_audited<T>(&self, request: &Request<T>, action: &str) -> Result<(), Status> {
        let caller = self.0.admit_admin(request, action)?;
        self.0.audit(&caller, action, String::new()).admitted();
        Ok(())
    }

    fn state_hash(&self) -> u32 {
        fold(self.0.core.read().state_hash())
    }
}

fn defragment_error(error: &DefragmentError) -> Status {
    let text = format!("metastore: failed to defragment: {error}");
    match error {
        DefragmentError::Stopped => Status::unavailable(SERVER_STOPPED),
        DefragmentError::NoSpace(_) => Status::resource_exhausted(text),
        DefragmentError::Timeout(_) => Status::unavailable(text),
        _ => Status::internal(text),
    }
}

/// Folds a 64-bit hash into the protocol's 32-bit field.
fn fold(hash: u64) -> u32 {
    (hash ^ (hash >> 32)) as u32
}

fn to_wire(alarm: Alarm) -> pb::AlarmMember {
    let kind = match alarm.kind {
        AlarmKind::NoSpace | AlarmKind::DiskFull => pb::AlarmType::Nospace,
        AlarmKind::Corrupt => pb::AlarmType::Corrupt,
    };
    pb::AlarmMember { member_id: alarm.member, alarm: kind.into() }
}

/// Returns the error for a request to clear an alarm that is not active or that was raised automatically.
fn cannot_clear(requested: &pb::AlarmMember, active: &[pb::AlarmMember]) -> Status {
    if active.contains(requested) {
        return Status::failed_precondition(
            "metastore: this alarm clears automatically once usage is below 90% of the quota and the member's disk has \
             enough free space: delete keys or free disk space",
        );
    }
    let names: Vec<_> = active.iter().map(format_alarm).collect();
    Status::failed_precondition(format!("metastore: no such alarm; active alarms: {}", names.join(", ")))
}

/// Formats an alarm as etcd does in the `errors` of a status response.
fn format_alarm(alarm: &pb::AlarmMember) -> String {
    format!("memberID:{} alarm:{}", alarm.member_id, alarm.alarm().as_str_name())
}

#[tonic::async_trait]
impl Maintenance for MaintenanceService {
    type SnapshotStream = Pin<Box<dyn Stream<Item = Result<pb::SnapshotResponse, Status>> + Send>>;

    async fn alarm(&self, request: Request<pb::AlarmRequest>) -> Reply<pb::AlarmResponse> {
        let context = &self.0;
        let call = async {
            let deadline = context.admit(&request)?;
            if request.get_ref().action == i32::from(AlarmAction::Get) {
                context.admit_user(&request, "Alarm")?;
            } else {
                context.admit_admin_when_serving(&request, "Alarm", &deadline).await?;
            }
            let caller = Caller::of(&request);
            let request = request.into_inner();
            match AlarmAction::try_from(request.action) {
                Ok(AlarmAction::Get) => {
                    if !active(Control::AlarmsWithoutReadIndex) {
                        context.read_index(&deadline).await?;
                    }
                    let mut alarms = self.alarms();
                    alarms.retain(|alarm| request.alarm == 0 || alarm.alarm == request.alarm);
                    let header = context.header(context.revision());
                    Ok(Response::new(pb::AlarmResponse { header, alarms }))
                }
                Ok(action @ (AlarmAction::Activate | AlarmAction::Deactivate)) => {
                    let alarm = pb::AlarmMember { member_id: request.member_id, alarm: request.alarm };
                    let audit =
                        context.audit(&caller, "Alarm", format!("{action:?} {}", format_alarm(&alarm)));
                    let changed = self.change_alarm(request, &deadline).await;
                    audit.finish(&changed);
                    changed
                }
                Err(_) => Err(Status::invalid_argument(
                    "metastore: invalid alarm action: use GET, ACTIVATE or DEACTIVATE",
                )),
            }
        };
        context.timed(Rpc::Alarm, call).await
    }

    async fn status(&self, request: Request<pb::StatusRequest>) -> Reply<pb::StatusResponse> {
        let context = &self.0;
        let call = async {
            context.admit_local(&request)?;
            context.admit_user(&request, "Status")?;
            let health = context.current_health().await;
            let reclaimable = context.consensus.reclaimable_bytes();
            // Read under one lock, so that the values are consistent and no older than any earlier response.
            let (revision, applied, live, history, feature_level) = {
                let core = context.core.read();
                let level = core.cluster().map_or(0, |cluster| cluster.feature_level);
                let applied = core.applied().map_or(0, |position| position.index);
                (core.revision(), applied, core.live_bytes() as i64, core.history_bytes() as i64, level)
            };
            let status = context.status.borrow().clone();
            let alarms = self.alarms();
            let mut response = Response::new(pb::StatusResponse {
                header: context.header(revision),
                version: ETCD_VERSION.to_owned(),
                // Never 0, even in an empty store: `etcdctl endpoint status` divides by it.
                db_size: (live + history + reclaimable as i64).max(1),
                leader: health.leader.unwrap_or(0),
                // The commit index comes from the Raft status, which can lag behind the state.
                raft_index: status.committed.max(applied),
                raft_term: status.term,
                raft_applied_index: applied,
                errors: health
                    .problem
                    .iter()
                    .map(ToString::to_string)
                    .chain(alarms.iter().map(format_alarm))
                    .chain(status.failed.clone())
                    .chain(context.consensus.damage_report().description.map(|it| format!("{DAMAGED}{it}")))
                    .collect(),
                db_size_in_use: live.max(1),
                is_learner: status.is_learner(),
                storage_version: ETCD_VERSION.to_owned(),
                db_size_quota: context.quota.limit() as i64,
                downgrade_info: Some(pb::DowngradeInfo::default()),
                program_version: server_runtime::version::get().to_owned(),
                feature_level,
            });
            if let Ok(report) = context.security.report().parse() {
                response.metadata_mut().insert("metastore-security", report);
            }
            if let Ok(settings) = context.settings.parse() {
                response.metadata_mut().insert("metastore-settings", settings);
            }
            // Not in `errors`: an overloaded replica serves at its capacity, so probes must not take it out of service.
            if let Some(work) = context.overload.rejected_work().and_then(|work| work.parse().ok()) {
                response.metadata_mut().insert(OVERLOADED_HEADER, work);
            }
            if let Some(verdict) = context.clock_verdict(&request).await? {
                response.metadata_mut().insert_bin(cluster_clock::METADATA_KEY, verdict);
            }
            Ok(response)
        };
        context.timed(Rpc::Status, call).await
    }

    /// Takes as long as it needs, or as the client waits.
    async fn defragment(&self, request: Request<pb::DefragmentRequest>) -> Reply<pb::DefragmentResponse> {
        let deadline = self.0.admit_local(&request)?;
        self.admit_audited(&request, "Defragment")?;
        // A follower may not have applied the compaction that the client has just made. As in etcd, a replica without
        // a quorum defragments what it has.
        if *self.0.has_leader.borrow() {
            self.0.read_index(&deadline).await?;
        } else {
            self.0.serving(&deadline).await?;
        }
        let done = self.0.shutdown.run_until_cancelled(self.0.consensus.defragment()).await;
        done.unwrap_or(Err(DefragmentError::Stopped)).map_err(|error| defragment_error(&error))?;
        Ok(Response::new(pb::DefragmentResponse { header: None }))
    }

    async fn hash(&self, request: Request<pb::HashRequest>) -> Reply<pb::HashResponse> {
        self.0.admit_local(&request)?;
        self.admit_audited(&request, "Hash")?;
        let header = self.0.header(self.0.revision());
        Ok(Response::new(pb::HashResponse { header, hash: self.state_hash() }))
    }

    async fn hash_kv(&self, request: Request<pb::HashKvRequest>) -> Reply<pb::HashKvResponse> {
        let context = &self.0;
        let call = async {
            let requested = request.get_ref().revision;
            context.admit_local(&request)?;
            self.admit_audited(&request, "HashKV")?;
            let snapshot = context.core.read().snapshot();
            let revision = snapshot.revision();
            let hash_revision = if requested > 0 { requested } else { revision };
            // As in etcd, -1 stands for no compaction. JSON would omit a 0.
            let compact_revision = Some(snapshot.compact_revision()).filter(|at| *at > 0).unwrap_or(-1);
            let of = if active(Control::HashKvOfNewest) { revision } else { hash_revision };
            let hash = blocking(&*context.workers, move || snapshot.hash_kv(of)).await;
            let hash = hash.map_err(|_| Status::internal("the hashing task failed"))?;
            let hash = fold(hash.map_err(|rejection| rejection_to_status(&rejection))?);
            let header = context.header(revision);
            Ok(Response::new(pb::HashKvResponse { header, hash, compact_revision, hash_revision }))
        };
        context.timed(Rpc::HashKv, call).await
    }

    async fn snapshot(&self, request: Request<pb::SnapshotRequest>) -> Reply<Self::SnapshotStream> {
        let context = &self.0;
        let call = async {
            let deadline = context.admit_local(&request)?;
            context.serving(&deadline).await?;
            self.admit_audited(&request, "Snapshot")?;
            let chunks = super::snapshot::stream(context, request.metadata())?;
            Ok(Response::new(context.while_leader_is_known(requires_leader(request.metadata()), chunks)))
        };
        context.timed(Rpc::Snapshot, call).await
    }

    async fn move_leader(&self, request: Request<pb::MoveLeaderRequest>) -> Reply<pb::MoveLeaderResponse> {
        let context = &self.0;
        let call = async {
            let deadline = context.admit(&request)?;
            let caller = context.admit_admin(&request, "MoveLeader")?;
            let target = request.into_inner().target_id;
            context.audit(&caller, "MoveLeader", format!("member {target:x}")).admitted();
            let mut status = context.status.clone();
            let now = status.borrow_and_update().clone();
            if !now.is_leader() {
                return Err(Status::failed_precondition("etcdserver: not leader"));
            }
            if !now.member(target).is_some_and(|member| member.voter) {
                return Err(Status::failed_precondition("etcdserver: bad leader transferee"));
            }
            // A transfer to itself would make the leader step down, and a single member would have no successor.
            if now.leader != Some(target) {
                context.consensus.transfer_leader(target).await;
            }
            let leads = async {
                let seen = |now: &RaftStatus| now.leader == Some(target) || active(Control::MoveLeaderUnseen);
                status.wait_for(seen).await.map(|now| now.term)
            };
            let raft_term = match tokio::time::timeout(deadline.timeout.min(MOVE_LEADER_TIMEOUT), leads).await
            {
                Ok(Ok(term)) => term,
                Ok(Err(_)) => return Err(Status::unavailable(SERVER_STOPPED)),
                Err(_) => {
                    return Err(Status::unavailable(
                        "etcdserver: request timed out, leader transfer took too long",
                    ));
                }
            };
            // Report the new leader's term. The term in the shared header can lag briefly.
            let header =
                context.header(context.revision()).map(|header| pb::ResponseHeader { raft_term, ..header });
            Ok(Response::new(pb::MoveLeaderResponse { header }))
        };
        context.timed(Rpc::MoveLeader, call).await
    }

    async fn downgrade(&self, request: Request<pb::DowngradeRequest>) -> Reply<pb::DowngradeResponse> {
        self.0.admit_local(&request)?;
        self.admit_audited(&request, "Downgrade")?;
        let pb::DowngradeRequest { action, version } = request.into_inner();
        match DowngradeAction::try_from(action) {
            Ok(DowngradeAction::Validate | DowngradeAction::Enable) => {}
            Ok(DowngradeAction::Cancel) => {
                let header = self.0.header(self.0.revision());
                return Ok(Response::new(pb::DowngradeResponse { header, version: "3.7".to_owned() }));
            }
            Err(_) => return Err(Status::unknown("etcdserver: unknown method")),
        }
        let numbers = version.split('.').map(str::parse::<u64>);
        let text = match numbers.collect::<Result<Vec<_>, _>>() {
            Ok(numbers) if (2..=3).contains(&numbers.len()) => "etcdserver: invalid downgrade target version",
            Ok(_) | Err(_) => "etcdserver: wrong downgrade target version format",
        };
        Err(Status::invalid_argument(text))
    }
}
