//! Holds the application state (store client, configuration, session, caches) and bounds store calls with deadlines.

pub(crate) mod applications;
pub(crate) mod capacity;
pub(crate) mod cluster_gauges;
mod confirmations;
mod ended_jobs;
mod failing;
pub(crate) mod file_lists;
pub(crate) mod history_metrics;
pub(crate) mod job_cache;
pub(crate) mod live;
pub(crate) mod metrics;
pub(crate) mod named;
pub(crate) mod outage;
pub(crate) mod promises;
pub(crate) mod quota;
pub(crate) mod reach;
pub(crate) mod reader;
pub(crate) mod retention;
pub(crate) mod run_queue;
pub(crate) mod secret_keys;
pub(crate) mod statuses;
pub(crate) mod teams;

use std::ops::Deref;
use std::sync::Arc;

use client_runtime::body::Spool;
use client_runtime::clock::MemberClock;
use client_runtime::node_api::NodeClient;
use client_runtime::session::Session;
use client_runtime::settings::CautiousSettings;
use client_runtime::watch_cache::WatchCache;
use flink_api::RestError;
use flink_api::cluster::Cluster;
use kv_client::{Kv, KvError, Revisioned, Snapshot, Stored};
use kv_types::{KeyRange, Op, OpReply, RangeReply, RangeRequest, Txn};
use records::audience::Audience;
use records::frozen::reject_if_frozen;
use records::keys::FrozenKey;
use records::nodes::{is_draining, live_nodes};
use records::record::Node;
use records::{Committed, Failure, Plan, Rejection, Scope, View, commit, commit_from_guess};
use server_runtime::Rounds;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::config::DispatcherOptions;
use crate::error::{self, ApiError};
use crate::limits::{SESSION_WAIT, STORE_DEADLINE, WRITE_DEADLINE};
use crate::oidc::Issuers;
use crate::state::applications::ApplicationClients;
use crate::state::capacity::Capacity;
use crate::state::job_cache::JobCache;
use crate::state::metrics::DispatcherMetrics;
use crate::state::named::NamedSeries;
use crate::state::promises::PromiseLog;
use crate::state::retention::Retentions;
use crate::state::run_queue::RunQueue;
use crate::state::teams::TeamCache;

/// The state that handlers and reconcilers work with. Every middleware clones it for each request, so a clone is cheap.
#[derive(Clone)]
pub(crate) struct AppState {
    shared: Arc<Shared>,
    /// What [`Self::view`] returns. Only a clone for one request has less than everything.
    pub(crate) audience: Audience,
}

impl From<Shared> for AppState {
    fn from(shared: Shared) -> Self {
        Self { shared: Arc::new(shared), audience: Audience::Everything }
    }
}

impl Deref for AppState {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.shared
    }
}

