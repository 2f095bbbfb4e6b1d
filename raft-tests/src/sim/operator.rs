//! An operator: asks single replicas, as `etcdctl` does with one endpoint, for snapshots, hashes, alarms and streams of
//! keys, moves the leadership, raises alarms for a moment, and adds and removes a learner that never comes. What it was
//! told is recorded; [`crate::checkers::operators`] judges it.

use std::collections::BTreeSet;
use std::time::Duration;

use meta_api::convert::{range_reply_from_wire, range_request_to_wire};
use meta_api::pb::etcdserverpb as pb;
use meta_api::pb::etcdserverpb::alarm_request::AlarmAction;
use meta_api::pb::etcdserverpb::cluster_client::ClusterClient;
use meta_api::pb::etcdserverpb::kv_client::KvClient;
use meta_api::pb::etcdserverpb::maintenance_client::MaintenanceClient;
use meta_types::{RangeReply, RangeRequest, Revision};
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use super::load::CALL_TIMEOUT;
use crate::history::{At, Clock, Input, OperatorWord, Outcome, Recorder, Reply, Told};
use crate::workload::Client;

/// Mean pause between two calls.
const PAUSE: Duration = Duration::from_millis(250);
/// Snapshots that are taken in a row. A single one rarely overlaps a write, which is the case worth checking.
const SNAPSHOTS: usize = 6;
/// Longest that an alarm stays.
const ALARMED: Duration = Duration::from_millis(400);
/// Alarms are raised in the name of a member that there is not, so that they can be told from a replica's own.
const NOBODY: u64 = 4711;
/// What its learner is reached at: nobody listens there.
const LEARNER: &str = "http://c1:2381";

/// See the module.
pub struct Operator {
    /// Its chance, and the stage.
    pub client: Client,
    /// The replicas, by name.
    pub replicas: Vec<(String, Channel)>,
    /// Where its history goes.
    pub recorder: Recorder,
    /// The time of the history.
    pub clock: Clock,
    /// The learner that it added, or may have added.
    pub learner: Option<Learner>,
}

/// A member of the operator's own.
#[derive(Debug, Clone, Copy)]
pub struct Learner {
    id: u64,
    /// Its removal was asked for and not answered: it may be there or not.
    is_doubtful: bool,
}

type Answered = Result<(), Status>;

impl Operator {
    /// Works until everything is over.
    pub async fn run(mut self) {
        let env = self.client.env.clone();
        env.until_over(async {
            loop {
                self.client.pause(PAUSE).await;
                // Under faults any call may fail; what was answered is in the history.
                let _ = self.step().await;
            }
        })
        .await;
    }

    async fn step(&mut self) -> Answered {
        if !self.client.env.is_storm() {
            self.clear_alarms().await?;
        }
        match self.client.chance.below(100) {
            0..20 => self.snapshots().await,
            20..50 => self.hashes().await,
            50..70 => self.stream().await,
            70..75 => self.move_leader().await,
            75..82 if self.client.env.is_storm() => self.alarm().await,
            75..85 => self.read_alarms().await.map(drop),
            _ => self.members().await,
        }
    }

    fn one(&mut self) -> (String, Channel) {
        self.client.chance.pick(&self.replicas).expect("there are replicas").clone()
    }

    fn told(&self, replica: &str, call: At, word: OperatorWord) {
        let told = Told { replica: replica.to_owned(), call, ret: self.clock.now(), word };
        self.recorder.told(told);
    }

    async fn snapshots(&mut self) -> Answered {
        for _ in 0..SNAPSHOTS {
            self.snapshot().await?;
        }
        Ok(())
    }

    /// A snapshot of one replica, to its end.
    async fn snapshot(&mut self) -> Answered {
        let ((replica, channel), call) = (self.one(), self.clock.called());
        let work = async {
            let mut stream =
                MaintenanceClient::new(channel).snapshot(pb::SnapshotRequest {}).await?.into_inner();
            let (mut chunks, mut revision) = (Vec::new(), 0);
            while let Some(part) = stream.message().await? {
                revision = part.header.unwrap_or_default().revision;
                chunks.push((part.blob.to_vec(), part.remaining_bytes));
            }
            Ok(OperatorWord::Snapshot { revision, chunks })
        };
        let word = within(work).await?;
        self.told(&replica, call, word);
        Ok(())
    }

