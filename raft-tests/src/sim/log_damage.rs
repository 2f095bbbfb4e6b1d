//! Injects damage to a replica's write-ahead log: kills the replica, and truncates, deletes or corrupts its log files.

use std::path::{Path, PathBuf};
use std::time::Duration;

use raft_storage::{Disk, MemDisk};

use super::rng::SimRng;
use super::world::World;

const LOG_DIR: &str = "/data/log";
/// Records how far the log reached, so that a replica detects a log that has become shorter.
const WATERMARK: &str = "/data/watermark";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LogDamage {
    /// A segment (one file of the log) is cut short.
    Short,
    /// One segment is deleted.
    Missing,
    /// All segments are deleted.
    AllMissing,
    /// A bit of a segment is flipped.
    Flipped,
    /// The newest segment lacks its last writes, as if it had been restored from an older copy.
    Stale,
    /// The watermark is deleted.
    NoWatermark,
}

impl LogDamage {
    pub(crate) const ALL: [Self; 6] =
        [Self::Short, Self::Missing, Self::AllMissing, Self::Flipped, Self::Stale, Self::NoWatermark];

    fn apply(self, disk: &MemDisk, rng: &SimRng) {
        let names = disk.list(Path::new(LOG_DIR)).unwrap_or_default();
        let names = names.iter().filter(|name| name.ends_with(".log"));
        let segments: Vec<PathBuf> = names.map(|name| Path::new(LOG_DIR).join(name)).collect();
        let Some(newest) = segments.last() else { return };
        let path = if self == Self::Stale || rng.one_in(2) { newest } else { rng.pick(&segments) };
        let mut bytes = disk.contents(path).unwrap_or_default();
        let last_written = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0); // Skips the zeroed tail.
        let offset = rng.below(last_written as u64 + 1) as usize;
        match self {
            Self::Short => bytes.truncate(offset),
            Self::Flipped => bytes[offset] ^= 1 << rng.below(8),
            Self::Stale => bytes[offset..].fill(0),
            Self::Missing => return disk.lose(path),
            Self::AllMissing => return segments.iter().for_each(|path| disk.lose(path)),
            Self::NoWatermark => return disk.lose(Path::new(WATERMARK)),
        }
        disk.put(path, bytes);
    }
}

impl World {
    /// True if the replica serves requests. Such a replica is not waiting for the leader to resend lost entries.
    pub(super) fn is_serving(&self, replica: usize) -> bool {
        self.nodes[replica].handle().is_some_and(|handle| handle.status().borrow().serving)
    }

    /// Kills a serving replica and damages its log. Returns false if that is not possible now.
    pub(super) fn damage_log(&mut self, replica: usize, damage: LogDamage, downtime: Duration) -> bool {
        self.is_serving(replica) && self.crash_and_damage(replica, damage, downtime)
    }

    /// Like [`Self::damage_log`], but also accepts a replica that is still recovering entries after an earlier damage.
    pub(super) fn crash_and_damage(&mut self, replica: usize, damage: LogDamage, downtime: Duration) -> bool {
        let node = self.nodes[replica].clone();
        let watermark = node.disk().contents(Path::new(WATERMARK));
        // Skip a replica that is down or has no watermark yet. Also skip while a member replacement wipes a disk.
        let Some(watermark) = watermark.filter(|_| node.handle().is_some() && self.replacement.is_none())
        else {
            return false;
        };
        self.crash(replica, false, downtime); // `false`: no power cut.
        // Make the watermark durable, as the kernel's writeback would have done long before a file is damaged.
        node.disk().put(Path::new(WATERMARK), watermark);
        damage.apply(&node.disk(), &self.rng);
        self.observer.record_damage(replica);
        true
    }
}