/// The part of [`AppState`] that is the same for all requests.
#[derive(Clone)]
pub(crate) struct Shared {
    /// The client of the store.
    pub kv: Arc<dyn Kv>,
    /// The client for the steps that every run takes, which share requests during a burst.
    pub(crate) batched: Arc<dyn Kv>,
    /// The same for queries of status. No submission waits behind their responses, which can be large.
    pub(crate) polled: Arc<dyn Kv>,
    /// The time for planners.
    pub(crate) clock: MemberClock,
    /// The dispatcher's configuration.
    pub options: Arc<DispatcherOptions>,
    /// The advertised address of the REST server, `HOST:PORT[/PREFIX]`, after `https://` if it uses TLS.
    pub address: Arc<str>,
    /// The watch cache of live work, nodes and packages. It does not know finished jobs and runs.
    pub mirror: WatchCache,
    /// The parsed live jobs.
    pub last_jobs: JobCache,
    /// The current session, or `None` while this dispatcher is not registered.
    pub session: watch::Receiver<Option<Session>>,
    /// The client of the node API.
    pub nodes: NodeClient,
    /// The Flink cluster that this dispatcher proxies, if any.
    pub flink: Option<Arc<Cluster>>,
    /// The config keys of nodes, which have no effect in a run.
    pub node_keys: Arc<[&'static str]>,
    /// The clients of the Flink applications that were requested.
    pub(crate) applications: Arc<ApplicationClients>,
    /// The reconcilers of the cluster that keep failing.
    pub(crate) failing: Arc<failing::FailingCache>,
    /// The metrics and samples of each deployment and schedule.
    pub(crate) named: Arc<NamedSeries>,
    /// What this dispatcher has promised to nodes that cannot reach the store.
    pub(crate) promises: Arc<PromiseLog>,
    /// Whether this dispatcher reaches the store.
    pub(crate) contact: Arc<outage::StoreContact>,
    /// The state with the real client, if this is the clone whose `kv` serves the last known records.
    pub(crate) online: Option<Arc<AppState>>,
    /// The file lists of the latest downloads.
    pub(crate) file_lists: Arc<file_lists::FileLists>,
    /// The latest confirmations of the copies of JARs.
    pub(crate) confirmations: Arc<confirmations::Confirmations>,
    /// The parsed teams of the watch cache.
    pub(crate) teams: Arc<TeamCache>,
    /// The clients of the identity providers that logins have used.
    pub(crate) issuers: Arc<Issuers>,
    /// The latest responses about the status of runs.
    pub(crate) statuses: Arc<statuses::Statuses>,
    /// The directory that buffers uploads.
    pub spool: Spool,
    /// The values of the settings that decide what is deleted.
    pub(crate) settings: CautiousSettings,
    /// The leases that expire the records of ended runs and jobs.
    pub retentions: Arc<Retentions>,
    /// The dispatcher's counters.
    pub metrics: DispatcherMetrics,
    /// The recent results of this process's reconcilers.
    pub rounds: Rounds,
    /// Enforces `run.queue.max`.
    pub queue: Arc<RunQueue>,
    /// Bounds the submissions, uploads and lists in flight.
    pub(crate) capacity: Arc<Capacity>,
    /// Cancelled at shutdown, which makes long polls return the current state.
    pub ending: CancellationToken,
}

/// Whether a read may be stale.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Freshness {
    /// The read reflects every write that completed before the request arrived.
    Linearizable,
    /// Any replica may serve the read from its local state.
    Stale,
}

impl Freshness {
    /// Returns the freshness that the query parameter `stale` selects.
    pub(crate) fn of(query: &flink_api::query::Query) -> Self {
        if query.flag("stale") { Self::Stale } else { Self::Linearizable }
    }
}

impl AppState {
    /// Returns the age of the records that this state reads, if they are stale.
    pub(crate) fn stale_ms(&self) -> Option<u64> {
        self.online.as_ref().map(|_| self.contact.outage_ms().unwrap_or(0))
    }

    /// Reads a scope as of one revision.
    pub(crate) async fn view(&self, scope: Scope, freshness: Freshness) -> Result<View, KvError> {
        Ok(self.read(&*self.kv, scope, freshness, None).await?.0)
    }

    /// Like [`Self::view`], for a few single keys. Concurrent requests share a call to the store.
    pub(crate) async fn view_of_keys(&self, scope: Scope, freshness: Freshness) -> Result<View, KvError> {
        Ok(self.read(&*self.polled, scope, freshness, None).await?.0)
    }

    /// Reads a scope and counts the keys of a range, linearizably and at one revision.
    pub(crate) async fn view_and_count(
        &self,
        scope: Scope,
        counted: KeyRange,
    ) -> Result<(View, i64), KvError> {
        self.read(&*self.batched, scope, Freshness::Linearizable, Some(counted)).await
    }

    /// Reads one batch of a long range.
    pub(crate) async fn piece(&self, request: RangeRequest) -> Result<Revisioned<RangeReply>, KvError> {
        with_deadline(self.kv.range(request)).await
    }

