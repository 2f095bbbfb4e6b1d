//! Holds what all handlers share, and implements the admission checks and the proposal path that they use.

mod access;
mod clocks;
mod deletions;
pub(crate) mod flows;
pub(crate) mod gate;
mod health;
mod login;
pub(crate) mod quota;
pub(crate) mod raft;
pub(crate) mod space;
mod strangers;
pub(crate) mod values;
mod watches;

use std::future::ready;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use consensus::{NotSent, ProposeError, RaftStatus, Workers};
use etcd_api::pb::etcdserverpb::ResponseHeader;
use etcd_api::status::{CORRUPT, NO_LEADER, NOT_FOR_LEARNER, NOT_SERVING, rejection_to_status};
use fair_queue::Flow;
use futures_util::future::BoxFuture;
use kv_types::limits::RequestLimits;
use kv_types::seams::{Clock, Rng};
use kv_types::{AlarmKind, Command, Event, KeyRange, Rejection, Response, Revision};
use parking_lot::RwLock;
use prost::Message;
use server_runtime::overload::{Overload, Work};
use state_machine::{Core, HistoryPage, Unloaded};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Status};

use self::flows::CallerName;
use self::quota::Quota;
use self::raft::Consensus;
use self::space::{SpaceGate, growth};
use self::values::read_disk;
use crate::auth::auth_error;
use crate::auth::login_limit::LoginLimit;
use crate::auth::passwords::Passwords;
use crate::auth::policy::Policy;
use crate::config::SnapshotFormat;
use crate::metrics::counters::{Counters, count};
use crate::metrics::traffic::Traffic;
use crate::metrics::{CallTimer, ReplicaMetrics, Rpc};
use crate::rpc::deadline::{Deadline, outcome_unknown, requires_leader};
use crate::rpc::leader_loss::{ResponseStream, end_without_leader};
use crate::rpc::response_budget::ResponseBudget;
use crate::security::ReplicaSecurity;
use crate::watch::{AuthVersion, Headers, History, Hub};

/// Interval between polls for the feature level while the cluster is being formed.
const FORMATION_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The state and limits that all handlers and tasks of a replica share.
pub(crate) struct Context {
    pub(crate) consensus: Arc<dyn Consensus>,
    pub(crate) core: Arc<RwLock<Core>>,
    pub(crate) status: watch::Receiver<RaftStatus>,
    pub(crate) has_leader: watch::Receiver<bool>,
    pub(crate) headers: Headers,
    pub(crate) hub: Arc<Hub>,
    pub(crate) quota: Quota,
    pub(crate) space: SpaceGate,
    pub(crate) limits: RequestLimits,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) rng: Arc<dyn Rng>,
    pub(crate) workers: Arc<dyn Workers>,
    pub(crate) metrics: ReplicaMetrics,
    pub(crate) overload: Overload,
    pub(crate) counters: Arc<Counters>,
    pub(crate) traffic: Arc<Traffic>,
    pub(crate) response_budget: ResponseBudget,
    pub(crate) passwords: Passwords,
    pub(crate) security: Arc<ReplicaSecurity>,
    /// The values of the keys that act on the whole cluster, as JSON.
    pub(crate) settings: String,
    pub(crate) policy: Policy,
    pub(crate) login_limit: Arc<LoginLimit>,
    pub(crate) leader_grace: Duration,
    pub(crate) progress_interval: Duration,
    pub(crate) snapshot_format: SnapshotFormat,
    pub(crate) shutdown: CancellationToken,
}

impl Context {
    pub(crate) fn header(&self, revision: Revision) -> Option<ResponseHeader> {
        Some(self.headers.header(revision))
    }

