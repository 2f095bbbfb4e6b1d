//! Simulates an administrator who calls the maintenance and cluster APIs of single replicas at random, as `etcdctl`
//! does. The operator takes snapshots, reads hashes, streams ranges, transfers the leadership, raises alarms, and adds
//! and removes a learner that never starts. It records the responses for [`crate::checkers::operators`].

use std::collections::BTreeSet;
use std::time::Duration;

use etcd_api::convert::{range_reply_from_wire, range_request_to_wire};
use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::alarm_request::AlarmAction;
use etcd_api::pb::etcdserverpb::cluster_client::ClusterClient;
use etcd_api::pb::etcdserverpb::kv_client::KvClient;
use etcd_api::pb::etcdserverpb::maintenance_client::MaintenanceClient;
use kv_types::{RangeReply, RangeRequest, Revision};
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use super::load::CALL_TIMEOUT;
use crate::history::{Clock, Input, MemberResponse, OperatorResponse, Outcome, Recorder, Reply, Timestamp};
use crate::workload::Client;

const MEAN_PAUSE: Duration = Duration::from_millis(250);
/// The snapshots worth checking are those that overlap a write. That is rare, so several are taken in a row.
const SNAPSHOTS_IN_A_ROW: usize = 6;
const MAX_ALARM_DURATION: Duration = Duration::from_millis(400);
/// Alarms are raised for this nonexistent member, to distinguish them from the alarms that replicas raise.
const FAKE_MEMBER_ID: u64 = 4711;
/// The learner's peer URL. Nothing listens on it.
const LEARNER_URL: &str = "http://c1:2381";

pub(crate) struct Operator {
    /// Provides the randomness, and tells whether faults are still injected.
    pub client: Client,
    /// The replicas, by name.
    pub replicas: Vec<(String, Channel)>,
    pub recorder: Recorder,
    pub clock: Clock,
    /// The learner that the operator has added, until its removal is confirmed.
    pub learner: Option<Learner>,
}

/// A member that the operator added.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Learner {
    id: u64,
    /// A removal was requested, and its outcome is unknown.
    may_be_removed: bool,
}

type CallResult = Result<(), Status>;

impl Operator {
    pub(crate) async fn run(mut self) {
        let env = self.client.env.clone();
        env.until_over(async {
            loop {
                self.client.pause(MEAN_PAUSE).await;
                // Any call may fail under faults. Only the responses are checked.
                let _ = self.random_call().await;
            }
        })
        .await;
    }

    async fn random_call(&mut self) -> CallResult {
        if !self.client.env.is_fault_phase() {
            self.clear_alarms().await?;
        }
        match self.client.rng.below(100) {
            0..20 => self.download_snapshots().await,
            20..50 => self.read_hashes().await,
            50..70 => self.stream_range().await,
            70..75 => self.move_leader().await,
            75..82 if self.client.env.is_fault_phase() => self.raise_alarm().await,
            75..85 => self.read_alarms().await.map(drop), // Only 82..85 during the fault phase.
            _ => self.change_learner().await,
        }
    }

    fn pick_replica(&mut self) -> (String, Channel) {
        self.client.rng.pick(&self.replicas).expect("there are replicas").clone()
    }

    fn record(&self, replica: &str, invoked_at: Timestamp, message: OperatorResponse) {
        let (replica, returned_at) = (replica.to_owned(), self.clock.now());
        self.recorder.member_response(MemberResponse { replica, invoked_at, returned_at, message });
    }

    async fn download_snapshots(&mut self) -> CallResult {
        for _ in 0..SNAPSHOTS_IN_A_ROW {
            self.download_snapshot().await?;
        }
        Ok(())
    }

    async fn download_snapshot(&mut self) -> CallResult {
        let ((replica, channel), invoked_at) = (self.pick_replica(), self.clock.invocation_time());
        let work = async {
            let mut stream =
                MaintenanceClient::new(channel).snapshot(pb::SnapshotRequest {}).await?.into_inner();
            let (mut chunks, mut revision) = (Vec::new(), 0);
            while let Some(part) = stream.message().await? {
                revision = part.header.unwrap_or_default().revision;
                chunks.push((part.blob.to_vec(), part.remaining_bytes));
            }
            Ok(OperatorResponse::Snapshot { revision, chunks })
        };
        let response = with_timeout(work).await?;
        self.record(&replica, invoked_at, response);
        Ok(())
    }

