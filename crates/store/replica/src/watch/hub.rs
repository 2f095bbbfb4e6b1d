//! Tracks all watches and their positions, and routes events to their streams. One briefly held lock guards it all.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use kv_types::{Event, KeyRange, Rejection, Revision, RevisionEvents};
use parking_lot::Mutex;
use state_machine::{Auth, HistoryPage, Unloaded};
use tokio::sync::{Notify, watch};
use tonic::Status;

use super::budget::{Budget, FREE_BYTES, Hold, Share};
use super::index::{GroupId, Index};
use super::outbox::{Delivery, EncodingKey, Matched, Out, Outbox, Slot, WatchSpec};
use super::rights::WatchRights;

/// The budget of a hub that is created without one.
const DEFAULT_BUDGET_BYTES: u64 = 128 << 20;

/// Identifies a watch across all streams, unlike the id that its client sees.
pub(crate) type WatchKey = u64;
/// Identifies a stream within the hub.
pub(crate) type StreamKey = u64;

/// Differs after each change of users or roles, and after authentication is enabled or disabled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AuthVersion {
    revision: u64,
    /// As in etcd, enabling authentication leaves the revision as it is.
    is_enabled: bool,
}

impl From<&Auth> for AuthVersion {
    fn from(auth: &Auth) -> Self {
        Self { revision: auth.revision(), is_enabled: auth.is_enabled() }
    }
}

/// The number of times that the hub has rechecked its watches. A control task reads it before its own check, and the hub
/// takes the watch as synced only if it is still the same. Otherwise a recheck in between would miss the watch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Rechecks(u64);

/// Why a watch is canceled.
pub(crate) enum Cancellation {
    Requested,
    /// The revisions below this one are compacted.
    Compacted(Revision),
    /// The caller has lost the permission, with the reason for the client.
    Denied(String),
}

/// The store's history, from which watches read the events that they missed.
pub trait History: Send + Sync + 'static {
    /// Returns the latest applied revision.
    fn revision(&self) -> Revision;
    /// Returns the current version of the users and roles.
    fn auth_version(&self) -> AuthVersion;
    /// Returns about `max` events of `range` in complete revisions, starting at `from`. Fails if `from` is compacted. Leaves
    /// out the values that are on disk, and adds them to `unloaded`.
    fn history_in_memory(
        &self,
        range: &KeyRange,
        from: Revision,
        max: usize,
        unloaded: &mut Unloaded,
    ) -> Result<HistoryPage, Rejection>;

    /// Like [`History::history_in_memory`], for the events at `positions` among all events of one revision.
    fn events_in_memory(
        &self,
        revision: Revision,
        positions: Range<usize>,
        unloaded: &mut Unloaded,
    ) -> Result<Vec<Event>, Rejection>;

    /// Loads the values that were left out of `events`.
    fn load(&self, events: Vec<Event>, _unloaded: Unloaded) -> BoxFuture<'_, Result<Vec<Event>, Status>> {
        Box::pin(std::future::ready(Ok(events)))
    }
}

/// The current numbers of streams and watches.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// Open streams.
    pub streams: usize,
    /// Watches on all streams.
    pub watches: usize,
    /// Watches that are catching up from history.
    pub lagging: usize,
}

#[derive(Debug)]
struct Watch {
    stream: StreamKey,
    spec: Arc<WatchSpec>,
    /// The first revision that this watch may still need. Earlier ones were delivered or not requested.
    next: Revision,
    synced: bool,
    /// True if no event was delivered since the last progress interval.
    quiet: bool,
}

impl Watch {
    /// True if the watch may get a progress notification for `head`. A watch that starts at a future revision may not:
    /// after a reconnect, its client would resume from the notified revision, which is before the requested start.
    fn has_reached(&self, head: Revision) -> bool {
        self.synced && self.next <= head + 1
    }
}

#[derive(Debug)]
struct StreamEntry {
    outbox: Outbox,
    wake: Arc<Notify>,
    rights: Arc<dyn WatchRights>,
    watches: Vec<WatchKey>,
    /// Watches that fell behind and that the stream's control task has not picked up yet.
    lagging: Vec<(WatchKey, Option<Delivery>)>,
}

