//! Reads the intact records of a damaged log, and writes them as a new segment.
//!
//! Unreadable bytes may hide any record, also a truncation. The entries on both sides of them are therefore joined only
//! where they have the same term, which means that one leader wrote both. The result is a list of runs of consecutive
//! entries. The log keeps the newest run that follows its purge point or contains a checkpoint's position.

use std::ops::RangeInclusive;
use std::path::Path;

use bytes::Bytes;

use super::format::{
    ALIGN, ENTRY_PREFIX_BYTES, LogState, Record, SEGMENT_HEADER_BYTES, SaltCrc, SegmentHeader, encode_record,
};
use super::recover::MAX_SEGMENT_BYTES;
use super::scan::{UNKNOWN_RECORD, record_at};
use super::segment::{Reserve, Segment, file_name, set_aside};
use super::stale_sectors::StaleSectors;
use super::watermark::is_bad_sector;
use super::{LogEntry, Position, Vote, WalError, WalOptions};
use crate::disk::{Disk, OpenMode};

/// The unit in which a file with a bad sector is read.
const BLOCK_BYTES: usize = 4096;

/// Consecutive entries from one history. Never empty.
type Run = Vec<LogEntry>;

/// The readable records of a log.
#[derive(Default)]
pub(super) struct Remains {
    sequences: Vec<u64>,
    /// The salt of the newest segment with an intact header.
    salt: Option<u64>,
    vote: Option<Vote>,
    committed: Option<Position>,
    purged: Option<Position>,
    /// The entries of the new log. They follow `purged`.
    pub kept: Vec<LogEntry>,
    /// After [`Self::select`], the runs that are cut off from `kept`.
    runs: Vec<Run>,
    /// True if records may be missing since the last entry.
    after_gap: bool,
}

impl Remains {
    /// Reads the segments `sequences`. `checkpoints` are the positions of the replica's checkpoints.
    pub(crate) fn read(
        disk: &dyn Disk,
        dir: &Path,
        sequences: &[u64],
        checkpoints: &[Position],
    ) -> Result<Self, WalError> {
        let mut remains = Self { sequences: sequences.to_vec(), ..Self::default() };
        let mut expected = None;
        for &sequence in sequences {
            let path = dir.join(file_name(sequence));
            let bytes = read_readable(disk, &path).map_err(|e| WalError::io("read", &path, e))?;
            let end = remains
                .add_segment(&bytes, sequence, expected)
                .map_err(|(offset, what)| WalError::Damaged { file: path, offset: offset as u64, what })?;
            expected = Some((sequence + 1, end as u64));
        }
        remains.select(checkpoints);
        Ok(remains)
    }

    /// Adds a segment's records, and returns where they end. `expected` is the sequence number and `previous_end` that
    /// its header has if nothing is missing before it. Fails only on the format of a newer binary.
    fn add_segment(
        &mut self,
        bytes: &[u8],
        sequence: u64,
        expected: Option<(u64, u64)>,
    ) -> Result<usize, (usize, String)> {
        let (mut end, salt) = match SegmentHeader::decode(bytes) {
            Ok(header) if header.sequence == sequence => {
                self.after_gap |= expected != Some((sequence, header.previous_end));
                self.apply_header(&header);
                (header.stale.end(), header.salt)
            }
            Err(what) if SegmentHeader::is_intact(bytes) => return Err((0, what)),
            damaged => {
                self.after_gap = true;
                // Each record's checksum confirms the salt.
                let salt = SegmentHeader::unverified_salt(bytes).filter(|_| damaged.is_err());
                let Some(salt) = salt else { return Ok(0) };
                (SEGMENT_HEADER_BYTES, salt)
            }
        };
        let (salt_crc, mut offset) = (SaltCrc::new(salt), end);
        while offset < bytes.len() {
            let Some((header, body)) = record_at(bytes, salt_crc, offset) else {
                offset += ALIGN;
                continue;
            };
            self.after_gap |= offset != end;
            match Record::decode_body(body).ok_or_else(|| (offset, UNKNOWN_RECORD.to_owned()))? {
                Record::Entry { position, .. } => {
                    self.add_entry(LogEntry {
                        position,
                        payload: Bytes::copy_from_slice(&body[ENTRY_PREFIX_BYTES..]),
                    });
                }
                Record::Vote(vote) => self.vote = Some(vote),
                Record::Committed(position) => self.committed = position,
                Record::TruncateAfter(after) => self.retain(|entry| Some(entry.index) <= after),
                Record::Purge(position) => self.purge(position),
            }
            offset += header.record_len();
            end = offset;
        }
        Ok(end)
    }

