//! Lists the directories of the jobs that do not run on this node, oldest first, and chooses what to delete of them.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::time::SystemTime;

use records::JobId;

use super::bulk::Bulk;
use super::disk::{ALWAYS_KEPT_BYTES, Disk, Space};
use crate::supervisor::work_dir::attempts_of;

/// What a job has left.
#[derive(Debug, Clone)]
pub(super) struct JobFiles {
    pub job: JobId,
    pub total: Space,
    /// The [`Bulk`] of its attempts.
    pub working: Space,
    /// True if it has only the end of its output left.
    pub is_trimmed: bool,
}

impl JobFiles {
    /// Returns `None` if the job has no directory.
    pub(crate) fn measure(jobs_dir: &Path, job: JobId) -> Option<Self> {
        let (path, mut working) = (jobs_dir.join(job.as_str()), Space::default());
        attempts_of(&path).iter().for_each(|(_, dir)| working += Bulk::of(dir).measure());
        let total = Space::of_tree(&path);
        (total.inodes > 0).then_some(Self { job, total, working, is_trimmed: false })
    }
}

/// Returns when the last attempt in a job's directory has ended.
pub(super) fn ended_at(job_dir: &Path) -> Option<SystemTime> {
    let modified = |path: &Path| path.metadata().and_then(|file| file.modified()).ok();
    let (_, last) = attempts_of(job_dir).pop()?;
    modified(&last.path().join("exit.json")).or_else(|| modified(last.path()))
}

/// What to delete of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Extent {
    /// The bulk of the working directories, if that is enough. The output stays.
    WorkingDirs,
    /// Also the older part of the output. The rest is among the newest output of the node, which always stays.
    OldOutput,
    Everything,
}

/// A job's place in the order of deletion. It is no time, so a step of the clock does not reorder the jobs.
pub(super) type Position = u64;

#[derive(Debug, Default)]
pub(super) struct Inventory {
    by_age: BTreeMap<Position, JobFiles>,
    positions: HashMap<JobId, Position>,
    next: Position,
    total: Space,
}

impl Inventory {
    /// Adds a job at a position that it has had, or else as the newest.
    pub(crate) fn insert(&mut self, files: JobFiles, position: Option<Position>) {
        self.remove(&files.job);
        self.next += 1;
        let position = position.unwrap_or(self.next);
        self.total += files.total;
        self.positions.insert(files.job.clone(), position);
        self.by_age.insert(position, files);
    }

    pub(crate) fn remove(&mut self, job: &JobId) -> Option<Position> {
        let position = self.positions.remove(job)?;
        self.total -= self.by_age.remove(&position)?.total;
        Some(position)
    }

    pub(crate) fn total(&self) -> Space {
        self.total
    }

    /// Returns the oldest jobs, as many as `disk` lacks the space for, but at most `limit`.
    pub(crate) fn excess(&self, mut disk: Disk, limit: usize) -> Vec<(JobFiles, Extent)> {
        let (mut kept, mut excess) = (self.total, Vec::new());
        for files in self.by_age.values().take(limit) {
            if !disk.is_low_beside(kept) {
                break;
            }
            let without = |deleted: Space| {
                let (mut disk, mut kept) = (disk, kept);
                disk.free += deleted;
                kept -= deleted;
                (disk, kept)
            };
            let (trimmed_disk, trimmed) = without(files.working);
            (disk, kept) = without(files.total);
            if !trimmed_disk.is_low_beside(trimmed) {
                excess.push((files.clone(), Extent::WorkingDirs));
                break;
            }
            if kept.bytes < ALWAYS_KEPT_BYTES && !trimmed_disk.lacks_inodes_beside(trimmed) {
                if !files.is_trimmed {
                    excess.push((files.clone(), Extent::OldOutput));
                }
                break;
            }
            excess.push((files.clone(), Extent::Everything));
        }
        excess
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_jobs_go_first_and_the_last_of_them_keeps_its_output() {
        let space = |mebibytes: u64| Space { bytes: mebibytes << 20, inodes: 0 };
        let mut inventory = Inventory::default();
        // Job 1 has run on the node again.
        for number in [1, 2, 3, 4, 1] {
            let job = JobId::from_random(number);
            let files = JobFiles { job, total: space(50), working: space(40), is_trimmed: false };
            inventory.insert(files, None);
        }
        let excess = |free| {
            let disk = Disk { free: space(free), total: space(1000), min_free_bytes: 0 };
            Vec::from_iter(inventory.excess(disk, 3).into_iter().map(|(files, extent)| (files.job, extent)))
        };
        let [second, third, fourth] = [2, 3, 4].map(JobId::from_random);
        assert_eq!(excess(200), []);
        assert_eq!(excess(155), [(second.clone(), Extent::Everything)]);
        assert_eq!(excess(110), [(second.clone(), Extent::Everything), (third.clone(), Extent::WorkingDirs)]);
        assert_eq!(excess(0), [second, third, fourth].map(|job| (job, Extent::Everything)));
    }

    #[test]
    fn the_job_with_the_newest_output_is_trimmed_once_and_not_deleted() {
        let space = |mebibytes: u64| Space { bytes: mebibytes << 20, inodes: 0 };
        let disk = Disk { free: space(0), total: space(1000), min_free_bytes: 0 };
        for (is_trimmed, expected) in
            [(false, &[Extent::Everything, Extent::OldOutput][..]), (true, &[Extent::Everything])]
        {
            let mut inventory = Inventory::default();
            // A small job has ended just after a talkative one.
            for (number, mebibytes) in [(1, 50), (2, 20), (3, 1)] {
                let job = JobId::from_random(number);
                inventory
                    .insert(JobFiles { job, total: space(mebibytes), working: space(0), is_trimmed }, None);
            }
            assert_eq!(Vec::from_iter(inventory.excess(disk, 9).into_iter().map(|(_, it)| it)), expected);
        }
    }
}
