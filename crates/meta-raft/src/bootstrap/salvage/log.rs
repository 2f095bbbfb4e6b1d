//! Reads a damaged log up to its last intact record. Opening a log writes to it, so this opens a copy in memory.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

use meta_core::EntryPosition;
use meta_store::disk::OpenMode;
use meta_store::{Disk, MemDisk, Position, RealDisk, Wal, WalError, WalOptions};

/// Bytes that are read at a time, and that are lost if the disk reports an error.
const BLOCK_BYTES: usize = 4096;

/// The intact prefix of a log.
pub(super) struct Log {
    pub(super) wal: Wal,
    /// Why entries may be missing at its end.
    pub(super) damage: Option<String>,
}

impl Log {
    /// Reads the log in `dir`, which may be missing. Blocks.
    pub(super) fn read(dir: &Path) -> Result<Self, String> {
        let copy = copy_of(dir).map_err(|error| format!("failed to read {}: {error}", dir.display()))?;
        open_intact_prefix(&copy, dir).map_err(|error| error.to_string())
    }

    /// True if the log has the entry after `applied`, or ends there.
    pub(super) fn continues(&self, applied: Option<EntryPosition>) -> bool {
        match applied.map(|at| Position { term: at.term, index: at.index }) {
            Some(at) => self.wal.position(at.index) == Some(at) || self.wal.purged() == Some(at),
            None => self.wal.purged().is_none(),
        }
    }
}

fn copy_of(dir: &Path) -> io::Result<MemDisk> {
    let copy = MemDisk::new();
    let names = match RealDisk.list(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        names => names?,
    };
    for path in names.iter().map(|name| dir.join(name)).filter(|path| !path.is_dir()) {
        let file = RealDisk.open(&path, OpenMode::Read)?;
        let mut bytes = vec![0; file.len()? as usize];
        for (block, offset) in bytes.chunks_mut(BLOCK_BYTES).zip((0..).step_by(BLOCK_BYTES)) {
            if file.read_exact_at(block, offset).is_err() {
                // Zeros would pass for the end of the log.
                block.fill(0xff);
            }
        }
        copy.put(&path, bytes);
    }
    Ok(copy)
}

/// Cuts the log back until it opens.
fn open_intact_prefix(copy: &MemDisk, dir: &Path) -> Result<Log, WalError> {
    let options = WalOptions { segment_bytes: 64 << 10, prewrite_bytes: 0, ..WalOptions::default() };
    let mut damage = None;
    loop {
        let (file, offset, what) = match Wal::open(Arc::new(copy.clone()), dir, options.clone()) {
            Ok((wal, recovered)) => {
                let missing = recovered.created.then(|| format!("there is no log in {}", dir.display()));
                let torn = recovered.torn_tail.map(|(file, offset, _)| {
                    format!("{} has a torn or damaged last record at offset {offset}", file.display())
                });
                return Ok(Log { wal, damage: damage.or(missing).or(torn) });
            }
            Err(WalError::Damaged { file, offset, what }) => (file, offset as usize, what),
            Err(error) => return Err(error),
        };
        damage.get_or_insert(format!("{} is damaged at offset {offset}: {what}", file.display()));
        let mut bytes = copy.contents(&file).unwrap_or_default();
        let files = copy.list(dir).unwrap_or_default().into_iter().map(|name| dir.join(name));
        let later: Vec<_> = files.filter(|other| *other > file).collect();
        later.iter().for_each(|path| copy.lose(path));
        // Each round removes something, so the loop ends.
        if offset == 0 || (offset >= bytes.len() && later.is_empty()) {
            copy.lose(&file);
        } else {
            bytes.truncate(offset);
            copy.put(&file, bytes);
        }
    }
}