    fn apply_header(&mut self, header: &SegmentHeader) {
        let LogState { vote, committed, purged, last_index } = header.before;
        (self.salt, self.vote, self.committed) = (Some(header.salt), vote, committed);
        self.retain(|entry| Some(entry.index) <= last_index);
        purged.into_iter().for_each(|purged| self.purge(purged));
    }

    fn add_entry(&mut self, entry: LogEntry) {
        let Position { term, index } = entry.position;
        let predecessor = index.checked_sub(1).map(|index| Position { term, index });
        let after_gap = std::mem::take(&mut self.after_gap);
        if self.runs.last().and_then(|run| run.last()).is_some_and(|last| last.position.index >= index) {
            self.retain(|entry| entry.index < index);
        }
        let follows = |run: &&mut Run| match run.last().map(|last| last.position) {
            last if after_gap => last == predecessor,
            last => last.is_some_and(|last| last.index + 1 == index),
        };
        match self.runs.last_mut().filter(follows) {
            Some(run) => run.push(entry),
            None => self.runs.push(vec![entry]),
        }
    }

    fn purge(&mut self, position: Position) {
        if self.purged.is_some_and(|purged| purged.index >= position.index) {
            return;
        }
        self.purged = Some(position);
        self.runs.retain(|run| entry_at(run, position.index).is_none_or(|found| found == position));
        self.retain(|entry| entry.index > position.index);
    }

    fn retain(&mut self, keep: impl Fn(Position) -> bool) {
        self.runs.iter_mut().for_each(|run| run.retain(|entry| keep(entry.position)));
        self.runs.retain(|run| !run.is_empty());
    }

    /// Chooses the entries to keep, and moves the purge point to the checkpoint that they need.
    fn select(&mut self, checkpoints: &[Position]) {
        let after_purged =
            |checkpoint: &Position| Some(checkpoint.index) > self.purged.map(|purged| purged.index);
        let mut bases: Vec<_> = checkpoints.iter().copied().filter(after_purged).map(Some).collect();
        bases.push(self.purged);
        bases.sort_unstable();
        let newest = bases[bases.len() - 1];
        let anchored = self.runs.iter().enumerate().rev().find_map(|(number, run)| {
            let base = bases.iter().find(|base| continues(run, **base))?;
            let has_newest = *base == newest || continues(run, newest);
            has_newest.then_some((number, *base))
        });
        if let Some((number, _)) = anchored {
            self.runs.drain(..number);
            self.kept = self.runs.remove(0);
        }
        if let Some(base) = anchored.map_or(newest, |(_, base)| base) {
            self.purge(base);
            self.kept.retain(|entry| entry.position.index > base.index);
        }
    }

    /// Returns the last entry that is kept, or the purge point.
    pub(crate) fn last(&self) -> Option<Position> {
        self.kept.last().map(|entry| entry.position).or(self.purged)
    }

    /// Returns the last entry that is readable, but cut off from those that are kept.
    pub(crate) fn last_cut_off(&self) -> Option<Position> {
        Some(self.runs.last()?.last()?.position)
    }

