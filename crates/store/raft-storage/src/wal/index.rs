//! Keeps the log's in-memory state: the location of each entry, recent payloads, and the records queued for a sync.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::format::{LogState, Record};
use super::read::{Found, OnDisk};
use super::segment::Segment;
use super::write::Written;
use super::{LogEntry, Position, WalError};

/// The index's data for one log entry.
struct Slot {
    term: u64,
    /// The record's location; `None` until it is synced.
    location: Option<RecordLocation>,
    /// Bytes of the record.
    len: u32,
    /// The cumulative size of all entries ever queued, up to and including this one.
    end_bytes: u64,
    payload: Option<Bytes>,
}

/// A record's segment and file offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RecordLocation {
    pub segment: u64,
    pub offset: u64,
}

pub(crate) struct Index {
    /// The log's state, including the effects of queued records.
    pub state: LogState,
    /// Consecutive entries; `slots[0]` is entry `first_index`.
    slots: VecDeque<Slot>,
    first_index: u64,
    /// Entries from this one on have their payload in memory.
    cached_from: u64,
    cached_bytes: usize,
    cache_limit: usize,
    entry_bytes: u64,
    queued: Vec<Record>,
    queued_bytes: usize,
    segments: BTreeMap<u64, Arc<Segment>>,
    stopped: Option<Arc<str>>,
}

impl Index {
    pub(crate) fn new(state: LogState, cache_limit: usize) -> Self {
        let first_index = state.last_index.map_or(0, |last| last + 1);
        Self {
            state,
            slots: VecDeque::new(),
            first_index,
            cached_from: first_index,
            cached_bytes: 0,
            cache_limit,
            entry_bytes: 0,
            queued: Vec::new(),
            queued_bytes: 0,
            segments: BTreeMap::new(),
            stopped: None,
        }
    }

    pub(crate) fn add_segment(&mut self, segment: Arc<Segment>) {
        self.segments.insert(segment.sequence(), segment);
    }

    pub(crate) fn check_running(&self) -> Result<(), WalError> {
        self.stopped.as_ref().map_or(Ok(()), |cause| Err(WalError::Stopped(Arc::clone(cause))))
    }

    pub(crate) fn stop(&mut self, error: &WalError) {
        self.stopped = Some(error.to_string().into());
    }

    pub(crate) fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    pub(crate) fn queue(&mut self, record: Record) {
        let len = record.encoded_len();
        self.apply(&record, len, None);
        self.queued_bytes += len;
        self.queued.push(record);
    }

    pub(crate) fn take_queued(&mut self) -> Vec<Record> {
        self.queued_bytes = 0;
        std::mem::take(&mut self.queued)
    }

    /// Applies `record` to the index. A record that was read from disk has a location, and its payload is not cached.
    pub(crate) fn apply(&mut self, record: &Record, len: usize, location: Option<RecordLocation>) {
        match record {
            Record::Entry { position, payload } => {
                if self.slots.is_empty() {
                    self.first_index = position.index;
                    self.cached_from = position.index;
                }
                self.entry_bytes += len as u64;
                let payload = location.is_none().then(|| payload.clone());
                match &payload {
                    Some(payload) => self.cached_bytes += payload.len(),
                    None => self.cached_from = position.index + 1,
                }
                let (term, end_bytes) = (position.term, self.entry_bytes);
                self.slots.push_back(Slot { term, location, len: len as u32, end_bytes, payload });
            }
            Record::TruncateAfter(after) => self.drop_after(*after),
            Record::Purge(position) => self.drop_through(position.index),
            Record::Vote(_) | Record::Committed(_) => {}
        }
        self.state.apply(record);
        self.evict();
    }

    fn drop_after(&mut self, after: Option<u64>) {
        let end = after.map_or(0, |index| index.saturating_add(1));
        while !self.slots.is_empty() && self.first_index + self.slots.len() as u64 > end {
            if let Some(payload) = self.slots.pop_back().and_then(|slot| slot.payload) {
                self.cached_bytes -= payload.len();
            }
        }
        self.cached_from = self.cached_from.min(self.first_index + self.slots.len() as u64);
    }

    fn drop_through(&mut self, through: u64) {
        while !self.slots.is_empty() && self.first_index <= through {
            if let Some(payload) = self.slots.pop_front().and_then(|slot| slot.payload) {
                self.cached_bytes -= payload.len();
            }
            self.first_index += 1;
        }
        self.cached_from = self.cached_from.max(self.first_index);
    }

