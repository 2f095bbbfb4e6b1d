//! Keeps a process's copy of the store's CA file current, so that it can reach the store after a rotation of the CA.
//!
//! The process may be unable to read the node's own file. A sandbox shares the copy's directory, so the process sees a
//! replaced copy, and the plugin reloads it.

use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use client_runtime::blocking::blocking;
use job_guard::spec::AttemptDir;
use tokio::time::sleep;

use super::ApplicationSupport;

/// The name of the copy in the attempt's launch directory.
pub(super) const COPY: &str = "store-ca.pem";
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// Refreshes the copy of a running attempt, if it has one.
pub(crate) async fn keep_current(node: Option<&ApplicationSupport>, dir: AttemptDir) -> ! {
    let Some(original) = node.and_then(|node| node.ca_file.as_ref()) else {
        std::future::pending::<!>().await;
    };
    let mut has_warned = false;
    loop {
        sleep(REFRESH_INTERVAL).await;
        let (from, to) = (original.clone(), dir.launch_dir().join(COPY));
        let refreshed = blocking(move || refresh(&from, &to)).await;
        match &refreshed {
            Ok(true) => tracing::info!("updated the store's CA file of a Flink process"),
            Err(error) if !has_warned => {
                tracing::warn!(%error, "failed to update the store's CA file of a Flink process; retrying");
            }
            Ok(false) | Err(_) => {}
        }
        has_warned = refreshed.is_err();
    }
}

/// Replaces the copy atomically if it differs, and returns whether it did.
fn refresh(original: &Path, copy: &Path) -> io::Result<bool> {
    // The copy is deleted when the attempt ends.
    let Ok(old) = copy.metadata() else { return Ok(false) };
    let content = fs::read(original)?;
    // A file that is rewritten in place is empty for a moment.
    if content.is_empty() || content == fs::read(copy)? {
        return Ok(false);
    }
    atomic_file::replace(copy, 0o600, |file| {
        io::Write::write_all(file, &content)?;
        // The sandbox's user reads it through its group.
        fchown(&*file, None, Some(old.gid()))?;
        file.set_permissions(old.permissions())
    })?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;
    use crate::recorded::Recording;

    #[test]
    fn the_copy_of_a_released_node_is_found() {
        for recording in Recording::all() {
            assert!(recording.attempt("jobmanager").launch_dir().join(COPY).is_file());
        }
    }

    #[test]
    fn a_copy_follows_the_original_and_keeps_its_group_and_mode() {
        let dir = tempfile::tempdir().unwrap();
        let (original, copy) = (dir.path().join("ca.pem"), dir.path().join(COPY));
        fs::write(&original, "old").unwrap();
        assert!(!refresh(&original, &copy).unwrap() && !copy.exists(), "the attempt has ended");
        fs::write(&copy, "old").unwrap();
        fs::set_permissions(&copy, fs::Permissions::from_mode(0o640)).unwrap();
        // Only root can choose any group.
        let _ = std::os::unix::fs::chown(&copy, None, Some(4242));
        let group = copy.metadata().unwrap().gid();
        for (content, is_replaced, expected) in
            [("old", false, "old"), ("", false, "old"), ("new", true, "new")]
        {
            fs::write(&original, content).unwrap();
            assert_eq!(refresh(&original, &copy).unwrap(), is_replaced);
            assert_eq!(fs::read_to_string(&copy).unwrap(), expected);
        }
        let metadata = copy.metadata().unwrap();
        assert_eq!((metadata.gid(), metadata.mode() & 0o777), (group, 0o640));
    }
}
