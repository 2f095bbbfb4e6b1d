//! Deletes the files that jobs leave in `<work-dir>/jobs`: when their records expire, and earlier if the disk runs low.
//! A low disk also costs the packages whose record has vanished.
//!
//! It needs no registration, and only reads the store. So it also works during a NOSPACE alarm, which it may end.

mod bulk;
mod disk;
mod expiry;
pub(crate) mod freed;
mod inventory;
mod space;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use client_runtime::blocking::blocking;
use job_guard::remove::remove_tree;

use self::disk::Disk;
use self::expiry::Expiry;
use self::space::SpaceKeeper;
use crate::state::NodeState;
use crate::supervisor::shipping;
use crate::supervisor::work_dir::attempts_of;

/// The longest interval between two measurements of the disk.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// For this long, a package whose record has vanished outranks the files of ended jobs. It yields only to `icp.min-free`
/// and to a new package.
const ORPHAN_PRECEDENCE: Duration = Duration::from_secs(7 * 24 * 3600);

/// Runs until it is dropped.
pub(crate) async fn run(node: Arc<NodeState>) {
    let mut expiry = Expiry::new(node.jobs_dir.clone(), node.options.job_retention);
    let mut keeper = SpaceKeeper::new(node.jobs_dir.clone());
    loop {
        let released = node.job_dirs.take_released();
        let (work_dir, min_free) = (node.options.config.work_dir.clone(), node.options.config.min_free);
        if let Some(mut disk) = blocking(move || Disk::measure(&work_dir, min_free.0)).await {
            let metrics = &node.metrics;
            metrics.disk_free_bytes.set(disk.free.bytes.try_into().unwrap_or(i64::MAX));
            metrics.disk_wanted_bytes.set(disk.wanted_bytes().try_into().unwrap_or(i64::MAX));
            disk.free.bytes += evict_orphans(&node, disk, disk.wanted_bytes(), ORPHAN_PRECEDENCE).await;
            let freed_bytes = keeper.free_space(&*node.kv, &node.job_dirs, disk, released).await;
            metrics.freed_bytes.inc_by(freed_bytes);
            disk.free.bytes += freed_bytes;
            evict_orphans(&node, disk, disk.min_free_bytes, Duration::ZERO).await;
            node.packages
                .upload_reserve_bytes
                .store(disk.upload_reserve_bytes(keeper.ended_bytes()), Ordering::Relaxed);
        }
        for job in expiry.prune_if_due(&*node.kv, &node.job_dirs).await {
            keeper.forget(&job);
        }
        tokio::time::sleep(expiry.due_in().min(CHECK_INTERVAL)).await;
    }
}

/// Deletes packages that have had no record for `min_age`, until `wanted_bytes` are free. Returns the freed bytes.
async fn evict_orphans(node: &NodeState, disk: Disk, wanted_bytes: u64, min_age: Duration) -> u64 {
    let lacking_bytes = wanted_bytes.saturating_sub(disk.free.bytes);
    if lacking_bytes == 0 {
        return 0;
    }
    node.packages.on_disk(move |store| store.evict_orphans(lacking_bytes, min_age)).await.unwrap_or_else(
        |error| {
            tracing::debug!(%error, "failed to delete a package that has no record; retrying");
            0
        },
    )
}

/// True if a process runs in the directory without a JobMaster of that job: a kept attempt, or a standby JobManager.
fn has_process(job_dir: &Path) -> bool {
    attempts_of(job_dir).iter().any(|(_, dir)| dir.running_guard().is_some())
}

/// Deletes a job's directory, with the links to its output that log shippers read.
fn remove_job_dir(job_dir: &Path) -> io::Result<()> {
    for (_, dir) in attempts_of(job_dir) {
        dir.remove_launch_files();
        shipping::remove(&dir)?;
    }
    remove_tree(job_dir)
}
