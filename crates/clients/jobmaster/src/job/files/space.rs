//! Keeps the disk from filling, by deleting the files of ended jobs before their records expire.
//!
//! A job has ended only if the store says so: until then, its exit record may be all that keeps it from running again.
//! But a job that has filled the disk of a replica cannot record its end. So as a last resort, attempts that have exited
//! lose the bulk of their working directory.

use std::collections::{HashMap, HashSet};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use client_runtime::blocking::blocking;
use job_guard::spec::AttemptDir;
use kv_client::{Kv, KvError};
use kv_types::limits::MAX_TXN_OPS;
use records::keys::JobKey;
use records::{JobId, Scope, View};
use server_runtime::ByteSize;
use tokio::time::Instant;

use super::bulk::{Bulk, drop_old_output};
use super::disk::{ALWAYS_KEPT_BYTES, Disk, Space};
use super::inventory::{Extent, Inventory, JobFiles, Position, ended_at};
use super::{freed, has_process, remove_job_dir};
use crate::state::job_dirs::JobDirLocks;
use crate::supervisor::work_dir::{attempts_of, job_dirs};

/// How long a job that was found alive is left alone, and the pause after a failure.
const RETRY_AFTER: Duration = Duration::from_secs(5);

pub(super) struct SpaceKeeper {
    jobs_dir: PathBuf,
    /// It is built when the disk first runs low, because that reads every job's directory.
    inventory: Option<Inventory>,
    /// The jobs that were due, but have not ended or could not be deleted.
    spared: HashMap<JobId, Position>,
    /// When those return to the inventory.
    retry_at: Instant,
}

impl SpaceKeeper {
    pub(crate) fn new(jobs_dir: PathBuf) -> Self {
        Self { jobs_dir, inventory: None, spared: HashMap::new(), retry_at: Instant::now() }
    }

    /// Returns the size of the ended jobs, or 0 while the disk is too empty for that to matter.
    pub(crate) fn ended_bytes(&self) -> u64 {
        self.inventory.as_ref().map_or(0, |inventory| inventory.total().bytes)
    }

    /// Drops a job whose directory is gone.
    pub(crate) fn forget(&mut self, job: &JobId) {
        self.spared.remove(job);
        if let Some(inventory) = &mut self.inventory {
            inventory.remove(job);
        }
    }

    /// Deletes what `disk` lacks the space for, and returns the number of bytes. `released` are the jobs that a JobMaster has
    /// left since the last call.
    pub(crate) async fn free_space(
        &mut self,
        kv: &dyn Kv,
        locks: &JobDirLocks,
        mut disk: Disk,
        released: HashSet<JobId>,
    ) -> u64 {
        let mut inventory = match self.inventory.take() {
            Some(inventory) => inventory,
            None if disk.needs_inventory() => self.scan(locks).await,
            None => return 0,
        };
        let mut changed = Vec::new();
        if self.retry_at <= Instant::now() {
            self.retry_at = Instant::now() + RETRY_AFTER;
            changed.extend(self.spared.drain().map(|(job, position)| (job, Some(position))));
        }
        self.spared.retain(|job, _| !released.contains(job));
        changed.extend(released.into_iter().map(|job| (job, None)));
        self.measure_into(&mut inventory, changed).await;

        // Some file systems report freed space only later, so the disk is not measured again.
        let free_before = disk.free.bytes;
        loop {
            let excess = inventory.excess(disk, MAX_TXN_OPS);
            if excess.is_empty() {
                break;
            }
            match self.delete_ended(kv, locks, &mut inventory, excess).await {
                Ok(freed) => disk.free += freed,
                Err(error) => {
                    tracing::debug!(%error, "failed to check which jobs have ended; retrying");
                    break;
                }
            }
        }
        self.inventory = Some(inventory);
        if disk.free.bytes < disk.wanted_bytes() {
            let alive = locks.in_use().into_iter().chain(self.spared.keys().cloned());
            let job_dirs = Vec::from_iter(alive.map(|job| self.jobs_dir.join(job.as_str())));
            let lacking_bytes = disk.wanted_bytes() - disk.free.bytes;
            disk.free.bytes += blocking(move || trim_exited_attempts(&job_dirs, lacking_bytes)).await;
        }
        disk.free.bytes - free_before
    }