/// A watch that its stream's control task serves from history.
pub(crate) struct Lagging {
    pub(crate) key: WatchKey,
    /// The revision to resume from.
    pub(crate) next: Revision,
    pub(crate) spec: Arc<WatchSpec>,
    /// The events at which it fell behind because they lack values. Unlike the history, these outlast a compaction.
    pub(crate) incomplete: Option<Delivery>,
}

#[derive(Debug, Default)]
struct State {
    /// Every event up to this revision was offered to every synced watch.
    head: Revision,
    index: Index,
    watches: HashMap<WatchKey, Watch>,
    streams: HashMap<StreamKey, StreamEntry>,
    last_key: u64,
    rechecks: Rechecks,
    delivered: u64,
    ended_compacted: u64,
}

/// The registry of a replica's watches, shared by the watch dispatcher and every stream.
#[derive(Debug)]
pub struct Hub {
    state: Mutex<State>,
    head: watch::Sender<Revision>,
    pub(super) budget: Arc<Budget>,
}

impl Hub {
    /// Creates a hub without watches, for a store that is at revision `head`.
    pub fn new(head: Revision) -> Self {
        Self::with_budget(head, DEFAULT_BUDGET_BYTES)
    }

    /// Like [`Self::new`], with the bytes that all streams together may hold for their clients.
    pub(crate) fn with_budget(head: Revision, bytes: u64) -> Self {
        Self {
            state: Mutex::new(State { head, ..State::default() }),
            head: watch::Sender::new(head),
            budget: Arc::new(Budget::new(bytes)),
        }
    }

    /// Returns the revision up to which all events were offered to the watches.
    pub fn head(&self) -> Revision {
        self.state.lock().head
    }

    /// Counts the streams and watches for the metrics. Visits every watch.
    pub fn counts(&self) -> Counts {
        let state = self.state.lock();
        let lagging = state.watches.values().filter(|watch| !watch.synced).count();
        Counts { streams: state.streams.len(), watches: state.watches.len(), lagging }
    }

    /// Returns two totals since startup: events queued for streams, and watches canceled by a compaction.
    pub fn totals(&self) -> (u64, u64) {
        let state = self.state.lock();
        (state.delivered, state.ended_compacted)
    }

    /// Waits until everything up to `revision` was offered.
    pub(crate) async fn reached(&self, revision: Revision) {
        // The sender lives as long as `self`.
        let _ = self.head.subscribe().wait_for(|head| *head >= revision).await;
    }

    pub(crate) fn open(&self, outbox: Outbox, wake: Arc<Notify>, rights: Arc<dyn WatchRights>) -> StreamKey {
        let mut state = self.state.lock();
        let key = state.new_key();
        state
            .streams
            .insert(key, StreamEntry { outbox, wake, rights, watches: Vec::new(), lagging: Vec::new() });
        key
    }

    pub(crate) fn close(&self, stream: StreamKey) {
        let mut state = self.state.lock();
        let Some(entry) = state.streams.remove(&stream) else { return };
        for key in entry.watches {
            state.forget(key);
        }
    }

    /// Adds a watch and puts its `created` response into `slot`. A `start` of 0 means the revision after the head.
    pub(crate) fn create(
        &self,
        stream: StreamKey,
        spec: WatchSpec,
        start: Revision,
        checked: Rechecks,
        slot: Slot<'_>,
    ) -> WatchKey {
        let mut state = self.state.lock();
        slot.put(Out::Created { id: spec.id, revision: state.head });
        let key = state.new_key();
        let next = if start == 0 { state.head + 1 } else { start };
        let synced = next > state.head && checked == state.rechecks;
        let spec = Arc::new(spec);
        if synced {
            state.index.insert(&spec.range, key);
        }
        state.watches.insert(key, Watch { stream, spec, next, synced, quiet: true });
        if let Some(entry) = state.streams.get_mut(&stream) {
            entry.watches.push(key);
            if !synced {
                entry.lagging.push((key, None));
                entry.wake.notify_one();
            }
        }
        key
    }