    /// Keeps all runs, and puts entries with `payload` between them. Returns the indexes of those.
    pub(crate) fn bridge(&mut self, payload: &Bytes) -> Vec<RangeInclusive<u64>> {
        let mut gaps = Vec::new();
        for run in std::mem::take(&mut self.runs) {
            let Position { term, index: first } = run[0].position;
            self.kept.retain(|entry| entry.position.index < first);
            let next = self.last().map_or(0, |last| last.index + 1);
            gaps.extend((next < first).then(|| next..=first - 1));
            let filler = |index| LogEntry { position: Position { term, index }, payload: payload.clone() };
            self.kept.extend((next..first).map(filler).chain(run));
        }
        gaps
    }

    /// Writes the kept entries to a segment after `sequence` and all others, and then sets those aside. If that is
    /// interrupted, the new segment's header discards their entries when the log is read again.
    pub(crate) fn write(
        self,
        disk: &dyn Disk,
        dir: &Path,
        options: &WalOptions,
        sequence: u64,
    ) -> Result<(), WalError> {
        let sequence = self.sequences.iter().copied().fold(sequence, u64::max) + 1;
        let committed =
            self.committed.filter(|position| entry_at(&self.kept, position.index) == Some(*position));
        let last_index = self.purged.map(|purged| purged.index);
        let before = LogState { vote: self.vote, committed: None, purged: self.purged, last_index };
        // The upper half of a salt identifies the replica that owns the log.
        let salt = self.salt.unwrap_or(options.salt) ^ sequence;
        let header =
            SegmentHeader { sequence, salt, previous_end: 0, before, stale: StaleSectors::default() };
        let entries =
            self.kept.into_iter().map(|LogEntry { position, payload }| Record::Entry { position, payload });
        let mut records = Vec::new();
        for record in entries.chain([Record::Committed(committed)]) {
            encode_record(&record, SaltCrc::new(salt), SEGMENT_HEADER_BYTES, &mut records);
        }
        let len = options.segment_bytes.max((SEGMENT_HEADER_BYTES + records.len()) as u64);
        if len > MAX_SEGMENT_BYTES {
            let what =
                format!("its intact entries exceed the {MAX_SEGMENT_BYTES} bytes that can be rewritten");
            return Err(WalError::Damaged { file: dir.to_owned(), offset: 0, what });
        }
        Reserve::new(dir, options.segment_bytes).release(disk);
        Segment::create_with(disk, dir, header, len, &records)?;
        self.sequences.iter().try_for_each(|sequence| set_aside(disk, dir, *sequence))?;
        disk.sync_dir(dir).map_err(|e| WalError::io("sync directory", dir, e))
    }
}

fn entry_at(run: &[LogEntry], index: u64) -> Option<Position> {
    let offset = index.checked_sub(run.first()?.position.index)?;
    Some(run.get(usize::try_from(offset).ok()?)?.position)
}

/// True if `run` can follow the state at `base`, or the empty state.
fn continues(run: &Run, base: Option<Position>) -> bool {
    let first = run[0].position;
    base.map_or(first.index == 0, |base| {
        entry_at(run, base.index) == Some(base) || (first.index == base.index + 1 && first.term >= base.term)
    })
}

/// Reads a file, with zeros in place of bad sectors.
fn read_readable(disk: &dyn Disk, path: &Path) -> std::io::Result<Vec<u8>> {
    let file = disk.open(path, OpenMode::Read)?;
    let mut bytes = vec![0; file.len()?.min(MAX_SEGMENT_BYTES) as usize];
    if file.read_exact_at(&mut bytes, 0).is_ok() {
        return Ok(bytes);
    }
    for (number, block) in bytes.chunks_mut(BLOCK_BYTES).enumerate() {
        match file.read_exact_at(block, (number * BLOCK_BYTES) as u64) {
            Err(error) if is_bad_sector(&error) => block.fill(0),
            read => read?,
        }
    }
    Ok(bytes)
}
