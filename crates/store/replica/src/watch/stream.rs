//! Runs a watch stream's control task, which creates and cancels watches and replays history to those that lag.

use std::borrow::Cow;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::watch_create_request::FilterType;
use etcd_api::pb::etcdserverpb::watch_request::RequestUnion;
use etcd_api::status::{NO_LEADER, SERVER_STOPPED};
use futures_util::future::{BoxFuture, OptionFuture};
use futures_util::{FutureExt as _, Stream, StreamExt};
use kv_types::{KeyRange, Rejection, Revision, RevisionEvents};
use state_machine::{HistoryPage, Unloaded};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::budget::{FREE_BYTES, Share};
use super::dispatch::HISTORY_STEP;
use super::hub::{Cancellation, History, Hub, Lagging, StreamKey, WatchKey};
use super::outbox::{Delivery, KeyFilter, Matched, Out, Outbox, Slot, WatchSpec};
use super::parts::split;
use super::responses::{Responses, StreamHandle};
use super::rights::WatchRights;
use super::step::Step;
use crate::rpc::leader_loss::leader_lost;

/// Keeps the time of the first notification from overflowing.
const MAX_PROGRESS_INTERVAL: Duration = Duration::from_secs(365 * 24 * 3600);
/// Size limit of one step of history, unless it has only one revision.
const STEP_BYTES: usize = 3 << 20;
/// Its code is `UNAVAILABLE`, after which etcd's clients resume their watches.
pub(super) const EVICTED: &str = "metastore: the client stopped reading this watch stream, and other watches need its \
                                  memory (limits.answer-bytes); resume after the last revision received";
const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";
const EMPTY_RANGE: &str = "mvcc: watcher range is empty";
const NEGATIVE_START: &str = "etcdserver: mvcc: required revision has been compacted";

/// The fields of a response header other than the revision.
#[derive(Debug, Clone)]
pub struct Headers {
    /// The cluster's id.
    pub cluster_id: u64,
    /// This replica's id.
    pub member_id: u64,
    /// The Raft term, kept up to date by the replica.
    pub term: Arc<AtomicU64>,
}

impl Headers {
    /// Builds the header of a response at `revision`.
    pub fn header(&self, revision: Revision) -> pb::ResponseHeader {
        pb::ResponseHeader {
            cluster_id: self.cluster_id,
            member_id: self.member_id,
            revision,
            raft_term: self.term.load(Ordering::Relaxed),
        }
    }
}

/// A request extension: the consumer converts each response as a whole, so no other stream's share covers its copy.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Converted;

/// The parts of a replica that a watch stream uses.
#[derive(Clone)]
pub(crate) struct StreamEnv {
    /// The hub with which the stream registers its watches.
    pub hub: Arc<Hub>,
    /// The source of the events that a lagging watch missed.
    pub history: Arc<dyn History>,
    /// Authorizes the stream's watches.
    pub rights: Arc<dyn WatchRights>,
    /// Builds the response headers.
    pub headers: Headers,
    /// Set for a stream of the JSON gateway.
    pub converted: Option<Converted>,
    /// True while a leader with a quorum responds.
    pub has_leader: watch::Receiver<bool>,
    /// Time without a leader after which a stream that requires one is ended.
    pub leader_patience: Duration,
    /// Interval between progress notifications to idle watches.
    pub progress_interval: Duration,
    /// Cancelled when the replica shuts down, which ends the stream.
    pub shutdown: CancellationToken,
}

/// Spawns the control task of one stream and returns the stream's responses. The task runs until the client
/// disconnects or the stream ends with an error.
///
/// The events of keys that `filter` hides are dropped.
pub(crate) fn serve_filtered(
    env: StreamEnv,
    filter: Option<KeyFilter>,
    requests: impl Stream<Item = Result<pb::WatchRequest, Status>> + Send + Unpin + 'static,
    require_leader: bool,
) -> Responses {
    let (outbox, responses) = Outbox::new(env.headers.clone());
    if env.converted.is_some() {
        outbox.mark_converted();
    }
    let wake = Arc::new(Notify::new());
    let stream = env.hub.open(outbox.clone(), wake.clone(), env.rights.clone());
    let control = Control {
        env,
        filter,
        outbox,
        wake,
        stream,
        ids: HashMap::new(),
        last_id: -1,
        behind: VecDeque::new(),
        waiting: None,
        require_leader,
    };
    tokio::spawn(control.run(requests, responses.handle().clone()));
    responses
}

