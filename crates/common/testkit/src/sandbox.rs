//! Makes files that sandboxed jobs can use. Under root, a job runs as another user.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use crate::lacks_namespaces;

/// Creates a directory that every user can read, for programs. Jobs must not be able to replace those.
pub fn readable_directory() -> TempDir {
    directory(0o755)
}

/// Creates a directory that every user can write to. Pass it to [`crate::ClusterOptions::share`].
pub fn writable_directory() -> TempDir {
    directory(0o777)
}

fn directory(mode: u32) -> TempDir {
    let directory = tempfile::Builder::new().prefix("metastore-").tempdir().expect("a temporary directory");
    fs::set_permissions(directory.path(), Permissions::from_mode(mode)).expect("its mode can be set");
    directory
}

/// Writes a script that every user can run.
pub fn write_program(path: &Path, script: &str) {
    fs::write(path, script).expect("the directory can be written");
    fs::set_permissions(path, Permissions::from_mode(0o755)).expect("its mode can be set");
}

/// Creates a named pipe that every user can open.
pub fn make_fifo(path: &Path) {
    let status = Command::new("mkfifo").args(["-m", "666"]).arg(path).status().expect("mkfifo starts");
    assert!(status.success(), "failed to create {}", path.display());
}

/// Returns true, after a [`crate::skip()`], if this machine does not allow the complete sandbox.
#[must_use]
pub fn is_unavailable() -> bool {
    let is_root = fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0);
    let user = if is_root { "--setuid=65534" } else { "--map-root-user" };
    lacks_namespaces(&["unshare", user, "--mount", "--pid", "--ipc", "--fork", "--mount-proc"])
}
