//! Compares a log with its watermark, and opens it even if it is damaged.
//!
//! | found | refill | the log |
//! |---|---|---|
//! | it reaches the watermark, and a power failure explains what follows | no | stays |
//! | a last record after the watermark that no power failure explains | yes | loses that record |
//! | no watermark where there was one | yes | stays |
//! | it ends cleanly before the watermark | yes | stays |
//! | any other damage, or a missing segment | yes | is rewritten from its `remains` |

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use super::recover::{self, Replay};
use super::remains::Remains;
use super::segment::{file_name, is_set_aside, remove};
use super::watermark::{Mark, Refill, Watermark, is_bad_sector};
use super::{LogEntry, Position, Recovered, Wal, WalError, WalOptions};
use crate::disk::Disk;

/// A log that has been read and verified, but not yet changed.
pub struct Inspection {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    options: WalOptions,
    contents: Contents,
    newest_checkpoint: Option<Position>,
    /// What is wrong with the log, and what that implies.
    damage: Option<(String, Refill)>,
}

enum Contents {
    Intact(Box<Replay>),
    Damaged(Box<Remains>),
}

impl Inspection {
    /// Reads the log in `dir`. `checkpoints` are the positions of the replica's checkpoints, which make the entries up
    /// to them dispensable.
    pub fn of(
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: WalOptions,
        watermark: &Watermark,
        checkpoints: &[Position],
    ) -> Result<Self, WalError> {
        let sequences = recover::list_segments(&*disk, dir)?;
        let replayed = Replay::read(&*disk, dir, &sequences, &options).and_then(|replay| {
            let possible_loss = compare(&replay, watermark, dir)?;
            Ok((Contents::Intact(Box::new(replay)), possible_loss))
        });
        let (contents, damage) = match replayed {
            Ok(intact) => intact,
            Err(error) => {
                let what = match &error {
                    WalError::Damaged { file, offset, what } => {
                        format!("{} is damaged at offset {offset}: {what}", file.display())
                    }
                    WalError::Io { source, .. } if is_bad_sector(source) => error.to_string(),
                    _ => return Err(error),
                };
                let remains = Remains::read(&*disk, dir, &sequences, checkpoints)?;
                let reached = watermark.mark.last.max(remains.last_cut_off());
                (Contents::Damaged(Box::new(remains)), Some((what, Refill { reached })))
            }
        };
        let newest_checkpoint = checkpoints.iter().copied().max();
        Ok(Self { disk, dir: dir.to_owned(), options, contents, newest_checkpoint, damage })
    }

    /// Says why the log may have lost acknowledged entries, if it may.
    pub fn damage(&self) -> Option<&str> {
        self.damage.as_ref().map(|(what, _)| what.as_str())
    }

    /// Returns the entries that the log keeps, if opening it rewrites it.
    pub fn rewritten(&self) -> Option<&[LogEntry]> {
        match &self.contents {
            Contents::Intact(_) => None,
            Contents::Damaged(remains) => Some(&remains.kept),
        }
    }

    /// Returns the indexes at the end of the log that are known to be lost if it is opened now.
    pub fn lost(&self) -> Option<RangeInclusive<u64>> {
        let last = match &self.contents {
            Contents::Intact(replay) => replay.last(),
            Contents::Damaged(remains) => remains.last(),
        };
        let last = last.max(self.newest_checkpoint);
        let reached = self.damage.as_ref()?.1.reached.filter(|reached| Some(*reached) > last)?;
        Some(last.map_or(0, |last| last.index + 1).min(reached.index)..=reached.index)
    }

    /// Keeps the entries after the damage too, and gives the lost ones before them this payload. Returns the indexes of
    /// those. The log then differs from that of every other replica, so this is only for a salvage.
    pub fn bridge(&mut self, payload: &Bytes) -> Vec<RangeInclusive<u64>> {
        match &mut self.contents {
            Contents::Intact(_) => Vec::new(),
            Contents::Damaged(remains) => remains.bridge(payload),
        }
    }

    /// Opens the log. Damage is recorded in `watermark` first, because opening removes the evidence. Pass `watermark`
    /// to [`Wal::keep_watermark`] once the log is known to be this replica's.
    pub fn open(self, watermark: &mut Watermark) -> Result<(Wal, Recovered), WalError> {
        let Self { disk, dir, options, contents, damage, .. } = self;
        if let Some((_, Refill { reached })) = damage {
            let reached = reached.max(watermark.mark.refill.and_then(|earlier| earlier.reached));
            watermark.store(Mark { refill: Some(Refill { reached }), ..watermark.mark }, true)?;
        }
        match contents {
            Contents::Intact(replay) => replay.finish(disk, &dir, options),
            Contents::Damaged(remains) => {
                remains.write(&*disk, &dir, &options, watermark.mark.end.segment)?;
                Wal::open(disk, &dir, options)
            }
        }
    }
}

/// Compares a log that passes its own checks with the watermark. Returns why it may have lost acknowledged entries, if
/// it may. Fails if the log must be rewritten.
fn compare(replay: &Replay, watermark: &Watermark, dir: &Path) -> Result<Option<(String, Refill)>, WalError> {
    let (end, marked) = (replay.end(), watermark.mark.end);
    let file = dir.join(file_name(end.segment));
    let damaged = |file, offset, what: &str| Err(WalError::Damaged { file, offset, what: what.to_owned() });
    if end.segment < marked.segment {
        if end.segment == 0 || replay.is_torn() {
            return damaged(dir.join(file_name(marked.segment)), 0, "the file is missing");
        }
    } else if end.segment == marked.segment {
        if end.len < marked.len {
            return damaged(file, end.len, "the file has been cut short");
        }
        if end.offset < marked.offset && replay.is_torn() {
            return damaged(file, end.offset, "a record that was synced is invalid");
        }
    }
    Ok(if (end.segment, end.offset) < (marked.segment, marked.offset) {
        let what =
            format!("{} ends early: the files after it are missing, or it is an older copy", file.display());
        Some((what, Refill { reached: watermark.mark.last }))
    } else if replay.is_garbled() {
        Some((format!("the last record of {} is damaged", file.display()), Refill::default()))
    } else if watermark.is_lost {
        Some((format!("{} is missing or damaged", watermark.path().display()), Refill::default()))
    } else {
        None
    })
}

impl Wal {
    /// Deletes the damaged segments that [`Inspection::open`] has set aside.
    pub fn remove_damaged(&self) -> Result<(), WalError> {
        let (disk, dir) = self.writer.lock().disk_and_dir();
        let names = disk.list(&dir).map_err(|e| WalError::io("list", &dir, e))?;
        names.iter().filter(|name| is_set_aside(name)).try_for_each(|name| remove(&*disk, &dir.join(name)))
    }
}
