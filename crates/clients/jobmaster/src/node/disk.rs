//! Reports in the node's record when its work directory can take no more files, or a shared path is not mounted, so
//! that jobs and JARs go elsewhere.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use client_runtime::blocking::blocking;
use client_runtime::session::ActiveSession;
use records::keys::NodeKey;
use records::{Plan, Scope, View, nodes};
use rustix::fs::{StatVfsMountFlags, statvfs};
use server_runtime::ByteSize;

use crate::state::NodeState;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The space and the inodes that an attempt needs to start, whatever `icp.min-free` is.
const MIN_FREE: ByteSize = ByteSize(64 << 10);
const MIN_FREE_INODES: u64 = 32;

/// Runs until it is dropped.
pub(super) async fn report(node: Arc<NodeState>, session: ActiveSession) {
    let key = NodeKey::new(&session.me.node);
    let reserve = ByteSize(node.options.config.min_free.0.max(MIN_FREE.0));
    let mut reported = None;
    loop {
        let shared = node.clone();
        let found =
            blocking(move || shared.mounts.problem().or(problem(&shared.options.config.work_dir, reserve)))
                .await;
        let record = |view: &View| {
            let Some(mut own) = view.get(&key)?.map(|found| found.value) else {
                return Ok(Plan::already(()));
            };
            own.disk_problem.clone_from(&found);
            nodes::update(view, &session.me, &own)
        };
        if found != reported
            && session.commit(&*node.kv, &Scope::default().and_key(&key), record).await.is_ok()
        {
            match &found {
                Some(problem) => tracing::warn!(problem, "a disk has a problem; taking no new jobs"),
                None => tracing::info!("the disks are usable again"),
            }
            reported = found;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// True if no attempt could start in this directory.
pub(super) fn is_full(dir: &Path) -> bool {
    problem(dir, MIN_FREE).is_some()
}

/// The text has no current figure, so that it changes the record only once.
fn problem(dir: &Path, reserve: ByteSize) -> Option<String> {
    let stat = statvfs(dir).ok()?;
    if stat.f_flag.contains(StatVfsMountFlags::RDONLY) {
        Some("its work-dir is on a read-only file system; repair the disk".to_owned())
    } else if stat.f_blocks > 0 && stat.f_bavail.saturating_mul(stat.f_frsize) < reserve.0 {
        Some(format!(
            "its work-dir has less than icp.min-free ({reserve}); free that disk, or cancel the jobs that fill it"
        ))
    } else if stat.f_files > 0 && stat.f_favail < MIN_FREE_INODES {
        Some("the file system of its work-dir has no free inodes; delete files there".to_owned())
    } else {
        None
    }
}