    /// Evicts the oldest payloads until the cache is within its limit. Unsynced payloads are never evicted.
    fn evict(&mut self) {
        while self.cached_bytes > self.cache_limit {
            let Some(oldest) = self.cached_from.checked_sub(self.first_index) else { return };
            let Some(slot) = self.slots.get_mut(oldest as usize).filter(|slot| slot.location.is_some())
            else {
                return;
            };
            if let Some(payload) = slot.payload.take() {
                self.cached_bytes -= payload.len();
            }
            self.cached_from += 1;
        }
    }

    /// Records the locations of a synced batch. An entry that was truncated or purged during the sync has no slot, or
    /// its slot belongs to a replacement that is queued or later in the batch.
    pub(crate) fn written(&mut self, batch: &[Record], written: Written) {
        if let Some(segment) = written.new_segment {
            self.add_segment(segment);
        }
        for sequence in written.unlinked {
            self.segments.remove(&sequence);
        }
        let mut offset = written.offset;
        for record in batch {
            if let Record::Entry { position, payload } = record {
                let slot_number = position.index.checked_sub(self.first_index);
                if let Some(slot) = slot_number.and_then(|number| self.slots.get_mut(number as usize)) {
                    // Compare pointers, not contents: an equal entry with the same index may still be unwritten.
                    let is_same_entry = slot.payload.as_ref().is_some_and(|cached| {
                        cached.as_ptr() == payload.as_ptr()
                            && cached.len() == payload.len()
                            && slot.term == position.term
                    });
                    if is_same_entry {
                        slot.location = Some(RecordLocation { segment: written.segment, offset });
                    }
                }
            }
            offset += record.encoded_len() as u64;
        }
        self.evict();
    }

    fn next_index(&self) -> u64 {
        self.first_index + self.slots.len() as u64
    }

    pub(crate) fn first_index(&self) -> Option<u64> {
        (!self.slots.is_empty()).then_some(self.first_index)
    }

    pub(crate) fn last_index(&self) -> Option<u64> {
        self.state.last_index
    }

    pub(crate) fn last(&self) -> Option<Position> {
        match self.slots.back() {
            Some(slot) => Some(Position { index: self.next_index() - 1, term: slot.term }),
            None => self.state.purged,
        }
    }

    /// Returns the last entry that is durable together with all earlier ones.
    pub(crate) fn durable(&self) -> Option<Position> {
        // Entries are written in order, so the unsynced ones are at the end.
        let unsynced = self.slots.iter().rev().take_while(|slot| slot.location.is_none()).count();
        match self.slots.len() - unsynced {
            0 => self.state.purged,
            synced => self.position(self.first_index + synced as u64 - 1),
        }
    }

    fn slot(&self, index: u64) -> Option<&Slot> {
        self.slots.get(usize::try_from(index.checked_sub(self.first_index)?).ok()?)
    }

    pub(crate) fn position(&self, index: u64) -> Option<Position> {
        match self.slot(index) {
            Some(slot) => Some(Position { index, term: slot.term }),
            None => self.state.purged.filter(|purged| purged.index == index),
        }
    }

    pub(crate) fn bytes_after(&self, index: u64) -> u64 {
        let before = match self.slot(index) {
            Some(slot) => slot.end_bytes,
            None if index >= self.next_index() => return 0,
            None => self.slots.front().map_or(self.entry_bytes, |slot| slot.end_bytes - u64::from(slot.len)),
        };
        let end = self.slots.back().map_or(before, |slot| slot.end_bytes);
        end - before
    }

    pub(crate) fn find(&self, range: Range<u64>, max_bytes: usize) -> Result<Vec<Found>, WalError> {
        let mut found = Vec::new();
        let mut bytes = 0usize;
        if range.is_empty() {
            return Ok(found);
        }
        if let Some(index) = [range.start, range.end - 1].into_iter().find(|i| self.slot(*i).is_none()) {
            return Err(WalError::NoSuchEntry { index });
        }
        for index in range {
            let slot = self.slot(index).ok_or(WalError::NoSuchEntry { index })?;
            bytes += slot.len as usize;
            if bytes > max_bytes && !found.is_empty() {
                break;
            }
            found.push(self.locate(index, slot)?);
        }
        Ok(found)
    }

    fn locate(&self, index: u64, slot: &Slot) -> Result<Found, WalError> {
        let position = Position { index, term: slot.term };
        if let Some(payload) = &slot.payload {
            return Ok(Found::Cached(LogEntry { position, payload: payload.clone() }));
        }
        let location = slot.location.ok_or(WalError::NoSuchEntry { index })?;
        let segment = self.segments.get(&location.segment).ok_or(WalError::NoSuchEntry { index })?;
        let (segment, offset, len) = (Arc::clone(segment), location.offset, slot.len as usize);
        Ok(Found::OnDisk(OnDisk { position, segment, offset, len }))
    }
}
