//! Measures the disk and the files of a job, and decides how much of the disk ended jobs may take.

use std::fs;
use std::ops::{AddAssign, SubAssign};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::statvfs;

/// Ended jobs are deleted to keep 1/N of the disk free, as in Nomad.
const FREE_DIVISOR: u64 = 5;
/// The headroom that even a few files of ended jobs yield to, on a disk that is large enough. A replica needs it for its
/// checkpoints, and running jobs for what they write between two measurements.
const MIN_HEADROOM_BYTES: u64 = 4 << 30;
/// What the latest ended jobs may keep on any disk. If the disk is full, their output may say why.
pub(super) const ALWAYS_KEPT_BYTES: u64 = 16 << 20;

/// An amount of disk space.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Space {
    pub bytes: u64,
    pub inodes: u64,
}

impl Space {
    pub(crate) const UNLIMITED: Self = Self { bytes: u64::MAX, inodes: u64::MAX };

    /// Measures a file, or a directory with its content. It follows no symbolic link.
    pub(crate) fn of_tree(path: &Path) -> Self {
        let (mut space, mut pending) = (Self::default(), vec![path.to_owned()]);
        while let Some(path) = pending.pop() {
            let Ok(file) = path.symlink_metadata() else { continue };
            space += Self { bytes: file.blocks() * 512, inodes: 1 };
            match file.is_dir().then(|| fs::read_dir(path)) {
                Some(Ok(entries)) => pending.extend(entries.flatten().map(|entry| entry.path())),
                // A job has locked the directory, or nested it too deeply. It may hold anything.
                Some(Err(_)) => space.bytes += ALWAYS_KEPT_BYTES,
                None => {}
            }
        }
        space
    }
}

impl AddAssign for Space {
    fn add_assign(&mut self, other: Self) {
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.inodes = self.inodes.saturating_add(other.inodes);
    }
}

impl SubAssign for Space {
    fn sub_assign(&mut self, other: Self) {
        self.bytes = self.bytes.saturating_sub(other.bytes);
        self.inodes = self.inodes.saturating_sub(other.inodes);
    }
}

/// The file system of the work directory.
#[derive(Debug, Clone, Copy)]
pub(super) struct Disk {
    pub free: Space,
    pub total: Space,
    /// `icp.min-free`, below which the node takes no jobs.
    pub min_free_bytes: u64,
}

impl Disk {
    /// Returns `None` if the file system reports no size.
    pub(crate) fn measure(work_dir: &Path, min_free_bytes: u64) -> Option<Self> {
        let stat = statvfs(work_dir).ok().filter(|stat| stat.f_blocks > 0)?;
        let space = |blocks: u64, inodes| Space { bytes: blocks.saturating_mul(stat.f_frsize), inodes };
        let (free, total) = (space(stat.f_bavail, stat.f_favail), space(stat.f_blocks, stat.f_files));
        Some(Self { free, total, min_free_bytes })
    }

    /// Returns the free space that the node keeps for as long as it has anything to delete.
    pub(crate) fn wanted_bytes(self) -> u64 {
        self.wanted_beside(0)
    }

    /// Ended jobs yield no more than they take. On a large disk that other data has nearly filled, deleting all of them
    /// would gain little.
    fn wanted_beside(self, ended_bytes: u64) -> u64 {
        let headroom = (self.total.bytes / FREE_DIVISOR).min(ended_bytes.max(MIN_HEADROOM_BYTES));
        self.min_free_bytes.saturating_add(headroom)
    }

    /// True if ended jobs that take this much must give up some of it.
    pub(crate) fn is_low_beside(self, ended: Space) -> bool {
        let lacks_bytes =
            self.free.bytes < self.wanted_beside(ended.bytes) && ended.bytes > ALWAYS_KEPT_BYTES;
        lacks_bytes || self.lacks_inodes_beside(ended)
    }

    pub(crate) fn lacks_inodes_beside(self, ended: Space) -> bool {
        self.free.inodes < (self.total.inodes / FREE_DIVISOR).min(ended.inodes)
    }

    /// True if the size of ended jobs can matter: for their deletion, or for a package of up to [`MIN_HEADROOM_BYTES`].
    pub(crate) fn needs_inventory(self) -> bool {
        self.is_low_beside(Space::UNLIMITED)
            || self.free.bytes < self.wanted_bytes().saturating_add(MIN_HEADROOM_BYTES)
    }

    /// Returns the free space that a new package must leave. Ended jobs fill a small disk up to [`Self::wanted_bytes`], so they
    /// yield what they have beyond the size of the headroom. Otherwise they would keep out every package.
    pub(crate) fn upload_reserve_bytes(self, ended_bytes: u64) -> u64 {
        let headroom = self.wanted_bytes() - self.min_free_bytes;
        let yielded = ended_bytes.saturating_sub(headroom);
        self.min_free_bytes.saturating_add(headroom.saturating_sub(yielded))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ended_jobs_leave_a_fifth_of_the_disk_free_unless_other_data_has_filled_it() {
        const GIB: u64 = 1 << 10;
        // In MiB: the disk, its free space, and the ended jobs.
        for (total, free, ended, is_low) in [
            (200 * GIB, 41 * GIB, 150 * GIB, false),
            (200 * GIB, 40 * GIB, 150 * GIB, true),
            (800, 420, 200, false),
            (800, 410, 200, true),
            (1000 * GIB, 20 * GIB, 19 * GIB, false),
            (1000 * GIB, 20 * GIB, 20 * GIB, true),
            (1000 * GIB, 4 * GIB, 17, true),
            (1000 * GIB, 0, 16, false),
        ] {
            let space = |mebibytes: u64| Space { bytes: mebibytes << 20, inodes: 0 };
            let disk = Disk { free: space(free), total: space(total), min_free_bytes: 256 << 20 };
            assert_eq!(disk.is_low_beside(space(ended)), is_low, "{total} {free} {ended}");
        }
    }

    #[test]
    fn uploads_displace_only_what_ended_jobs_have_beyond_a_fifth_of_the_disk() {
        let total = Space { bytes: 1200 << 20, inodes: 0 };
        let disk = Disk { free: Space::default(), total, min_free_bytes: 256 << 20 };
        let reserves = [0, 240, 300, 700].map(|ended: u64| disk.upload_reserve_bytes(ended << 20) >> 20);
        assert_eq!(reserves, [496, 496, 436, 256]);
    }

    #[test]
    fn inodes_count_like_bytes() {
        for (free, ended, is_low) in [(200, 700, false), (199, 700, true), (50, 50, false), (50, 51, true)] {
            let space = |inodes| Space { bytes: 1 << 40, inodes };
            let disk = Disk { free: space(free), total: space(1000), min_free_bytes: 0 };
            assert_eq!(disk.is_low_beside(Space { bytes: 0, inodes: ended }), is_low, "{free} {ended}");
        }
    }
}
