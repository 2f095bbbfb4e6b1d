//! Proposes the runs and jobs that may belong to a list, newest first: from the indexes, or else from a scan.
//!
//! Indexes of jobs and of runs order the entries of one millisecond differently. So candidates are handed out in whole
//! milliseconds, and the caller sorts their rows.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use bytes::Bytes;
use kv_client::{Stored, TypedKey as _};
use kv_types::{KeyRange, KeyValue, RangeRequest, Revision, SortOrder};

use super::live_index::{Group, IndexedWork, Selected};
use super::query::{Kind, Query};
use super::record_set::{JobHead, KEYS_PER_READ, RunHead, get, head, key_of};
use crate::index::{Facet, NewestFirst};
use crate::keys::{JobIndexKey, JobKey, JobLiveKey, RunIndexKey, RunKey, RunLiveKey};
use crate::names::TriggerId;
use crate::reader::{RECORDS_PER_READ, Reader, Scan, keys_of, read, scan};
use crate::record::{Job, JobState};

/// The most index entries in one read. It covers a page of 100 rows.
const ENTRIES_PER_READ: usize = 256;

/// The most unreadable records that a search remembers.
const MAX_UNREADABLE: usize = 100;

/// The create revisions of the runs in progress that are not offered yet.
type LiveRuns = BTreeMap<TriggerId, Revision>;

/// All candidates of some consecutive milliseconds.
pub(super) struct Batch {
    pub times: RangeInclusive<u64>,
    /// The keys of their run or job records.
    pub keys: Vec<Bytes>,
}

/// The candidates for one page that are not handed out yet.
pub(super) struct Candidates<'a> {
    query: &'a Query,
    /// The admission times that the filter and the cursor allow.
    window: Range<u64>,
    /// Record keys by admission time.
    by_time: BTreeMap<u64, BTreeSet<Bytes>>,
    /// The number of keys that were added to `by_time` and not dropped.
    count: usize,
    /// The indexed live work that is not in `by_time` yet.
    live: Selected,
    /// The index entries that are not read yet.
    index: Option<Scan>,
    /// No unread index entry has this time or a later one.
    known_from: u64,
    /// True if a scan has dropped older candidates.
    is_truncated: bool,
    /// Records whose admission time is unknown.
    pub unreadable: Vec<Arc<KeyValue>>,
}

impl<'a> Candidates<'a> {
    fn new(query: &'a Query) -> Self {
        let cursor = query.cursor.as_ref().and_then(|cursor| cursor.at_ms);
        let end = cursor.map_or(u64::MAX, |at_ms| at_ms.saturating_add(1));
        Self {
            query,
            window: query.filter.since_ms.unwrap_or(0)..end.min(query.filter.until_ms.unwrap_or(u64::MAX)),
            by_time: BTreeMap::new(),
            count: 0,
            live: Selected::default(),
            index: None,
            known_from: 0,
            is_truncated: false,
            unreadable: Vec::new(),
        }
    }

    /// Takes the candidates from the live work and one index. The live work is read first, so a run or job that ends
    /// meanwhile is found at least once.
    pub(crate) async fn from_indexes<R: Reader>(
        reader: &R,
        query: &'a Query,
        live: Option<&IndexedWork>,
    ) -> Result<Self, R::Error> {
        let mut found = Self::new(query);
        match live {
            Some(live) => found.select_live(live),
            None => found.offer_live(reader).await?,
        }
        // Jobs outlive their runs, so most job entries are older than every run.
        let floor = match query.kind {
            Kind::Jobs => 0,
            Kind::Runs => {
                let oldest =
                    RangeRequest { limit: 1, sort_order: SortOrder::Descend, ..keys_of(RunIndexKey::PREFIX) };
                let oldest = read(reader, vec![oldest]).await?.value.pop().unwrap_or_default().kvs;
                let Some(oldest) = oldest.first() else { return Ok(found) };
                entry(oldest).map_or(0, |(at_ms, _)| at_ms)
            }
        };
        let ranges = found.index_ranges(floor);
        found.index = smallest(reader, ranges).await?.map(Scan::keys);
        found.known_from = if found.index.is_some() { u64::MAX } else { 0 };
        Ok(found)
    }

    /// Takes the newest candidates from a scan of all records.
    pub(crate) async fn from_scan<R: Reader>(reader: &R, query: &'a Query) -> Result<Self, R::Error> {
        let mut found = Self::new(query);
        let by_jobs = found.is_found_by_jobs();
        if by_jobs && query.kind == Kind::Runs {
            found.window.start = found.window.start.max(oldest_run(reader).await?);
        }
        let mut scan = Scan::records(KeyRange::prefix(if by_jobs { JobKey::PREFIX } else { RunKey::PREFIX }));
        while !scan.is_done() && !found.window.is_empty() {
            for kv in scan.next(reader, RECORDS_PER_READ).await? {
                found.offer(&kv);
                found.drop_oldest();
            }
        }
        Ok(found)
    }

    /// True if the records of jobs select the rows better than those of runs.
    fn is_found_by_jobs(&self) -> bool {
        let Query { kind, filter, .. } = self.query;
        *kind == Kind::Jobs || (filter.concerns_job() && filter.is_completed != Some(false))
    }