struct Control {
    env: StreamEnv,
    filter: Option<KeyFilter>,
    outbox: Outbox,
    wake: Arc<Notify>,
    stream: StreamKey,
    /// Maps the client's watch ids to the hub's keys.
    ids: HashMap<i64, WatchKey>,
    /// The last watch id that the server assigned.
    last_id: i64,
    behind: VecDeque<Lagging>,
    /// The wait for the share that the first of `behind` needs. It delays other streams unless it is polled or dropped.
    waiting: Option<BoxFuture<'static, Arc<Share>>>,
    require_leader: bool,
}

impl Drop for Control {
    fn drop(&mut self) {
        self.env.hub.close(self.stream);
    }
}

/// The client has disconnected, or its request stream has failed.
struct Disconnected;

impl Control {
    async fn run(
        mut self,
        mut requests: impl Stream<Item = Result<pb::WatchRequest, Status>> + Unpin,
        handle: StreamHandle,
    ) {
        let shutdown = self.env.shutdown.clone();
        let (budget, account) = (self.env.hub.budget.clone(), self.outbox.account().clone());
        let lost = leader_lost(self.env.has_leader.clone(), self.env.leader_patience);
        let mut blocks_others = std::pin::pin!(budget.blocked_by(&account));
        let mut is_evicted = false;
        tokio::select! {
            () = shutdown.cancelled() => self.outbox.end_with(Status::unavailable(SERVER_STOPPED)),
            () = lost, if self.require_leader => self.outbox.end_with(Status::unavailable(NO_LEADER)),
            () = &mut blocks_others => is_evicted = true,
            _ = self.serve(&mut requests) => {}
        }
        if !is_evicted {
            // An ended stream keeps its shares until the client has read its queue.
            drop(self);
            tokio::select! {
                () = account.released() => return,
                () = blocks_others => {}
            }
        }
        handle.evict(Status::unavailable(EVICTED));
    }

    async fn serve(
        &mut self,
        requests: &mut (impl Stream<Item = Result<pb::WatchRequest, Status>> + Unpin),
    ) -> Result<(), Disconnected> {
        let outbox = self.outbox.clone();
        let wake = self.wake.clone();
        // Awaiting an immediate first tick would delay the first request by the timer's resolution.
        let period = self.env.progress_interval.min(MAX_PROGRESS_INTERVAL);
        let mut progress = tokio::time::interval_at(tokio::time::Instant::now() + period, period);
        // A client that has closed its request stream still receives events.
        let mut has_requests = true;
        loop {
            let can_catch_up = !self.behind.is_empty() && self.waiting.is_none();
            tokio::select! {
                biased;
                () = outbox.closed() => return Err(Disconnected),
                request = requests.next(), if has_requests => match request {
                    Some(Ok(request)) => self.handle(request).await?,
                    Some(Err(status)) => {
                        outbox.end_with(status);
                        return Err(Disconnected);
                    }
                    None => has_requests = false,
                },
                () = wake.notified() => {
                    let lagging = self.env.hub.take_lagging(self.stream);
                    self.behind.extend(lagging);
                }
                _ = progress.tick() => self.env.hub.notify_progress(self.stream),
                Some(share) = OptionFuture::from(self.waiting.as_mut()) => {
                    self.waiting = None;
                    // Live events may have filled the queue meanwhile.
                    if let Some(slot) = outbox.reserve().now_or_never() {
                        self.step(slot, Some(share)).await?;
                    }
                }
                slot = outbox.reserve_for_history(), if can_catch_up => self.step(slot, None).await?,
            }
        }
    }

    /// Runs [`Self::catch_up`], and ends the stream if that fails.
    async fn step(
        &mut self,
        slot: Option<Slot<'_>>,
        granted: Option<Arc<Share>>,
    ) -> Result<(), Disconnected> {
        self.catch_up(slot.ok_or(Disconnected)?, granted).await.map_err(|status| {
            self.outbox.end_with(status);
            Disconnected
        })
    }