    /// Hashes of all replicas at one revision, which some may not have yet.
    async fn hashes(&mut self) -> Answered {
        let asked = (self.client.env.newest() - self.client.chance.below(10) as Revision).max(1);
        for (replica, channel) in self.replicas.clone() {
            let call = self.clock.called();
            let request = timed(pb::HashKvRequest { revision: asked });
            // The next one may answer.
            let Ok(answer) = within(MaintenanceClient::new(channel).hash_kv(request)).await else { continue };
            let pb::HashKvResponse { header, hash, compact_revision, hash_revision } = answer.into_inner();
            let compact_revision = compact_revision.max(0);
            let revision = header.unwrap_or_default().revision;
            self.told(
                &replica,
                call,
                OperatorWord::HashKv { revision, asked, hash_revision, compact_revision, hash },
            );
        }
        Ok(())
    }

    /// A range as a stream: a read like any other for the checkers.
    async fn stream(&mut self) -> Answered {
        let (_, channel) = self.one();
        let prefix = ["k/", "l/", "/"][self.client.chance.below(3)];
        let request = RangeRequest {
            serializable: self.client.chance.one_in(3),
            limit: if self.client.chance.one_in(4) { 2 } else { 0 },
            ..RangeRequest::prefix(prefix)
        };
        let pending = self.recorder.call(self.client.id, self.clock.called(), Input::Range(request.clone()));
        let work = async {
            let asked = timed(range_request_to_wire(request));
            let mut stream = KvClient::new(channel).range_stream(asked).await?.into_inner();
            let (mut whole, mut revision) = (RangeReply::default(), None);
            while let Some(part) = stream.message().await? {
                let part = part.range_response.unwrap_or_default();
                revision = part.header.as_ref().map(|header| header.revision);
                let RangeReply { kvs, more, count } = range_reply_from_wire(part);
                whole.kvs.extend(kvs);
                (whole.more, whole.count) = (more, count);
            }
            Ok((revision, whole))
        };
        // What is not answered stays unknown, which says nothing of a read.
        let (revision, reply) = within(work).await?;
        let outcome = Outcome::Ok { revision, reply: Reply::Range(reply) };
        self.recorder.returned(pending, self.clock.now(), outcome);
        Ok(())
    }

    /// Has another voter lead.
    async fn move_leader(&mut self) -> Answered {
        let (_, channel) = self.one();
        let status = within(MaintenanceClient::new(channel).status(timed(pb::StatusRequest {}))).await?;
        let (leader, from_term) = (status.get_ref().leader, status.get_ref().raft_term);
        for (replica, channel) in self.replicas.clone() {
            let mut cluster = ClusterClient::new(channel.clone());
            let listed = within(cluster.member_list(timed(pb::MemberListRequest::default())));
            let Ok(listed) = listed.await else { continue };
            let listed = listed.into_inner();
            if listed.header.unwrap_or_default().member_id != leader {
                continue;
            }
            let others = listed.members.iter().filter(|member| member.id != leader && !member.is_learner);
            let others: Vec<u64> = others.map(|member| member.id).collect();
            let Some(member) = self.client.chance.pick(&others).copied() else { return Ok(()) };
            let call = self.clock.called();
            let request = timed(pb::MoveLeaderRequest { target_id: member });
            let moved = within(MaintenanceClient::new(channel).move_leader(request)).await?;
            let to_term = moved.into_inner().header.unwrap_or_default().raft_term;
            self.told(&replica, call, OperatorWord::Leads { member, from_term, to_term });
            return Ok(());
        }
        Ok(())
    }

    /// An alarm for a moment: nothing that needs room is written meanwhile.
    async fn alarm(&mut self) -> Answered {
        let raised = self.change_alarm(AlarmAction::Activate).await;
        self.read_alarms().await?;
        self.client.sleep(Duration::ZERO, ALARMED).await;
        self.clear_alarms().await?;
        raised
    }