    async fn read(
        &self,
        kv: &dyn Kv,
        scope: Scope,
        freshness: Freshness,
        counted: Option<KeyRange>,
    ) -> Result<(View, i64), KvError> {
        let serializable = freshness == Freshness::Stale;
        let read = |range: &KeyRange| {
            Op::Range(RangeRequest { range: range.clone(), serializable, ..RangeRequest::default() })
        };
        let count = |range| Op::Range(RangeRequest { range, count_only: true, ..RangeRequest::default() });
        let counts = counted.is_some();
        let success = scope.ranges().iter().map(read).chain(counted.map(count)).collect();
        let reply = with_deadline(kv.txn(Txn { success, ..Txn::default() })).await?;
        let count = match reply.value.replies.last() {
            Some(OpReply::Range(range)) if counts => range.count,
            _ => 0,
        };
        let kvs = reply.value.replies.into_iter().flat_map(|reply| match reply {
            OpReply::Range(range) => range.kvs,
            OpReply::Put(_) | OpReply::DeleteRange(_) | OpReply::Txn(_) => Vec::new(),
        });
        Ok((self.restrict(Snapshot::new(reply.revision, scope.into_ranges(), kvs).into()), count))
    }

    /// Reads a scope, linearizably.
    pub(crate) async fn fresh(&self, scope: Scope) -> Result<View, KvError> {
        self.view(scope, Freshness::Linearizable).await
    }

    /// Plans and commits a transaction. After [`WRITE_DEADLINE`] it fails with an unknown outcome.
    pub(crate) async fn commit_plan<T: Send>(
        &self,
        scope: &Scope,
        planner: impl Fn(&View) -> Result<Plan<T>, Rejection> + Send + Sync,
    ) -> Result<Committed<T>, Failure> {
        with_write_deadline(commit(&*self.kv, scope, planner)).await
    }

    /// Commits a plan for a request. If the outcome is unknown, the error tells the client to check `status_route`.
    pub(crate) async fn commit<T: Send>(
        &self,
        scope: &Scope,
        status_route: &str,
        planner: impl Fn(&View) -> Result<Plan<T>, Rejection> + Send + Sync,
    ) -> Result<T, ApiError> {
        let done = self.commit_plan(scope, planner).await;
        Ok(done.map_err(|failure| error::of_failure(failure, status_route))?.result)
    }

    /// Like [`Self::commit`], for the only effect of a request: see [`error::of_failed_sole_write`].
    pub(crate) async fn commit_only_write<T: Send>(
        &self,
        scope: &Scope,
        status_route: &str,
        planner: impl Fn(&View) -> Result<Plan<T>, Rejection> + Send + Sync,
    ) -> Result<T, ApiError> {
        let done = self.commit_plan(scope, planner).await;
        Ok(done.map_err(|failure| error::of_failed_sole_write(failure, status_route))?.result)
    }

    /// Like [`Self::commit_plan`], but plans on the watch cache first, and guesses that the keys it lacks are absent.
    pub(crate) async fn commit_from_cache<T: Send>(
        &self,
        scope: &Scope,
        planner: impl Fn(&View) -> Result<Plan<T>, Rejection> + Send + Sync,
    ) -> Result<Committed<T>, Failure> {
        let guess = View::guess(scope, &[&self.mirror.views().borrow()]);
        let (done, _) =
            with_write_deadline(commit_from_guess(&*self.batched, Some(&guess), scope, planner)).await?;
        if done.wrote {
            self.mirror.note_write(done.revision);
        }
        Ok(done)
    }