    /// Offers the records of the entries of `/job-live/` and `/run-live/`.
    async fn offer_live<R: Reader>(&mut self, reader: &R) -> Result<(), R::Error> {
        let mut requests = vec![keys_of(JobLiveKey::PREFIX)];
        requests.extend(self.wants_live_runs().then(|| keys_of(RunLiveKey::PREFIX)));
        let mut replies = read(reader, requests).await?.value.into_iter();
        let [jobs, runs] = [(); 2].map(|()| replies.next().unwrap_or_default().kvs);
        let run = |kv: &Arc<KeyValue>| Some((key_of::<RunLiveKey>(kv)?.trigger, kv.create_revision));
        let mut runs: LiveRuns = runs.iter().filter_map(run).collect();
        let wants_ended = self.query.filter.state.is_some_and(JobState::is_terminal);
        if self.is_found_by_jobs() && !(wants_ended && runs.is_empty()) {
            let keys: Vec<Bytes> = jobs
                .iter()
                .filter_map(|kv| Some(JobKey::new(&key_of::<JobLiveKey>(kv)?.job).encode().into()))
                .collect();
            for keys in keys.chunks(KEYS_PER_READ) {
                for kv in get(reader, keys).await? {
                    self.offer_job(&kv, &mut runs);
                }
            }
        }
        let keys: Vec<Bytes> = runs.keys().map(|trigger| RunKey::new(trigger).encode().into()).collect();
        for keys in keys.chunks(KEYS_PER_READ) {
            for kv in get(reader, keys).await? {
                self.offer(&kv);
            }
        }
        Ok(())
    }

    /// Like [`Self::offer_live`], from indexed live work. That has the job of each run in progress, even if it has ended, so
    /// the jobs lead to every run that meets a condition on its job.
    fn select_live(&mut self, live: &IndexedWork) {
        let mut groups: Vec<Group> = self.query.filter.facets().into_iter().map(Group::Jobs).collect();
        if groups.is_empty() && self.query.kind == Kind::Jobs {
            groups.push(Group::Jobs(Facet::All));
        }
        if !groups.is_empty() {
            self.unreadable.extend(live.unreadable(JobKey::PREFIX).take(MAX_UNREADABLE).cloned());
        }
        if self.wants_live_runs() {
            self.unreadable.extend(live.unreadable(RunKey::PREFIX).take(MAX_UNREADABLE).cloned());
            if groups.is_empty() {
                groups.push(Group::Runs);
            }
        }
        self.live = live.select(&groups, self.window.clone());
    }

    fn wants_live_runs(&self) -> bool {
        self.query.kind == Kind::Runs && self.query.filter.is_completed != Some(true)
    }

    /// Offers a job, which stands in for the run that was created with it.
    fn offer_job(&mut self, kv: &Arc<KeyValue>, runs: &mut LiveRuns) {
        let job = head::<JobHead>(kv);
        if let Some(job) = &job
            && runs.get(&job.trigger) == Some(&kv.create_revision)
        {
            runs.remove(&job.trigger);
        }
        self.note(kv, job.and_then(|job| self.assess_job(kv, &job)));
    }

    /// Adds the record of a run or a job, unless the record alone rules it out.
    fn offer(&mut self, kv: &Arc<KeyValue>) {
        let assessed = if kv.key.starts_with(RunKey::PREFIX.as_bytes()) {
            head::<RunHead>(kv).map(|run| (run.accepted_at_ms, self.query.filter.allows_phase(run.phase)))
        } else {
            head::<JobHead>(kv).and_then(|job| self.assess_job(kv, &job))
        };
        self.note(kv, assessed);
    }

    /// `assessed` has the record's admission time and whether it may meet the filter. It is `None` if that is unreadable.
    fn note(&mut self, kv: &Arc<KeyValue>, assessed: Option<(u64, bool)>) {
        match assessed {
            // The key is copied, because it shares its buffer with the whole response.
            Some((at_ms, true)) => self.add(at_ms, Bytes::copy_from_slice(&kv.key)),
            None if self.unreadable.len() < MAX_UNREADABLE => self.unreadable.push(kv.clone()),
            Some((_, false)) | None => {}
        }
    }

    /// Parses the whole record only if its head does not rule it out.
    fn assess_job(&self, kv: &KeyValue, job: &JobHead) -> Option<(u64, bool)> {
        let filter = &self.query.filter;
        let may_meet = self.window.contains(&job.admitted_at_ms)
            && filter.labels.iter().all(|(name, value)| job.labels.get(name) == Some(value))
            && (!filter.concerns_job() || filter.may_allow(&Stored::<Job>::read(kv).ok()?.value));
        Some((job.admitted_at_ms, may_meet))
    }

    fn add(&mut self, at_ms: u64, key: Bytes) {
        if self.window.contains(&at_ms) && self.by_time.entry(at_ms).or_default().insert(key) {
            self.count += 1;
        }
    }