    /// Removes a watch and puts its `canceled` response into `slot`. No event of the watch follows that response.
    pub(crate) fn cancel(&self, key: WatchKey, cause: Cancellation, slot: Slot<'_>) {
        let mut state = self.state.lock();
        let head = state.head;
        let Some(watch) = state.remove(key) else { return };
        state.ended_compacted += u64::from(matches!(cause, Cancellation::Compacted(_)));
        let (revision, compact_revision, reason) = match cause {
            Cancellation::Requested => (head, 0, String::new()),
            // As in etcd, the response to a compacted watch carries no revision.
            Cancellation::Compacted(compact_revision) => (0, compact_revision, String::new()),
            // A client that resumes after this revision must miss no event.
            Cancellation::Denied(reason) => (head.min(watch.next - 1), 0, reason),
        };
        slot.put(Out::Canceled { id: watch.spec.id, revision, compact_revision, reason });
    }

    pub(crate) fn has_watches(&self) -> bool {
        !self.state.lock().watches.is_empty()
    }

    pub(crate) fn rechecks(&self) -> Rechecks {
        self.state.lock().rechecks
    }

    /// Makes the synced watches lag whose callers have lost the permission. Only the dispatcher may call it, so that no
    /// event is offered meanwhile.
    pub(crate) fn recheck(&self) {
        let mut state = self.state.lock();
        state.rechecks.0 += 1;
        let with_rights = |(key, watch): (&WatchKey, &Watch)| {
            Some((*key, watch.spec.clone(), state.streams.get(&watch.stream)?.rights.clone()))
        };
        let synced = state.watches.iter().filter(|(_, watch)| watch.synced);
        let mut denied: Vec<_> = synced.filter_map(with_rights).collect();
        drop(state);
        denied.retain(|(_, spec, rights)| !rights.allows(&spec.range));
        let mut state = self.state.lock();
        let after_head = state.head + 1;
        for (key, ..) in denied {
            if let Some(watch) = state.watches.get_mut(&key) {
                watch.next = watch.next.max(after_head);
                state.fall_behind(key, None);
            }
        }
    }

    /// Responds to a progress request for the whole stream. As in etcd 3.7, there is no response if the stream has no
    /// watches, or if one of them lags or starts at a future revision.
    pub(crate) fn progress(&self, stream: StreamKey, slot: Slot<'_>) {
        let state = self.state.lock();
        let Some(entry) = state.streams.get(&stream) else { return };
        let has_reached =
            |key| state.watches.get(key).is_some_and(|watch: &Watch| watch.has_reached(state.head));
        if !entry.watches.is_empty() && entry.watches.iter().all(has_reached) {
            slot.put(Out::Progress { id: -1, revision: state.head });
        }
    }

    /// Sends a progress notification to each idle watch of the stream that set `progress_notify`.
    pub(crate) fn notify_progress(&self, stream: StreamKey) {
        let state = &mut *self.state.lock();
        let Some(entry) = state.streams.get(&stream) else { return };
        for key in &entry.watches {
            let Some(watch) = state.watches.get_mut(key) else { continue };
            if watch.quiet && watch.has_reached(state.head) && watch.spec.progress_notify {
                entry.outbox.try_put(Out::Progress { id: watch.spec.id, revision: state.head });
            }
            watch.quiet = true;
        }
    }

    /// Returns the stream's watches that fell behind since the last call.
    pub(crate) fn take_lagging(&self, stream: StreamKey) -> Vec<Lagging> {
        let state = &mut *self.state.lock();
        let Some(entry) = state.streams.get_mut(&stream) else { return Vec::new() };
        let lagging = std::mem::take(&mut entry.lagging);
        let found = |(key, incomplete)| {
            let watch = state.watches.get(&key)?;
            Some(Lagging { key, next: watch.next, spec: watch.spec.clone(), incomplete })
        };
        lagging.into_iter().filter_map(found).collect()
    }

    /// Records that a lagging watch has read the history before `next`. If it has caught up, returns it to the index.
    /// Returns true if it has caught up or no longer exists.
    pub(crate) fn rejoin(&self, key: WatchKey, next: Revision, checked: Rechecks) -> bool {
        let state = &mut *self.state.lock();
        let Some(watch) = state.watches.get_mut(&key) else { return true };
        watch.next = next;
        if next <= state.head || checked != state.rechecks {
            return false;
        }
        watch.synced = true;
        state.index.insert(&watch.spec.range, key);
        true
    }

    /// Counts events that a control task delivered from history.
    pub(crate) fn count_delivered(&self, events: usize) {
        self.state.lock().delivered += events as u64;
    }

