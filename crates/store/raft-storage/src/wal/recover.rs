//! Opens a log: lists the segments, verifies every record, discards a torn tail, and fails on corruption.

use std::path::Path;
use std::sync::Arc;

use super::format::{LogState, Record, SegmentHeader};
use super::index::{Index, RecordLocation};
use super::scan::{Damage, Scanned, Tail, is_garbled, scan};
use super::segment::{Segment, is_leftover, remove, sequence_of};
use super::stale_sectors::StaleSectors;
use super::watermark::End;
use super::write::{LiveSegment, Writer};
use super::{Position, Recovered, Wal, WalError, WalOptions};
use crate::disk::{Disk, DiskFile, OpenMode};

/// Bounds the memory that opening a log uses. This code never writes a longer segment.
pub(super) const MAX_SEGMENT_BYTES: u64 = 1 << 30;
const ZERO_CHUNK_BYTES: usize = 64 << 10;

/// Returns the sequence numbers of the log's segments, oldest first. Deletes unfinished and spare files.
pub(super) fn list_segments(disk: &dyn Disk, dir: &Path) -> Result<Vec<u64>, WalError> {
    disk.create_dir_all(dir).map_err(|e| WalError::io("create directory", dir, e))?;
    let names = disk.list(dir).map_err(|e| WalError::io("list", dir, e))?;
    let mut removed = false;
    for name in names.iter().filter(|name| is_leftover(name)) {
        remove(disk, &dir.join(name))?;
        removed = true;
    }
    // If the process was killed right after a rename, the new name may not be durable yet.
    if removed || !names.is_empty() {
        disk.sync_dir(dir).map_err(|e| WalError::io("sync directory", dir, e))?;
    }
    let mut sequences: Vec<u64> = names.iter().filter_map(|name| sequence_of(name)).collect();
    sequences.sort_unstable();
    Ok(sequences)
}

fn create(disk: Arc<dyn Disk>, dir: &Path, options: WalOptions) -> Result<(Wal, Recovered), WalError> {
    let (before, stale) = (LogState::default(), StaleSectors::default());
    let header = SegmentHeader { sequence: 1, salt: options.salt, previous_end: 0, before, stale };
    let segment = Segment::create(&*disk, dir, header, options.segment_bytes, options.prewrite_bytes)?;
    let segment = Arc::new(segment);
    let mut index = Index::new(LogState::default(), options.cache_bytes);
    index.add_segment(Arc::clone(&segment));
    let writer = Writer::new(disk, dir, options, segment, LogState::default());
    Ok((Wal::new(index, writer), Recovered { created: true, ..Recovered::default() }))
}

/// A verified log. Nothing is written until [`Replay::finish`].
#[derive(Default)]
pub(super) struct Replay {
    index: Option<Index>,
    /// The last index that was stored in segments before the first one. Everything up to it must have been purged.
    missing_through: Option<u64>,
    segments: Vec<LiveSegment>,
    end: usize,
    /// The offset and length of the torn tail.
    torn: Option<(u64, u64)>,
    is_garbled: bool,
    /// The read buffer, reused between segments because allocating it costs as much as reading the file.
    bytes: Vec<u8>,
}

impl Replay {
    pub(crate) fn read(
        disk: &dyn Disk,
        dir: &Path,
        sequences: &[u64],
        options: &WalOptions,
    ) -> Result<Self, WalError> {
        let mut replay = Self::default();
        for (number, &sequence) in sequences.iter().enumerate() {
            replay.add_segment(disk, dir, sequence, number + 1 == sequences.len(), options.cache_bytes)?;
        }
        let purged = replay.index.as_ref().and_then(|index| index.state.purged);
        if replay.missing_through > purged.map(|purged| purged.index) {
            let what = "entries of earlier segments are missing";
            return Err(damaged(&replay.segments[0].segment, Damage { offset: 0, what }));
        }
        Ok(replay)
    }

    /// Returns where the valid records end; in segment 0 if there is none.
    pub(crate) fn end(&self) -> End {
        let end = |last: &Segment| End { segment: last.sequence(), offset: self.end as u64, len: last.len };
        self.segments.last().map(|last| end(&last.segment)).unwrap_or_default()
    }

    /// Returns the last entry, or the purged position when there is none.
    pub(crate) fn last(&self) -> Option<Position> {
        self.index.as_ref()?.last()
    }

    /// True if invalid bytes follow the last record.
    pub(crate) fn is_torn(&self) -> bool {
        self.torn.is_some()
    }

    /// True if those bytes may be a corrupt record.
    pub(crate) fn is_garbled(&self) -> bool {
        self.is_garbled
    }

    fn add_segment(
        &mut self,
        disk: &dyn Disk,
        dir: &Path,
        sequence: u64,
        is_last: bool,
        cache_bytes: usize,
    ) -> Result<(), WalError> {
        let mut bytes = std::mem::take(&mut self.bytes);
        let segment = read_segment(disk, dir, sequence, &mut bytes)?;
        self.check_follows(&segment)?;
        let index = self.index.get_or_insert_with(|| {
            self.missing_through = segment.header.before.last_index;
            Index::new(segment.header.before, cache_bytes)
        });
        let mut last_entry = None;
        let missing = &mut self.missing_through;
        let tail = scan(&mut bytes, segment.header.stale, segment.salt_crc, |scanned| {
            if let Record::TruncateAfter(after) = &scanned.record {
                *missing = (*missing).min(*after);
            }
            last_entry = last_entry.max(entry_index(&scanned.record));
            replay_record(index, sequence, scanned)
        })
        .map_err(|damage| damaged(&segment, damage))?;
        let end = match tail {
            Tail::Clean { end } => end,
            Tail::Torn { end, dirty_end } if is_last => {
                self.torn = Some((end as u64, (dirty_end - end) as u64));
                self.is_garbled = is_garbled(&bytes, segment.salt_crc, end);
                end
            }
            Tail::Torn { end, .. } => {
                return Err(damaged(
                    &segment,
                    Damage { offset: end, what: "invalid record in a segment that is not the last" },
                ));
            }
        };
        let segment = Arc::new(segment);
        index.add_segment(Arc::clone(&segment));
        self.segments.push(LiveSegment { segment, last: last_entry, sums: None });
        self.end = end;
        self.bytes = bytes;
        Ok(())
    }