    /// Reserves an entry for the response to a request.
    async fn reserve<'a>(&mut self, outbox: &'a Outbox) -> Result<Slot<'a>, Disconnected> {
        let slot = match outbox.reserve().now_or_never() {
            Some(slot) => slot,
            None => {
                self.waiting = None;
                outbox.reserve().await
            }
        };
        slot.ok_or(Disconnected)
    }

    async fn handle(&mut self, request: pb::WatchRequest) -> Result<(), Disconnected> {
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => self.create(create).await,
            Some(RequestUnion::CancelRequest(cancel)) => {
                if let Some(key) = self.ids.remove(&cancel.watch_id) {
                    self.behind.retain(|lagging| lagging.key != key);
                    let outbox = self.outbox.clone();
                    let slot = self.reserve(&outbox).await?;
                    self.env.hub.cancel(key, Cancellation::Requested, slot);
                }
                Ok(())
            }
            Some(RequestUnion::ProgressRequest(_)) => {
                // The progress must cover every write that this replica acknowledged before the request.
                self.env.hub.reached(self.env.history.revision()).await;
                let lagging = self.env.hub.take_lagging(self.stream);
                self.behind.extend(lagging);
                let outbox = self.outbox.clone();
                let slot = self.reserve(&outbox).await?;
                self.env.hub.progress(self.stream, slot);
                Ok(())
            }
            None => Ok(()),
        }
    }

    async fn create(&mut self, request: pb::WatchCreateRequest) -> Result<(), Disconnected> {
        // A watch without a start revision must not deliver writes that were acknowledged before its request.
        self.env.hub.reached(self.env.history.revision()).await;
        let outbox = self.outbox.clone();
        let slot = self.reserve(&outbox).await?;
        let start = request.start_revision;
        let chosen = request.watch_id;
        let spec = spec(request, self.filter.clone());
        let reversed =
            !spec.range.is_single() && !spec.range.is_from_key() && spec.range.key >= spec.range.end;
        let checked = self.env.hub.rechecks();
        if start < 0 {
            self.reject(slot, NEGATIVE_START.into());
        } else if let Err(status) = self.env.rights.admit(&spec.range) {
            self.reject(slot, reason_of(&status).into());
        } else if reversed {
            self.reject(slot, EMPTY_RANGE.into());
        } else if chosen != 0 && self.ids.contains_key(&chosen) {
            self.reject(slot, DUPLICATE_ID.into());
        } else {
            let id = if chosen == 0 { self.free_id() } else { chosen };
            let key = self.env.hub.create(self.stream, WatchSpec { id, ..spec }, start, checked, slot);
            self.ids.insert(id, key);
        }
        Ok(())
    }

    fn reject(&self, slot: Slot<'_>, reason: Cow<'static, str>) {
        slot.put(Out::Rejected { revision: self.env.hub.head(), reason });
    }

    fn free_id(&mut self) -> i64 {
        loop {
            self.last_id += 1;
            if !self.ids.contains_key(&self.last_id) {
                return self.last_id;
            }
        }
    }

    /// Delivers one step of history to the lagging watch that has waited longest, or starts to wait for its share.
    async fn catch_up(&mut self, slot: Slot<'_>, granted: Option<Arc<Share>>) -> Result<(), Status> {
        let Some(Lagging { key, next, spec, incomplete }) = self.behind.pop_front() else { return Ok(()) };
        let mut unloaded = Unloaded::default();
        let incomplete = incomplete.filter(|delivery| next <= delivery.revision);
        let page = match &incomplete {
            Some(delivery) => Ok(page_of(delivery, next)),
            None => self.env.history.history_in_memory(&spec.range, next, HISTORY_STEP, &mut unloaded),
        };
        let unloaded = incomplete.as_ref().map_or(unloaded, |delivery| delivery.events.unloaded.clone());
        // This follows the read, so that it sees every change of permissions that precedes one of the events.
        let checked = self.env.hub.rechecks();
        if let Err(status) = self.env.rights.confirm(&spec.range) {
            self.ids.remove(&spec.id);
            self.env.hub.cancel(key, Cancellation::Denied(reason_of(&status)), slot);
            return Ok(());
        }
        let page = match page {
            Ok(page) => page,
            Err(rejection) => {
                let compact_revision = match rejection {
                    Rejection::Compacted { compact_revision } => compact_revision,
                    // The history returns no other error. If it did, the watch would still be canceled rather than skip
                    // events.
                    _ => 0,
                };
                self.ids.remove(&spec.id);
                self.env.hub.cancel(key, Cancellation::Compacted(compact_revision), slot);
                return Ok(());
            }
        };
        let groups = || page.revisions.iter().map(|revision| &revision.events[..]);
        let (step, cover) = self.affordable(|limit| Step::select(groups(), &spec, &unloaded, limit), granted);
        let end = page.revisions.get(step.groups).map_or(next.max(page.last + 1), |later| later.revision);
        drop(page);
        // The gateway must hold a whole response, so it can use parts only as fragments.
        let can_split = step.events.len() > 1 && (spec.fragment || !self.outbox.is_converted());
        let count = step.events.len();
        match cover {
            Cover::Lacking if !can_split => {
                self.behind.push_front(Lagging { key, next, spec, incomplete });
                self.wait_for_share(step.bytes);
                return Ok(());
            }
            // Parts are read from the history, so it has to decide whether the revision still exists.
            Cover::Lacking if incomplete.is_some() => {
                self.behind.push_front(Lagging { key, next, spec, incomplete: None });
                return Ok(());
            }
            Cover::Lacking => {
                let account = self.outbox.account().clone();
                slot.put(Out::Parts(split(&self.env, account, spec.clone(), &step, &unloaded)));
                self.release_shares();
            }
            Cover::Sufficient(_) if count == 0 => {}
            Cover::Sufficient(share) => {
                let mut wanted = step.events;
                if step.stored_bytes > 0 {
                    let history = self.env.history.clone();
                    wanted = match history.load(wanted, unloaded).await {
                        // The values may have been compacted while the client did not read. The history tells.
                        Err(_) if incomplete.is_some() => {
                            self.behind.push_front(Lagging { key, next, spec, incomplete: None });
                            return Ok(());
                        }
                        loaded => loaded?,
                    };
                }
                let mut events = Matched::default();
                wanted.iter().for_each(|event| events.push(event));
                let (events, hold) = (Arc::new(events), share.map(|share| self.outbox.account().hold(share)));
                slot.put(Out::Events(Delivery {
                    spec: spec.clone(),
                    from: next,
                    revision: end - 1,
                    events,
                    hold,
                }));
            }
        }
        self.env.hub.count_delivered(count);
        if !self.env.hub.rejoin(key, end, checked) {
            self.behind.push_back(Lagging { key, next: end, spec, incomplete });
        }
        Ok(())
    }

    /// Returns a full step if the budget covers it, and otherwise a minimal one. `select` builds a step within a size limit.
    fn affordable(&self, select: impl Fn(usize) -> Step, granted: Option<Arc<Share>>) -> (Step, Cover) {
        let (budget, account) = (&self.env.hub.budget, self.outbox.account());
        let cover = |step: &Step| {
            if step.bytes <= FREE_BYTES {
                return Cover::Sufficient(None);
            }
            let share = match &granted {
                Some(share) => (share.bytes >= step.bytes).then(|| share.clone()),
                None => budget.try_take(step.bytes, account),
            };
            share.map_or(Cover::Lacking, |share| Cover::Sufficient(Some(share)))
        };
        let full = select(STEP_BYTES.min(budget.common_bytes()));
        if let cover @ Cover::Sufficient(_) = cover(&full) {
            return (full, cover);
        }
        let minimal = select(FREE_BYTES);
        let cover = cover(&minimal);
        (minimal, cover)
    }

    fn wait_for_share(&mut self, bytes: usize) {
        self.release_shares();
        let (budget, account) = (self.env.hub.budget.clone(), self.outbox.account().clone());
        self.waiting = Some(Box::pin(async move { budget.take(bytes, &account).await }));
    }

    /// Drops the events that hold shares outside the queue, because streams that hold shares while they wait could block each
    /// other. The history has these events too.
    fn release_shares(&mut self) {
        self.behind.extend(self.env.hub.take_lagging(self.stream));
        for lagging in &mut self.behind {
            lagging.incomplete.take_if(|delivery| delivery.hold.is_some());
        }
    }
}