    /// Offers revisions to the synced watches. The revisions must follow the head without a gap. A watch that needs
    /// one of the `unloaded` values falls behind, so that only its own stream waits for the disk.
    pub(crate) fn offer(&self, revisions: &[RevisionEvents], unloaded: &Unloaded) {
        let Some(last) = revisions.last().map(|r| r.revision) else { return };
        let mut state = self.state.lock();
        let matched = state.matches(revisions, unloaded);
        for (group, events) in matched {
            let events = Arc::new(events);
            let mut shares = Shares { budget: &self.budget, common: BTreeMap::new() };
            for key in state.index.group(group).to_vec() {
                state.offer_one(key, &events, last, &mut shares);
            }
        }
        state.head = last;
        drop(state);
        self.head.send_replace(last);
    }

    /// Advances the head to `revision` if there are no watches, which saves building events. Otherwise returns false.
    pub(crate) fn pass(&self, revision: Revision) -> bool {
        let mut state = self.state.lock();
        if !state.watches.is_empty() {
            return false;
        }
        state.head = state.head.max(revision);
        let head = state.head;
        drop(state);
        self.head.send_replace(head);
        true
    }

    /// Injected bug: advances the head to `revision` without offering the events in between.
    pub(crate) fn skip_to(&self, revision: Revision) {
        self.state.lock().head = revision;
        self.head.send_replace(revision);
    }

    /// Skips the revisions between the head and `compact_revision`, and has the watches that needed them canceled.
    pub(crate) fn lost(&self, compact_revision: Revision) {
        let mut state = self.state.lock();
        let after_head = state.head + 1;
        let wanted = |(key, watch): (&WatchKey, &mut Watch)| {
            if watch.synced {
                watch.next = watch.next.max(after_head);
            }
            (watch.synced && watch.next < compact_revision).then_some(*key)
        };
        let ending: Vec<_> = state.watches.iter_mut().filter_map(wanted).collect();
        for key in ending {
            // The stream's queue may be full now. Its control task cancels the watch when it fails to read the history.
            state.fall_behind(key, None);
        }
        state.head = state.head.max(compact_revision - 1);
        let head = state.head;
        drop(state);
        self.head.send_replace(head);
    }
}

/// The shares of the budget for the events of one range in one round.
struct Shares<'a> {
    budget: &'a Budget,
    common: BTreeMap<EncodingKey, Arc<Share>>,
}

impl Shares<'_> {
    /// Returns a hold for a delivery, or `None` if the budget is exhausted.
    fn hold(&mut self, delivery: &Delivery, outbox: &Outbox) -> Option<Hold> {
        let key = (delivery.is_whole() && !outbox.is_converted()).then(|| delivery.encoding_key());
        let share = match key.and_then(|key| self.common.get(&key)) {
            Some(share) => share.clone(),
            None => {
                let share = self.budget.try_take(delivery.events.bytes, outbox.account())?;
                self.common.extend(key.map(|key| (key, share.clone())));
                share
            }
        };
        Some(outbox.account().hold(share))
    }
}

impl State {
    fn new_key(&mut self) -> u64 {
        self.last_key += 1;
        self.last_key
    }

    /// Removes a watch from the map and the index, but not from its stream's list.
    fn forget(&mut self, key: WatchKey) -> Option<Watch> {
        let watch = self.watches.remove(&key)?;
        if watch.synced {
            self.index.remove(&watch.spec.range, key);
        }
        Some(watch)
    }

    fn remove(&mut self, key: WatchKey) -> Option<Watch> {
        let watch = self.forget(key)?;
        if let Some(entry) = self.streams.get_mut(&watch.stream) {
            entry.watches.retain(|other| *other != key);
        }
        Some(watch)
    }

    fn matches(&self, revisions: &[RevisionEvents], unloaded: &Unloaded) -> HashMap<GroupId, Matched> {
        let mut matched: HashMap<GroupId, Matched> = HashMap::new();
        for event in revisions.iter().flat_map(|r| r.events.iter()) {
            self.index.matching(&event.kv.key, |group| {
                let matched = matched.entry(group).or_default();
                matched.push(event);
                matched.lacks_value |= unloaded.share(&event.kv, &mut matched.unloaded);
                matched.lacks_prev |=
                    event.prev.as_ref().is_some_and(|prev| unloaded.share(prev, &mut matched.unloaded));
            });
        }
        matched
    }