    async fn change_alarm(&mut self, action: AlarmAction) -> Answered {
        let (_, channel) = self.one();
        let request = pb::AlarmRequest {
            action: action.into(),
            member_id: NOBODY,
            alarm: pb::AlarmType::Nospace.into(),
        };
        within(MaintenanceClient::new(channel).alarm(timed(request))).await.map(drop)
    }

    /// Lifts the operator's alarm, also one whose raising was not answered.
    async fn clear_alarms(&mut self) -> Answered {
        while self.read_alarms().await?.iter().any(|(member, _)| *member == NOBODY) {
            let _ = self.change_alarm(AlarmAction::Deactivate).await;
            self.client.pause(PAUSE / 4).await;
        }
        Ok(())
    }

    async fn read_alarms(&mut self) -> Result<BTreeSet<(u64, i32)>, Status> {
        let ((replica, channel), call) = (self.one(), self.clock.called());
        let request = pb::AlarmRequest { action: AlarmAction::Get.into(), ..pb::AlarmRequest::default() };
        let answer = within(MaintenanceClient::new(channel).alarm(timed(request))).await?;
        let alarms = answer.into_inner().alarms.iter().map(|alarm| (alarm.member_id, alarm.alarm)).collect();
        self.told(&replica, call, OperatorWord::Alarms(BTreeSet::clone(&alarms)));
        Ok(alarms)
    }

    /// Adds a learner, or looks for it, or removes it.
    async fn members(&mut self) -> Answered {
        let (_, channel) = self.one();
        let mut cluster = ClusterClient::new(channel);
        match self.learner {
            None => {
                let request = pb::MemberAddRequest { peer_ur_ls: vec![LEARNER.to_owned()], is_learner: true };
                match within(cluster.member_add(timed(request))).await {
                    Ok(added) => {
                        let id = added.into_inner().member.unwrap_or_default().id;
                        self.learner = Some(Learner { id, is_doubtful: false });
                    }
                    // It may be there, under an id that was not told.
                    Err(_) => self.find_learner().await?,
                }
            }
            Some(Learner { id, .. }) if self.client.chance.one_in(2) => {
                self.learner = Some(Learner { id, is_doubtful: true });
                match within(cluster.member_remove(timed(pb::MemberRemoveRequest { id }))).await {
                    Err(status) if status.code() != Code::NotFound => return Err(status),
                    _ => self.learner = None,
                }
                return self.look_for(id, false).await;
            }
            Some(_) => {}
        }
        match self.learner {
            Some(Learner { id, is_doubtful: false }) => self.look_for(id, true).await,
            _ => Ok(()),
        }
    }

    async fn find_learner(&mut self) -> Answered {
        let members = list_members(self.one().1).await?;
        let own = members.iter().find(|member| member.peer_ur_ls.iter().any(|url| url == LEARNER));
        self.learner = own.map(|member| Learner { id: member.id, is_doubtful: false });
        Ok(())
    }

    /// Lists the members on all replicas at once, because only one that lags can return a stale list.
    async fn look_for(&mut self, member: u64, should: bool) -> Answered {
        let this = &*self;
        let checks = this.replicas.iter().map(|(replica, channel)| async move {
            let call = this.clock.called();
            let is = list_members(channel.clone()).await?.iter().any(|one| one.id == member);
            this.told(replica, call, OperatorWord::Listed { member, is, should });
            Ok(())
        });
        futures_util::future::join_all(checks).await.into_iter().collect()
    }
}

async fn list_members(channel: Channel) -> Result<Vec<pb::Member>, Status> {
    let request = timed(pb::MemberListRequest { linearizable: true });
    Ok(within(ClusterClient::new(channel).member_list(request)).await?.into_inner().members)
}

/// A request that tells how long its answer is waited for.
pub(super) fn timed<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(CALL_TIMEOUT);
    request
}

/// An answer that comes in time.
pub(super) async fn within<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let answer = tokio::time::timeout(CALL_TIMEOUT, call).await;
    answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer")))
}