    /// Returns the live nodes in random order. Drained nodes come later, and those with a full disk last.
    /// A dispatcher that is cut off from them fails at once, instead of timing out on each.
    pub(crate) async fn live_nodes(&self) -> Result<Vec<(String, Stored<Node>)>, ApiError> {
        let view = self.fresh(Scope::registration()).await?;
        // No node can register then, and the advice to start one would be wrong.
        reject_if_frozen(&view)?;
        if let Some(reason) = reach::cut_off(&view, &self.options.node_name) {
            return Err(error::unavailable(reason).into());
        }
        let mut nodes: Vec<_> = live_nodes(&view)?.into_iter().map(|(of, node)| (of.node, node)).collect();
        for i in (1..nodes.len()).rev() {
            nodes.swap(i, rand::random_range(0..=i));
        }
        nodes.sort_by_cached_key(|(name, node)| {
            (node.disk_problem.is_some(), is_draining(&view, name).unwrap_or(false))
        });
        Ok(nodes)
    }

    /// Returns the current session. Fails with 503 while this dispatcher is not registered.
    pub(crate) fn session(&self) -> Result<Session, RestError> {
        self.session.borrow().clone().ok_or_else(|| {
            error::of_store(&KvError::NotSent("this dispatcher is not registered yet".to_owned()))
        })
    }

    /// Like [`Self::session`], but waits up to [`SESSION_WAIT`] for a registration in progress.
    pub(crate) async fn wait_for_session(&self) -> Result<Session, RestError> {
        let mut session = self.session.clone();
        let registered =
            async { drop(tokio::time::timeout(SESSION_WAIT, session.wait_for(Option::is_some)).await) };
        // Only an operator can end a freeze, and the client would time out before it learns of it.
        let freeze = async {
            reject_if_frozen(&View::load(&*self.kv, Scope::default().and_all::<FrozenKey>()).await.ok()?)
                .err()
        };
        tokio::select! {
            biased;
            () = registered => self.session(),
            Some(rejection) = freeze => Err(error::of_rejection(&rejection)),
        }
    }

    /// Waits up to [`SESSION_WAIT`] for a session other than `lost`.
    pub(crate) async fn session_changed(&self, lost: &Session) {
        let mut session = self.session.clone();
        let is_other = |now: &Option<Session>| now.as_ref().is_some_and(|now| now != lost);
        let _ = tokio::time::timeout(SESSION_WAIT, session.wait_for(is_other)).await;
    }

    /// Fails with 429 if the number of runs in progress has reached `run.queue.max`.
    pub(crate) fn check_queue(&self, in_progress: u64) -> Result<(), RestError> {
        if !self.queue.is_full(in_progress) {
            return Ok(());
        }
        Err(self.queue_is_full(&format!("{in_progress} runs are in progress")))
    }

    /// Returns the 429 for a submission that `run.queue.max` rejects.
    pub(crate) fn queue_is_full(&self, reason: &str) -> RestError {
        let text =
            format!("{reason}, and the limit run.queue.max is reached; try again when some have completed");
        error::retry_later(RestError::new(http::StatusCode::TOO_MANY_REQUESTS, text))
    }

    /// Fails with 403 if `web.submit.enable` is false.
    pub(crate) fn check_submit_enabled(&self) -> Result<(), RestError> {
        if self.options.web_submit {
            return Ok(());
        }
        Err(RestError::new(
            http::StatusCode::FORBIDDEN,
            "uploads and runs are disabled on this dispatcher; set web.submit.enable = true to enable them",
        ))
    }
}

/// Limits a transaction, with all its retries, to [`WRITE_DEADLINE`].
async fn with_write_deadline<T>(write: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    match tokio::time::timeout(WRITE_DEADLINE, write).await {
        Ok(done) => done,
        Err(_) => Err(KvError::Unknown(format!("no response within {WRITE_DEADLINE:?}")).into()),
    }
}

/// Limits a read to [`STORE_DEADLINE`].
pub(crate) async fn with_deadline<T>(read: impl Future<Output = Result<T, KvError>>) -> Result<T, KvError> {
    match tokio::time::timeout(STORE_DEADLINE, read).await {
        Ok(reply) => reply,
        Err(_) => Err(KvError::NotSent(format!("no response within {STORE_DEADLINE:?}"))),
    }
}