    /// Reads the hashes of all replicas at one of the last ten revisions. A lagging replica may not have it yet.
    async fn read_hashes(&mut self) -> CallResult {
        let requested_revision =
            (self.client.env.newest_revision() - self.client.rng.below(10) as Revision).max(1);
        for (replica, channel) in self.replicas.clone() {
            let invoked_at = self.clock.invocation_time();
            let request = with_deadline(pb::HashKvRequest { revision: requested_revision });
            let Ok(response) = with_timeout(MaintenanceClient::new(channel).hash_kv(request)).await else {
                continue;
            };
            let pb::HashKvResponse { header, hash, compact_revision, hash_revision } = response.into_inner();
            let compact_revision = compact_revision.max(0); // As in etcd, -1 means no compaction.
            let revision = header.unwrap_or_default().revision;
            let message = OperatorResponse::HashKv {
                revision,
                requested_revision,
                hash_revision,
                compact_revision,
                hash,
            };
            self.record(&replica, invoked_at, message);
        }
        Ok(())
    }

    /// Streams a range, which the checkers treat as an ordinary read.
    async fn stream_range(&mut self) -> CallResult {
        let (_, channel) = self.pick_replica();
        // The prefixes of the key-value clients, of the lease clients, and of the scheduler's records.
        let prefix = ["k/", "l/", "/"][self.client.rng.below(3)];
        let request = RangeRequest {
            serializable: self.client.rng.one_in(3),
            limit: if self.client.rng.one_in(4) { 2 } else { 0 },
            ..RangeRequest::prefix(prefix)
        };
        let input = Input::Range(request.clone());
        let pending = self.recorder.record_invocation(self.client.id, self.clock.invocation_time(), input);
        let work = async {
            let wire_request = with_deadline(range_request_to_wire(request));
            let mut stream = KvClient::new(channel).range_stream(wire_request).await?.into_inner();
            let (mut merged, mut revision) = (RangeReply::default(), None);
            while let Some(part) = stream.message().await? {
                let part = part.range_response.unwrap_or_default();
                revision = part.header.as_ref().map(|header| header.revision);
                let RangeReply { kvs, more, count } = range_reply_from_wire(part);
                merged.kvs.extend(kvs);
                (merged.more, merged.count) = (more, count);
            }
            Ok((revision, merged))
        };
        // A read without a response stays unknown in the history, and constrains nothing.
        let (revision, reply) = with_timeout(work).await?;
        let outcome = Outcome::Ok { revision, reply: Reply::Range(reply) };
        self.recorder.record_return(pending, self.clock.now(), outcome);
        Ok(())
    }

    /// Finds the leader's endpoint, and asks the leader to transfer the leadership to a random other voter.
    async fn move_leader(&mut self) -> CallResult {
        let (_, channel) = self.pick_replica();
        let status =
            with_timeout(MaintenanceClient::new(channel).status(with_deadline(pb::StatusRequest {}))).await?;
        let (leader, from_term) = (status.get_ref().leader, status.get_ref().raft_term);
        for (replica, channel) in self.replicas.clone() {
            let mut cluster = ClusterClient::new(channel.clone());
            let listed = with_timeout(cluster.member_list(with_deadline(pb::MemberListRequest::default())));
            let Ok(listed) = listed.await else { continue };
            let listed = listed.into_inner();
            if listed.header.unwrap_or_default().member_id != leader {
                continue;
            }
            let others = listed.members.iter().filter(|member| member.id != leader && !member.is_learner);
            let others: Vec<u64> = others.map(|member| member.id).collect();
            let Some(member) = self.client.rng.pick(&others).copied() else { return Ok(()) };
            let invoked_at = self.clock.invocation_time();
            let request = with_deadline(pb::MoveLeaderRequest { target_id: member });
            let moved = with_timeout(MaintenanceClient::new(channel).move_leader(request)).await?;
            let to_term = moved.into_inner().header.unwrap_or_default().raft_term;
            self.record(&replica, invoked_at, OperatorResponse::MoveLeader { member, from_term, to_term });
            return Ok(());
        }
        Ok(())
    }

    /// Briefly raises a NOSPACE alarm, which rejects the writes that need space.
    async fn raise_alarm(&mut self) -> CallResult {
        let raised = self.change_alarm(AlarmAction::Activate).await; // A failed call may have raised it too.
        self.read_alarms().await?;
        self.client.sleep(Duration::ZERO, MAX_ALARM_DURATION).await;
        self.clear_alarms().await?;
        raised
    }