    async fn scan(&self, locks: &JobDirLocks) -> Inventory {
        let (jobs_dir, in_use) = (self.jobs_dir.clone(), locks.in_use());
        blocking(move || {
            let mut jobs = Vec::from_iter(job_dirs(&jobs_dir).filter(|(job, _)| !in_use.contains(job)));
            jobs.sort_by_cached_key(|(_, path)| ended_at(path));
            let mut inventory = Inventory::default();
            for files in jobs.into_iter().filter_map(|(job, _)| JobFiles::measure(&jobs_dir, job)) {
                inventory.insert(files, None);
            }
            inventory
        })
        .await
    }

    async fn measure_into(&self, inventory: &mut Inventory, mut jobs: Vec<(JobId, Option<Position>)>) {
        if jobs.is_empty() {
            return;
        }
        let jobs_dir = self.jobs_dir.clone();
        let measure_oldest_first = move || {
            jobs.sort_by_cached_key(|(job, _)| ended_at(&jobs_dir.join(job.as_str())));
            let measure = |(job, position)| Some((JobFiles::measure(&jobs_dir, job)?, position));
            Vec::from_iter(jobs.into_iter().filter_map(measure))
        };
        for (files, position) in blocking(measure_oldest_first).await {
            inventory.insert(files, position);
        }
    }

    /// Deletes the files of those jobs that have ended, and spares the others. Returns the freed space.
    async fn delete_ended(
        &mut self,
        kv: &dyn Kv,
        locks: &JobDirLocks,
        inventory: &mut Inventory,
        excess: Vec<(JobFiles, Extent)>,
    ) -> Result<Space, KvError> {
        let mut held = HashMap::new();
        for (JobFiles { job, .. }, _) in &excess {
            held.extend(locks.try_lock(job).map(|lock| (job.clone(), lock)));
        }
        let scope = held.keys().fold(Scope::default(), |scope, job| scope.and_key(&JobKey::new(job)));
        let view = View::load(kv, scope).await?;
        // An unreadable record keeps its files.
        held.retain(|job, _| {
            view.get(&JobKey::new(job)).is_ok_and(|found| found.is_none_or(|job| job.state.is_terminal()))
        });
        let (mut freed, mut removed) = (Space::default(), Vec::new());
        for (files, extent) in excess {
            let position = inventory.remove(&files.job).unwrap_or_default();
            let path = self.jobs_dir.join(files.job.as_str());
            let is_deleted = match held.remove(&files.job) {
                Some(lock) => blocking(move || (delete(&path, extent), lock).0).await,
                None => false,
            };
            if !is_deleted {
                self.spared.insert(files.job, position);
            } else if extent == Extent::Everything {
                freed += files.total;
                removed.push(files.job);
            } else {
                let (jobs_dir, job) = (self.jobs_dir.clone(), files.job.clone());
                let Some(rest) = blocking(move || JobFiles::measure(&jobs_dir, job)).await else { continue };
                let mut deleted = files.total;
                deleted -= rest.total;
                freed += deleted;
                // Its bulk is not chosen again, so that each round makes progress.
                let is_trimmed = extent == Extent::OldOutput;
                inventory.insert(JobFiles { working: Space::default(), is_trimmed, ..rest }, Some(position));
            }
        }
        if freed.inodes > 0 {
            let (bytes, jobs) = (ByteSize(freed.bytes), removed.len());
            tracing::info!(%bytes, jobs, "disk space is low; deleted the files of the oldest ended jobs");
        }
        let jobs_dir = self.jobs_dir.clone();
        if !removed.is_empty()
            && let Err(error) = blocking(move || freed::remember(&jobs_dir, &removed)).await
        {
            tracing::warn!(%error, "failed to record whose output was deleted");
        }
        Ok(freed)
    }
}

/// Returns false if the files stay.
fn delete(job_dir: &Path, extent: Extent) -> bool {
    if has_process(job_dir) {
        return false;
    }
    let attempts = attempts_of(job_dir);
    let delete_bulk = || attempts.iter().try_for_each(|(_, dir)| Bulk::of(dir).delete());
    let deleted = match extent {
        Extent::WorkingDirs => delete_bulk(),
        Extent::OldOutput => delete_bulk().and_then(|()| drop_old_output(&attempts)),
        Extent::Everything => remove_job_dir(job_dir),
    };
    let warn = |error: &io::Error| {
        tracing::warn!(path = %job_dir.display(), %error, "failed to delete the files of an ended job");
    };
    deleted.inspect_err(warn).is_ok()
}

