//! Reads every intact entry of a damaged log. Opening a log writes to it, so this opens a copy in memory.

use std::io::{self, ErrorKind};
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

use raft_storage::disk::OpenMode;
use raft_storage::wal::{Inspection, Watermark};
use raft_storage::{Disk, MemDisk, Position, RealDisk, Wal, WalOptions};
use state_machine::EntryPosition;

use crate::types::EntryPayload;
use crate::types::payload::encode_entry;

/// Bytes that are read at a time, and that are lost if the disk reports an error.
const BLOCK_BYTES: usize = 4096;

/// What is left of a log.
pub(super) struct Log {
    /// Has a blank entry in place of each lost one.
    pub(super) wal: Wal,
    /// The indexes of those.
    pub(super) gaps: Vec<RangeInclusive<u64>>,
    /// What is wrong with the log.
    pub(super) damage: Option<String>,
    /// The highest index that the log is known to have reached.
    pub(super) reached: Option<u64>,
    /// True if entries after `reached` may be lost too.
    pub(super) has_unknown_end: bool,
}

impl Log {
    /// Reads the log in `log_dir`, which may be missing, and the watermark in `data_dir`. Blocks.
    pub(super) fn read(data_dir: &Path, log_dir: &Path) -> Result<Self, String> {
        Self::open(data_dir, log_dir)
            .map_err(|error| format!("failed to read {}: {error}", log_dir.display()))
    }

    fn open(data_dir: &Path, log_dir: &Path) -> Result<Self, Box<dyn std::error::Error>> {
        let copy = Arc::new(MemDisk::new());
        copy.create_dir_all(data_dir)?;
        let names = if_found(RealDisk.list(log_dir))?.unwrap_or_default();
        let paths = names.iter().map(|name| log_dir.join(name)).chain([Watermark::path_in(data_dir)]);
        for path in paths.filter(|path| !path.is_dir()) {
            if let Some(bytes) = if_found(read_readable(&path))? {
                copy.put(&path, bytes);
            }
        }
        let mut watermark = Watermark::read(copy.clone(), data_dir, false)?;
        let has_watermark = watermark.is_intact();
        let options = WalOptions { segment_bytes: 64 << 10, prewrite_bytes: 0, ..WalOptions::default() };
        // No checkpoint replaces entries here, because any of them may prove unusable.
        let mut log = Inspection::of(copy, log_dir, options, &watermark, &[])?;
        let gaps = log.bridge(&encode_entry(&EntryPayload::Blank)?);
        let damage = log.damage().map(str::to_owned);
        let (wal, recovered) = log.open(&mut watermark)?;
        wal.keep_watermark(watermark)?;
        let torn = recovered.torn_tail.map(|(file, offset, _)| {
            format!("{} has a torn or damaged last record at offset {offset}", file.display())
        });
        let is_torn = torn.is_some();
        let missing = recovered.created.then(|| format!("there is no log in {}", log_dir.display()));
        let damage = damage.or(missing).or(torn);
        let reached = wal.refill().and_then(|refill| refill.reached).into_iter().chain(wal.last());
        Ok(Self {
            reached: reached.map(|at| at.index).max(),
            has_unknown_end: is_torn || (damage.is_some() && !has_watermark),
            wal,
            gaps,
            damage,
        })
    }

    /// True if the log has the place of the entry after `applied`, or ends there.
    pub(super) fn continues(&self, applied: Option<EntryPosition>) -> bool {
        match applied.map(|at| Position { term: at.term, index: at.index }) {
            Some(at) if self.gaps.iter().any(|gap| gap.contains(&at.index)) => true,
            Some(at) => self.wal.position(at.index) == Some(at) || self.wal.purged() == Some(at),
            None => self.wal.purged().is_none(),
        }
    }

    /// Returns the lost entries after `applied`.
    pub(super) fn gaps_after(
        &self,
        applied: Option<EntryPosition>,
    ) -> impl Iterator<Item = RangeInclusive<u64>> {
        let next = applied.map_or(0, |at| at.index + 1);
        self.gaps.iter().map(move |gap| next.max(*gap.start())..=*gap.end()).filter(|gap| !gap.is_empty())
    }
}

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    result.map(Some).or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(None) } else { Err(error) })
}

fn read_readable(path: &Path) -> io::Result<Vec<u8>> {
    let file = RealDisk.open(path, OpenMode::Read)?;
    let mut bytes = vec![0; file.len()? as usize];
    for (block, offset) in bytes.chunks_mut(BLOCK_BYTES).zip((0..).step_by(BLOCK_BYTES)) {
        if file.read_exact_at(block, offset).is_err() {
            // Zeros would pass for the end of the log.
            block.fill(0xff);
        }
    }
    Ok(bytes)
}