/// Whether the budget covers a step.
enum Cover {
    /// With the step's share, if it needs one.
    Sufficient(Option<Arc<Share>>),
    Lacking,
}

/// A watch response has no field for a status code, so its reason includes the code in Go's format.
fn reason_of(status: &Status) -> String {
    format!("rpc error: code = {:?} desc = {}", status.code(), status.message())
}

/// Groups a delivery's events from revision `from` on.
fn page_of(delivery: &Delivery, from: Revision) -> HistoryPage {
    let groups = delivery.events.events.chunk_by(|a, b| a.kv.mod_revision == b.kv.mod_revision);
    let revisions = groups
        .map(|events| RevisionEvents { revision: events[0].kv.mod_revision, events: events.to_vec().into() });
    HistoryPage {
        revisions: revisions.filter(|revision| revision.revision >= from).collect(),
        last: delivery.revision,
    }
}

fn spec(request: pb::WatchCreateRequest, filter: Option<KeyFilter>) -> WatchSpec {
    let key = if request.key.is_empty() { "\0".into() } else { request.key };
    let filters = |filter: FilterType| request.filters.contains(&filter.into());
    WatchSpec {
        id: 0,
        filter,
        no_put: filters(FilterType::Noput),
        no_delete: filters(FilterType::Nodelete),
        range: KeyRange { key, end: request.range_end },
        prev_kv: request.prev_kv,
        fragment: request.fragment,
        progress_notify: request.progress_notify,
    }
}