    fn offer_one(
        &mut self,
        key: WatchKey,
        events: &Arc<Matched>,
        revision: Revision,
        shares: &mut Shares<'_>,
    ) {
        let Some(watch) = self.watches.get_mut(&key) else { return };
        let from = watch.next;
        let wanted = |event: &&Event| event.kv.mod_revision >= from && watch.spec.wants(event);
        let mut delivery =
            Delivery { spec: watch.spec.clone(), from, revision, events: events.clone(), hold: None };
        let all = delivery.is_whole();
        let count = if all { events.events.len() } else { events.events.iter().filter(wanted).count() };
        if count == 0 {
            return;
        }
        let Some(entry) = self.streams.get(&watch.stream) else { return };
        let needs_disk = events.lacks_value || (events.lacks_prev && watch.spec.prev_kv);
        let is_free =
            if needs_disk { events.bytes <= FREE_BYTES } else { entry.outbox.is_free(events.bytes) };
        if !is_free && !entry.outbox.is_full() {
            delivery.hold = shares.hold(&delivery, &entry.outbox);
        }
        let is_covered = is_free || delivery.hold.is_some();
        let mut incomplete = None;
        if is_covered && needs_disk {
            incomplete = Some(delivery);
        } else if is_covered && entry.outbox.try_put(Out::Events(delivery)) {
            watch.next = revision + 1;
            watch.quiet = false;
            self.delivered += count as u64;
            return;
        }
        // All earlier rounds were offered, so the watch resumes at the first event that it wants in this round.
        watch.next = events.events.iter().find(wanted).map_or(from, |event| event.kv.mod_revision);
        self.fall_behind(key, incomplete);
    }

    fn fall_behind(&mut self, key: WatchKey, incomplete: Option<Delivery>) {
        let Some(watch) = self.watches.get_mut(&key) else { return };
        watch.synced = false;
        self.index.remove(&watch.spec.range, key);
        if let Some(entry) = self.streams.get_mut(&watch.stream) {
            entry.lagging.push((key, incomplete));
            entry.wake.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU64;

    use futures_util::{FutureExt, StreamExt};

    use super::super::rights::Unrestricted;
    use super::super::stream::Headers;
    use super::*;

    #[tokio::test]
    async fn a_watch_whose_check_is_older_than_a_recheck_is_not_synced() {
        let (outbox, _responses) = Outbox::new(Headers { cluster_id: 1, member_id: 2, term: Arc::default() });
        let hub = Hub::new(5);
        let stream = hub.open(outbox.clone(), Arc::default(), Arc::new(Unrestricted));
        let outdated = hub.rechecks();
        hub.recheck();
        let key = hub.create(stream, WatchSpec::default(), 0, outdated, outbox.reserve().await.unwrap());
        assert_eq!(hub.counts().lagging, 1);
        assert!(!hub.rejoin(key, 6, outdated));
        assert!(hub.rejoin(key, 6, hub.rechecks()));
    }

    /// On a replica that is behind, a client may ask for a revision that is not there yet.
    #[tokio::test]
    async fn a_watch_hears_of_no_progress_before_it_begins() {
        let headers = Headers { cluster_id: 1, member_id: 2, term: Arc::new(AtomicU64::new(3)) };
        let (outbox, mut responses) = Outbox::new(headers);
        let hub = Hub::new(5);
        let stream = hub.open(outbox.clone(), Arc::default(), Arc::new(Unrestricted));
        let spec = WatchSpec { range: KeyRange::one("a"), progress_notify: true, ..WatchSpec::default() };
        hub.create(stream, spec, 9, hub.rechecks(), outbox.reserve().await.unwrap());
        assert!(responses.next().await.unwrap().unwrap().created);

        hub.notify_progress(stream);
        hub.progress(stream, outbox.reserve().await.unwrap());
        assert!(responses.next().now_or_never().is_none(), "progress at 5 to a watch from 9 on");

        hub.offer(
            &(6..=9)
                .map(|revision| RevisionEvents { revision, events: Vec::new().into() })
                .collect::<Vec<_>>(),
            &Unloaded::default(),
        );
        hub.notify_progress(stream);
        let progress = responses.next().now_or_never().unwrap().unwrap().unwrap();
        assert_eq!(progress.header.unwrap().revision, 9);
    }
}