    async fn change_alarm(&mut self, action: AlarmAction) -> CallResult {
        let (_, channel) = self.pick_replica();
        let request = pb::AlarmRequest {
            action: action.into(),
            member_id: FAKE_MEMBER_ID,
            alarm: pb::AlarmType::Nospace.into(),
        };
        with_timeout(MaintenanceClient::new(channel).alarm(with_deadline(request))).await.map(drop)
    }

    /// Clears the operator's alarm, even if the request that raised it had an unknown outcome.
    async fn clear_alarms(&mut self) -> CallResult {
        while self.read_alarms().await?.iter().any(|(member, _)| *member == FAKE_MEMBER_ID) {
            let _ = self.change_alarm(AlarmAction::Deactivate).await;
            self.client.pause(MEAN_PAUSE / 4).await;
        }
        Ok(())
    }

    /// Records and returns the active alarms, as (member id, alarm type).
    async fn read_alarms(&mut self) -> Result<BTreeSet<(u64, i32)>, Status> {
        let ((replica, channel), invoked_at) = (self.pick_replica(), self.clock.invocation_time());
        let request = pb::AlarmRequest { action: AlarmAction::Get.into(), ..pb::AlarmRequest::default() };
        let response = with_timeout(MaintenanceClient::new(channel).alarm(with_deadline(request))).await?;
        let alarms =
            response.into_inner().alarms.iter().map(|alarm| (alarm.member_id, alarm.alarm)).collect();
        self.record(&replica, invoked_at, OperatorResponse::Alarms(BTreeSet::clone(&alarms)));
        Ok(alarms)
    }

    /// Adds or removes the learner, and records whether each replica's member list shows the change.
    async fn change_learner(&mut self) -> CallResult {
        let (_, channel) = self.pick_replica();
        let mut cluster = ClusterClient::new(channel);
        match self.learner {
            None => {
                let request =
                    pb::MemberAddRequest { peer_ur_ls: vec![LEARNER_URL.to_owned()], is_learner: true };
                match with_timeout(cluster.member_add(with_deadline(request))).await {
                    Ok(added) => {
                        let id = added.into_inner().member.unwrap_or_default().id;
                        self.learner = Some(Learner { id, may_be_removed: false });
                    }
                    // The learner may have been added, with an id that was in the lost response.
                    Err(_) => self.find_learner().await?,
                }
            }
            Some(Learner { id, .. }) if self.client.rng.one_in(2) => {
                self.learner = Some(Learner { id, may_be_removed: true });
                match with_timeout(cluster.member_remove(with_deadline(pb::MemberRemoveRequest { id }))).await
                {
                    Err(status) if status.code() != Code::NotFound => return Err(status),
                    _ => self.learner = None,
                }
                return self.record_member_lists(id, false).await;
            }
            Some(_) => {} // Keep the learner, and only check that it is listed.
        }
        match self.learner {
            Some(Learner { id, may_be_removed: false }) => self.record_member_lists(id, true).await,
            _ => Ok(()),
        }
    }

    async fn find_learner(&mut self) -> CallResult {
        let members = list_members(self.pick_replica().1).await?;
        let learner = members.iter().find(|member| member.peer_ur_ls.iter().any(|url| url == LEARNER_URL));
        self.learner = learner.map(|member| Learner { id: member.id, may_be_removed: false });
        Ok(())
    }

    /// Records whether each replica lists `member`. Asks all replicas at once, to catch a lagging replica's stale list.
    async fn record_member_lists(&mut self, member: u64, expected: bool) -> CallResult {
        let this = &*self;
        let checks = this.replicas.iter().map(|(replica, channel)| async move {
            let invoked_at = this.clock.invocation_time();
            let is_listed = list_members(channel.clone()).await?.iter().any(|listed| listed.id == member);
            this.record(replica, invoked_at, OperatorResponse::MemberList { member, is_listed, expected });
            Ok(())
        });
        futures_util::future::join_all(checks).await.into_iter().collect()
    }
}

async fn list_members(channel: Channel) -> Result<Vec<pb::Member>, Status> {
    let request = with_deadline(pb::MemberListRequest { linearizable: true });
    Ok(with_timeout(ClusterClient::new(channel).member_list(request)).await?.into_inner().members)
}

pub(super) fn with_deadline<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(CALL_TIMEOUT);
    request
}

/// Applies the call timeout on the client's side.
pub(super) async fn with_timeout<T>(request: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let response = tokio::time::timeout(CALL_TIMEOUT, request).await;
    response.unwrap_or_else(|_| Err(Status::deadline_exceeded("no response")))
}