    /// Drops the candidates that this page will not get to.
    fn drop_oldest(&mut self) {
        while let Some(oldest) = self.by_time.first_entry()
            && self.count - oldest.get().len() >= self.query.max_examined
        {
            let (at_ms, keys) = oldest.remove_entry();
            self.count -= keys.len();
            self.window.start = at_ms + 1;
            self.is_truncated = true;
        }
    }

    /// Returns the ranges of entries, each of which leads to all rows that are not live.
    fn index_ranges(&self, floor: u64) -> Vec<KeyRange> {
        let Query { kind, filter, .. } = self.query;
        let times = self.window.start.max(floor)..self.window.end;
        let wants_live = filter.state.is_some_and(|state| !state.is_terminal())
            || (*kind == Kind::Runs && filter.is_completed == Some(false));
        if wants_live || times.is_empty() {
            return Vec::new();
        }
        let mut prefixes: Vec<String> = filter.facets().iter().map(Facet::prefix).collect();
        match kind {
            Kind::Runs => prefixes.push(RunIndexKey::PREFIX.to_owned()),
            Kind::Jobs if prefixes.is_empty() => prefixes.push(Facet::All.prefix()),
            Kind::Jobs => {}
        }
        let [first, last] = [times.end - 1, times.start].map(|at_ms| NewestFirst::of(at_ms).segment());
        // `0` is the byte after `/`.
        let range =
            |prefix: &String| KeyRange::between(format!("{prefix}{first}/"), format!("{prefix}{last}0"));
        prefixes.iter().map(range).collect()
    }

    /// True if the list may continue after the batches that were taken.
    pub(crate) fn has_more(&self) -> bool {
        self.is_truncated || self.index.is_some() || !self.live.is_done() || !self.by_time.is_empty()
    }

    /// Removes about `wanted` of the newest candidates. Returns `None` if none are left.
    pub(crate) async fn take<R: Reader>(
        &mut self,
        reader: &R,
        wanted: usize,
    ) -> Result<Option<Batch>, R::Error> {
        // These alone fill a batch, so the batch cannot pass the live work that remains.
        for (at_ms, key) in self.live.take(wanted) {
            self.add(at_ms, key);
        }
        loop {
            if let Some(batch) = self.take_known(wanted) {
                return Ok(Some(batch));
            }
            let Some(mut index) = self.index.take() else { return Ok(None) };
            for kv in index.next(reader, ENTRIES_PER_READ).await? {
                if let Some((at_ms, key)) = entry(&kv) {
                    self.add(at_ms, key.into());
                    self.known_from = at_ms + 1;
                }
            }
            if index.is_done() {
                self.known_from = 0;
            } else {
                self.index = Some(index);
            }
        }
    }

    /// Removes all candidates and returns their keys, or returns `None` if there are more than `most`.
    pub(crate) async fn take_all<R: Reader>(
        &mut self,
        reader: &R,
        most: usize,
    ) -> Result<Option<Vec<Bytes>>, R::Error> {
        let mut keys = Vec::new();
        while let Some(batch) = self.take(reader, most + 1).await? {
            keys.extend(batch.keys);
            if keys.len() > most {
                return Ok(None);
            }
        }
        Ok(Some(keys))
    }

    fn take_known(&mut self, wanted: usize) -> Option<Batch> {
        let newest = *self.by_time.last_key_value()?.0;
        let mut batch = Batch { times: newest..=newest, keys: Vec::new() };
        while batch.keys.len() < wanted
            && let Some(next) = self.by_time.last_entry()
            && *next.key() >= self.known_from
        {
            batch.times = *next.key()..=newest;
            batch.keys.extend(next.remove());
        }
        (!batch.keys.is_empty()).then_some(batch)
    }
}

/// Returns the admission time and the record key that an index entry refers to.
fn entry(kv: &KeyValue) -> Option<(u64, String)> {
    let job = key_of::<JobIndexKey>(kv).map(|key| (key.time.at_ms(), JobKey::new(&key.job).encode()));
    job.or_else(|| {
        key_of::<RunIndexKey>(kv).map(|key| (key.time.at_ms(), RunKey::new(&key.trigger).encode()))
    })
}

/// Returns the range with the fewest keys. The store counts a range without walking it.
async fn smallest<R: Reader>(reader: &R, mut ranges: Vec<KeyRange>) -> Result<Option<KeyRange>, R::Error> {
    if ranges.len() < 2 {
        return Ok(ranges.pop());
    }
    let count = |range| RangeRequest { range, count_only: true, ..RangeRequest::default() };
    let requests = ranges.iter().cloned().map(count).collect();
    let counts = read(reader, requests).await?.value;
    Ok(ranges.into_iter().zip(counts).min_by_key(|(_, reply)| reply.count).map(|(range, _)| range))
}

/// Scans the runs for the earliest admission time. Returns `u64::MAX` if there is no run.
async fn oldest_run<R: Reader>(reader: &R) -> Result<u64, R::Error> {
    let mut oldest = u64::MAX;
    let visit = |kv: &KeyValue| {
        if let Some(run) = head::<RunHead>(kv) {
            oldest = oldest.min(run.accepted_at_ms);
        }
    };
    scan(reader, RunKey::PREFIX, visit).await?;
    Ok(oldest)
}
