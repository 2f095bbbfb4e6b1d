//! Keeps copies of the resolver's files current for the jobs that have their own root file system.
//!
//! DHCP clients replace these files by a rename, after which a bind mount would keep showing the old one. So a job's
//! `/etc` has links into a directory of copies, which the node replaces in the same way.

use std::fs::{self, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use client_runtime::blocking::blocking;
use server_runtime::Shutdown;

/// The names of the files in `/etc`.
pub(super) const FILES: [&str; 5] = ["gai.conf", "host.conf", "hosts", "nsswitch.conf", "resolv.conf"];
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the directory of the copies. Running jobs have it mounted, so it is never replaced.
pub(super) fn copies_in(work_dir: &Path) -> PathBuf {
    work_dir.join("resolver")
}

/// Makes the copies, and refreshes them until the shutdown.
pub(crate) async fn start(work_dir: &Path, shutdown: &Shutdown) {
    let copies = copies_in(work_dir);
    let refresh_once = move || {
        let copies = copies.clone();
        blocking(move || refresh(Path::new("/etc"), &copies))
    };
    let mut last = refresh_once().await;
    tokio::spawn(shutdown.token().run_until_cancelled_owned(async move {
        let mut has_warned = false;
        loop {
            if let (Err(error), false) = (&last, has_warned) {
                tracing::warn!(%error, "failed to copy the resolver's files for sandboxed jobs; retrying");
            }
            has_warned = last.is_err();
            tokio::time::sleep(REFRESH_INTERVAL).await;
            last = refresh_once().await;
        }
    }));
}

fn refresh(etc: &Path, copies: &Path) -> io::Result<()> {
    if !copies.is_dir() {
        fs::create_dir(copies)?;
        fs::set_permissions(copies, Permissions::from_mode(0o755))?;
    }
    for name in FILES {
        // The last copy stays while a file is missing, as it is during some updates.
        let Ok(content) = fs::read(etc.join(name)) else { continue };
        if fs::read(copies.join(name)).ok().as_ref() != Some(&content) {
            atomic_file::replace(&copies.join(name), 0o644, |file| {
                file.write_all(&content)?;
                file.set_permissions(Permissions::from_mode(0o644))
            })?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recorded::Recording;

    #[test]
    fn the_copies_are_where_the_jobs_of_a_released_node_have_mounted_them() {
        for recording in Recording::all() {
            assert!(copies_in(recording.work_dir()).join("hosts").is_file());
        }
    }

    #[test]
    fn a_copy_follows_its_file_and_outlasts_its_absence() {
        let etc = tempfile::tempdir().unwrap();
        let (hosts, copies) = (etc.path().join("hosts"), copies_in(etc.path()));
        let copied = || refresh(etc.path(), &copies).and_then(|()| fs::read_to_string(copies.join("hosts")));
        for content in ["one", "two"] {
            fs::write(&hosts, content).unwrap();
            assert_eq!(copied().unwrap(), content);
            fs::remove_file(&hosts).unwrap();
            assert_eq!(copied().unwrap(), content);
        }
    }
}