/// Trims the large working directories of the attempts that have exited, oldest first. Returns the freed bytes.
fn trim_exited_attempts(job_dirs: &[PathBuf], lacking_bytes: u64) -> u64 {
    let attempts = job_dirs.iter().flat_map(|path| attempts_of(path));
    // A guard that died with its host has left no exit record. One that has yet to start has left no process id.
    let exited = attempts.filter_map(|(_, dir)| match dir.read_exit().ok()? {
        Some(exit) => Some((exit.ended_at_ms, dir)),
        None => (dir.holder().is_some() && dir.running_guard().is_none()).then_some((0, dir)),
    });
    let (mut exited, mut freed_bytes) = (Vec::from_iter(exited), 0);
    exited.sort_by_key(|(ended_at_ms, _)| *ended_at_ms);
    for (_, dir) in exited {
        if freed_bytes >= lacking_bytes {
            break;
        }
        match trim(&dir) {
            Ok(bytes) => freed_bytes += bytes,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => tracing::debug!(%error, "failed to delete the working files of an exited attempt"),
        }
    }
    freed_bytes
}

fn trim(dir: &AttemptDir) -> io::Result<u64> {
    let bulk = Bulk::of(dir);
    let bytes = bulk.measure().bytes;
    if bytes <= ALWAYS_KEPT_BYTES {
        return Ok(0);
    }
    let _no_guard = dir.lock_without_pid()?;
    bulk.delete()?;
    let (path, bytes) = (dir.path().display(), ByteSize(bytes));
    tracing::warn!(%path, %bytes, "disk space is low; deleted the working files of an attempt that has exited");
    Ok(bytes.0)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::time::SystemTime;

    use super::*;
    use crate::engine::flink::OUTCOME_REPORTS;

    /// Returns an attempt that has 25 MiB in small files, a report, and a newer `hs_err` file.
    fn littered(job_dir: &Path) -> AttemptDir {
        let dir = AttemptDir::at(job_dir.join("1"));
        fs::create_dir_all(dir.current_dir()).unwrap();
        for name in (0..50).map(|number| number.to_string()).chain([OUTCOME_REPORTS[0].to_owned()]) {
            let path = dir.current_dir().join(name);
            fs::write(&path, vec![1; 512 << 10]).unwrap();
            fs::File::open(path).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        }
        fs::write(dir.current_dir().join("hs_err_pid2.log"), "SIGSEGV").unwrap();
        dir
    }

    #[test]
    fn an_attempt_whose_guard_has_died_keeps_only_its_reports_and_its_newest_small_files() {
        let job_dir = tempfile::tempdir().unwrap();
        let dir = littered(job_dir.path());
        let trimmed = || trim_exited_attempts(&[job_dir.path().to_owned()], 1);
        assert_eq!(trimmed(), 0, "its guard has yet to start");
        let guard = dir.lock().unwrap();
        assert_eq!(trimmed(), 0);
        assert!(!freed::is_trimmed(&dir));
        drop(guard);
        // A child that another test is starting may hold the lock for a moment.
        assert!((0..1000).map(|_| trimmed()).any(|bytes| bytes >= 20 << 20));
        assert!(
            [OUTCOME_REPORTS[0], "hs_err_pid2.log"].iter().all(|name| dir.current_dir().join(name).exists())
        );
        assert!(Space::of_tree(&dir.current_dir()).bytes < 3 << 20);
        assert!(freed::is_trimmed(&dir));
    }

    #[test]
    fn a_working_directory_that_is_a_link_is_not_trimmed() {
        let job_dir = tempfile::tempdir().unwrap();
        let (dir, elsewhere) = (littered(job_dir.path()), job_dir.path().join("elsewhere"));
        fs::rename(dir.current_dir(), &elsewhere).unwrap();
        std::os::unix::fs::symlink(&elsewhere, dir.current_dir()).unwrap();
        assert_eq!(trim(&dir).unwrap(), 0);
        assert!(elsewhere.join("0").exists());
    }
}