    /// Starts timing a call.
    pub(crate) fn begin(&self, rpc: Rpc) -> CallTimer<'_> {
        self.metrics.begin(&*self.clock, rpc)
    }

    /// Runs a call, and records its latency or failure.
    pub(crate) async fn timed<T>(
        &self,
        rpc: Rpc,
        call: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let timer = self.begin(rpc);
        timer.ended(call.await)
    }

    /// Returns the latest revision that this replica has applied.
    pub(crate) fn revision(&self) -> Revision {
        self.core.read().revision()
    }

    /// Admits a call that needs consensus. Rejects it on a learner, or if the client requires a leader and there is
    /// none.
    pub(crate) fn admit<T>(&self, request: &Request<T>) -> Result<Deadline, Status> {
        let deadline = self.admit_local(request)?;
        if self.is_learner() {
            return Err(Status::failed_precondition(NOT_FOR_LEARNER));
        }
        Ok(deadline)
    }

    /// Admits a call that this replica serves from its local state.
    pub(crate) fn admit_local<T>(&self, request: &Request<T>) -> Result<Deadline, Status> {
        if requires_leader(request.metadata()) && !*self.has_leader.borrow() {
            return Err(Status::unavailable(NO_LEADER));
        }
        Ok(Deadline::of(request.metadata()))
    }

    /// Ends a response stream with "no leader" once the leader is lost, if its request requires a leader.
    pub(crate) fn while_leader_is_known<T: 'static>(
        &self,
        required: bool,
        responses: ResponseStream<T>,
    ) -> ResponseStream<T> {
        if !required {
            return responses;
        }
        end_without_leader(responses, self.has_leader.clone(), self.leader_grace)
    }

    pub(crate) fn is_learner(&self) -> bool {
        self.status.borrow().is_learner()
    }

    /// Waits until the local state includes everything that was committed before this call.
    pub(crate) async fn read_index(&self, deadline: &Deadline) -> Result<(), Status> {
        self.consensus.read_index(deadline.timeout).await.map_err(|error| {
            count(&self.counters.reads_failed);
            deadline.read_error(error)
        })
    }

    /// Waits until this replica may serve reads. After a restart, its state may be older than what it served before.
    pub(crate) async fn serving(&self, deadline: &Deadline) -> Result<(), Status> {
        if self.status.borrow().serving {
            return Ok(());
        }
        let mut status = self.status.clone();
        let served = status.wait_for(|status| status.serving);
        match Box::pin(tokio::time::timeout(deadline.timeout, served)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(Status::unavailable(NOT_SERVING)),
        }
    }

    /// Waits until the local state is recent enough for a read. Fails during a CORRUPT alarm.
    pub(crate) async fn confirm_read(&self, is_local: bool, deadline: &Deadline) -> Result<(), Status> {
        if is_local {
            self.serving(deadline).await?;
        } else {
            self.read_index(deadline).await?;
        }
        self.check_alarms().map(drop)
    }

    /// Returns true during a NOSPACE alarm, and fails during a CORRUPT alarm.
    pub(crate) fn check_alarms(&self) -> Result<bool, Status> {
        let core = self.core.read();
        let kinds = || core.alarms().iter().map(|alarm| alarm.kind);
        if kinds().any(|kind| kind == AlarmKind::Corrupt) {
            return Err(Status::data_loss(CORRUPT));
        }
        Ok(kinds().any(|kind| matches!(kind, AlarmKind::NoSpace | AlarmKind::DiskFull)))
    }

    /// Rejects a request that exceeds `limits.request-bytes`. As in etcd, the encoded size counts.
    pub(crate) fn check_size(&self, request: &impl Message) -> Result<(), Status> {
        if request.encoded_len() > self.limits.bytes {
            return Err(rejection_to_status(&Rejection::RequestTooLarge));
        }
        Ok(())
    }

    /// Proposes a command, and returns its response with the store's revision after it. `client` is `None` for the replica's
    /// own commands.
    pub(crate) fn propose<'a>(
        &'a self,
        client: Option<(CallerName, Flow)>,
        command: &Command,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<(Revision, Response), Status>> {
        // Validate before creating the future, so that it need not hold the command while it waits.
        if let Err(status) = self.validate(command) {
            return Box::pin(ready(Err(status)));
        }
        let (level, growth) = (command.feature_level(), growth(command));
        let (caller, flow) = client.unzip();
        let proposed = self.consensus.propose(flow, command, deadline.timeout);
        let values = self.check_values(command, deadline);
        Box::pin(async move {
            if let Some(values) = values {
                values.await?;
            }
            if level > 1 {
                Box::pin(self.require_feature_level(level, &deadline)).await?;
            }
            let mut permit = if growth > 0 { self.try_admit_growth(growth)? } else { None };
            let pending = self.counters.pending();
            if growth > 0 && permit.is_none() {
                permit = Some(Box::pin(self.admit_growth(growth, &deadline, caller.as_ref(), flow)).await?);
            }
            let outcome = proposed.await;
            drop((pending, permit));
            let outcome = outcome.map_err(|error| {
                count(&self.counters.failed);
                if error == ProposeError::NotSent(NotSent::Overloaded) {
                    self.count_rejected_write(caller.as_ref());
                }
                deadline.propose_error(&error)
            })?;
            match outcome.result {
                Ok(response) => Ok((outcome.revision, response)),
                // Deduplication no longer tracks this sequence number, so an earlier copy may have been applied.
                Err(Rejection::OriginRetired | Rejection::BelowLowWater) => Err(outcome_unknown()),
                Err(Rejection::Auth(rejection)) => Err(auth_error(rejection)),
                Err(rejection) => Err(rejection_to_status(&rejection)),
            }
        })
    }

    fn count_rejected_write(&self, caller: Option<&CallerName>) {
        self.overload.rejected(Work::Write, caller.unwrap_or(&CallerName::InProcess));
    }

    /// Rejects a command that breaks a request limit, and every command during a CORRUPT alarm.
    fn validate(&self, command: &Command) -> Result<(), Status> {
        Core::validate_within(command, &self.limits).map_err(|rejection| rejection_to_status(&rejection))?;
        self.check_alarms().map(drop)
    }

    /// Fails unless the cluster has feature level `needed`, because an older member could not read the command. Waits
    /// while the cluster is being formed.
    pub(crate) async fn require_feature_level(&self, needed: u32, deadline: &Deadline) -> Result<(), Status> {
        let described = async {
            loop {
                if let Some(cluster) = self.core.read().cluster() {
                    return cluster.feature_level;
                }
                tokio::time::sleep(FORMATION_POLL_INTERVAL).await;
            }
        };
        match tokio::time::timeout(deadline.timeout, described).await {
            Ok(level) if level >= needed => Ok(()),
            Ok(level) => Err(Status::unimplemented(format!(
                "metastore: this request needs feature level {needed}, but the cluster is at level {level}: upgrade all \
                 members first"
            ))),
            Err(_) => Err(Status::unavailable(NOT_SERVING)),
        }
    }
}

/// Lets lagging watches read missed events from the state machine's history.
pub(crate) struct CoreHistory(pub(crate) Arc<RwLock<Core>>, pub(crate) Arc<dyn Workers>);

impl History for CoreHistory {
    fn revision(&self) -> Revision {
        self.0.read().revision()
    }

    fn auth_version(&self) -> AuthVersion {
        self.0.read().auth().into()
    }

    fn history_in_memory(
        &self,
        range: &KeyRange,
        from: Revision,
        max: usize,
        unloaded: &mut Unloaded,
    ) -> Result<HistoryPage, Rejection> {
        self.0.read().history_in_memory(range, from, max, unloaded)
    }

    fn events_in_memory(
        &self,
        revision: Revision,
        positions: Range<usize>,
        unloaded: &mut Unloaded,
    ) -> Result<Vec<Event>, Rejection> {
        self.0.read().events_in_memory(revision, positions, unloaded)
    }

    fn load(&self, mut events: Vec<Event>, unloaded: Unloaded) -> BoxFuture<'_, Result<Vec<Event>, Status>> {
        Box::pin(read_disk(&*self.1, &Deadline::SERVER, move || unloaded.load(&mut events).map(|()| events)))
    }
}
