//! Replaces a file atomically and durably.
//!
//! The replica's storage writes through its simulated disk instead, and the job guard has its own protocol.

use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use tempfile::Builder;

/// Lets `write` fill a new file, and renames it to `path`. Readers see the old content or all of the new, also after a crash.
///
/// The file is created with `mode`, less the umask. `write` may change its mode and owner. A crash can leave the new
/// file in the same directory, as `.RANDOM.tmp`.
pub fn replace(path: &Path, mode: u32, write: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<()> {
    replace_through(Builder::new().prefix(".").suffix(".tmp"), path, mode, write)
}

/// Like [`replace`], for a secret or large file that has only one writer at a time. The new file is always `.NAME.tmp`,
/// so the next call deletes what a crash has left.
pub fn replace_as_sole_writer(
    path: &Path,
    mode: u32,
    write: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    let name = format!(".{}.tmp", path.file_name().unwrap_or_default().display());
    // If a leftover cannot be deleted, creating the new file fails.
    _ = std::fs::remove_file(path.with_file_name(&name));
    replace_through(Builder::new().prefix(&name).rand_bytes(0), path, mode, write)
}

fn replace_through(
    temporary: &mut Builder<'_, '_>,
    path: &Path,
    mode: u32,
    write: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let directory = path.parent().unwrap_or(&path);
    let mut file = temporary.permissions(Permissions::from_mode(mode)).tempfile_in(directory)?;
    write(file.as_file_mut())?;
    file.as_file().sync_all()?;
    file.persist(&path)?;
    File::open(directory)?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::Write as _;

    use super::*;

    #[test]
    fn a_file_is_replaced_whole_or_not_at_all() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        fs::write(&path, "old").unwrap();
        let failed =
            replace(&path, 0o600, |file| file.write_all(b"ne").and(Err(io::Error::other("disk full"))));
        assert_eq!(failed.unwrap_err().to_string(), "disk full");
        assert_eq!(fs::read_to_string(&path).unwrap(), "old");

        replace(&path, 0o600, |file| file.write_all(b"new")).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "new");
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_sole_writer_deletes_what_a_crash_has_left() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        fs::write(dir.path().join(".key.tmp"), "a retired key").unwrap();

        replace_as_sole_writer(&path, 0o600, |file| file.write_all(b"new")).unwrap();

        assert_eq!(fs::read_to_string(&path).unwrap(), "new");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