    /// Checks that a segment continues the previous one: its sequence number, the end offset and the log state.
    fn check_follows(&self, segment: &Segment) -> Result<(), WalError> {
        let (Some(LiveSegment { segment: previous, .. }), Some(index)) = (self.segments.last(), &self.index)
        else {
            return Ok(());
        };
        let header = &segment.header;
        if header.sequence != previous.header.sequence + 1 {
            let what = "the previous segment is missing";
            return Err(damaged(segment, Damage { offset: 0, what }));
        }
        if header.previous_end != self.end as u64 {
            let what = "records are missing: the next segment's header expects more";
            return Err(damaged(previous, Damage { offset: self.end, what }));
        }
        if header.before != index.state {
            let what = "the segment's header does not match the previous segments";
            return Err(damaged(segment, Damage { offset: 0, what }));
        }
        Ok(())
    }

    /// Discards a torn tail and opens the log, or creates one if there is no segment.
    pub(crate) fn finish(
        self,
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: WalOptions,
    ) -> Result<(Wal, Recovered), WalError> {
        let (Some(index), Some(last)) = (self.index, self.segments.last()) else {
            return create(disk, dir, options);
        };
        let current = Arc::clone(&last.segment);
        repair_and_sync_last(&current, &self.bytes[..self.end], self.torn)?;
        let recovered = Recovered {
            created: false,
            vote: index.state.vote,
            committed: index.state.committed,
            purged: index.state.purged,
            first_index: index.first_index(),
            last: index.last(),
            torn_tail: self.torn.map(|(offset, bytes)| (current.path.clone(), offset, bytes)),
        };
        let mut writer = Writer::new(disk, dir, options, current, index.state);
        writer.resume(self.segments, self.end as u64);
        Ok((Wal::new(index, writer), recovered))
    }
}

fn entry_index(record: &Record) -> Option<u64> {
    match record {
        Record::Entry { position, .. } => Some(position.index),
        _ => None,
    }
}

fn replay_record(index: &mut Index, segment: u64, scanned: Scanned) -> Result<(), &'static str> {
    if let Record::Entry { position, .. } = &scanned.record
        && let Some(last) = index.last_index()
        && last.checked_add(1) != Some(position.index)
    {
        return Err("the entry's index does not follow the previous entry");
    }
    let location = RecordLocation { segment, offset: scanned.offset as u64 };
    index.apply(&scanned.record, scanned.len, Some(location));
    Ok(())
}

fn read_segment(
    disk: &dyn Disk,
    dir: &Path,
    sequence: u64,
    bytes: &mut Vec<u8>,
) -> Result<Segment, WalError> {
    let path = dir.join(super::segment::file_name(sequence));
    let failed = |e| WalError::io("read", &path, e);
    let damaged = |what| WalError::Damaged { file: path.clone(), offset: 0, what };
    let file = disk.open(&path, OpenMode::ReadWrite).map_err(failed)?;
    let len = file.len().map_err(failed)?;
    if len > MAX_SEGMENT_BYTES {
        return Err(damaged(format!("the file has {len} bytes, more than the limit of {MAX_SEGMENT_BYTES}")));
    }
    bytes.resize(len as usize, 0);
    file.read_exact_at(bytes, 0).map_err(failed)?;
    let header = SegmentHeader::decode(bytes).map_err(damaged)?;
    if header.sequence != sequence {
        return Err(damaged(format!("the file was renamed from segment {}", header.sequence)));
    }
    if !header.stale.is_intact(bytes) {
        return Err(damaged("the sector checksum table of the reused file is corrupt".to_owned()));
    }
    let salt_crc = super::format::SaltCrc::new(header.salt);
    Ok(Segment { path, header, salt_crc, file, len })
}

/// Discards a torn tail and makes the last segment's records durable. After a process kill, they may exist only in the
/// page cache. After a failed sync, they are in clean pages that no sync would write. So they are rewritten.
fn repair_and_sync_last(segment: &Segment, records: &[u8], torn: Option<(u64, u64)>) -> Result<(), WalError> {
    let written = segment.file.write_all_at(records, 0);
    written.map_err(|e| WalError::io("rewrite", &segment.path, e))?;
    if let Some((offset, bytes)) = torn {
        zero(&*segment.file, offset, bytes)
            .map_err(|e| WalError::io("discard the torn tail of", &segment.path, e))?;
    }
    segment.file.sync_data().map_err(|e| WalError::io("sync", &segment.path, e))
}

fn zero(file: &dyn DiskFile, mut offset: u64, bytes: u64) -> std::io::Result<()> {
    let end = offset + bytes;
    let zeros = vec![0; ZERO_CHUNK_BYTES.min(bytes as usize)];
    while offset < end {
        let len = zeros.len().min((end - offset) as usize);
        file.write_all_at(&zeros[..len], offset)?;
        offset += len as u64;
    }
    Ok(())
}

fn damaged(segment: &Segment, damage: Damage) -> WalError {
    WalError::Damaged {
        file: segment.path.clone(),
        offset: damage.offset as u64,
        what: damage.what.to_owned(),
    }
}
