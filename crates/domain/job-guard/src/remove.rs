//! Deletes a directory tree that a job could write to.
//!
//! Unlike `remove_dir_all`, this handles directories that the job made inaccessible, and needs neither stack nor
//! descriptors in proportion to the depth: it moves each nested directory to the top before it empties it.

use std::ffi::CString;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::{fs, io};

use rustix::fs::{AtFlags, CWD, Dir, Mode, OFlags, chmodat, openat, renameat, unlinkat};
use rustix::io::Errno;
use rustix::path::Arg;

/// Deletes the directory `path` and its content without following symbolic links. A missing one is no error.
pub fn remove_tree(path: &Path) -> io::Result<()> {
    let top = match open(CWD, path) {
        Err(Errno::NOENT) => return Ok(()),
        // Such as a path below a file, which a run can configure.
        Err(Errno::NOTDIR | Errno::LOOP | Errno::NAMETOOLONG | Errno::ACCESS)
            if path.symlink_metadata().is_err() =>
        {
            return Ok(());
        }
        Err(Errno::NOTDIR | Errno::LOOP) => return fs::remove_file(path),
        other => other?,
    };
    let mut pending = unlink_files(&top)?;
    while let Some(name) = pending.pop() {
        let dir = open(&top, name.as_c_str())?;
        for nested in unlink_files(&dir)? {
            let moved = CString::new(format!("{:032x}", rand::random::<u128>()))?;
            make_accessible(&dir, nested.as_c_str());
            match renameat(&dir, nested.as_c_str(), &top, moved.as_c_str()) {
                // A rename can need a free block, and deleting is how a full disk gets one.
                Err(Errno::NOSPC | Errno::DQUOT) => return fs::remove_dir_all(path),
                other => other?,
            }
            pending.push(moved);
        }
        unlinkat(&top, name.as_c_str(), AtFlags::REMOVEDIR)?;
    }
    fs::remove_dir(path)
}

/// Lists a directory that an ended job could write to, and makes its entries deletable. It fails for a symbolic link.
pub fn entries_of_job_dir(path: &Path) -> io::Result<fs::ReadDir> {
    open(CWD, path)?;
    fs::read_dir(path)
}

fn open(parent: impl AsFd, name: impl Arg + Copy) -> Result<OwnedFd, Errno> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    make_accessible(&parent, name);
    openat(&parent, name, flags, Mode::empty())
}

fn make_accessible(parent: impl AsFd, name: impl Arg + Copy) {
    // chmod follows links. Root, the only user with more rights than a job, does not need it.
    let is_directory = rustix::fs::statat(&parent, name, AtFlags::SYMLINK_NOFOLLOW)
        .is_ok_and(|stat| rustix::fs::FileType::from_raw_mode(stat.st_mode).is_dir());
    if is_directory && !rustix::process::geteuid().is_root() {
        let _ = chmodat(&parent, name, Mode::RWXU, AtFlags::empty());
    }
}

/// Deletes every entry of `dir` that is not a directory, and returns the names of the others.
fn unlink_files(dir: &OwnedFd) -> io::Result<Vec<CString>> {
    let mut directories = Vec::new();
    for entry in Dir::read_from(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        if name == c"." || name == c".." {
            continue;
        }
        match unlinkat(dir, name, AtFlags::empty()) {
            Ok(()) | Err(Errno::NOENT) => {}
            Err(Errno::ISDIR) => directories.push(name.to_owned()),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(directories)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn a_deep_or_locked_tree_is_deleted_and_its_links_are_not_followed() {
        let scratch = tempfile::tempdir().unwrap();
        let (tree, outside) = (scratch.path().join("tree"), scratch.path().join("outside"));
        fs::create_dir_all(tree.join("locked/inner")).unwrap();
        fs::create_dir(&outside).unwrap();
        fs::write(outside.join("file"), "kept").unwrap();
        symlink(&outside, tree.join("locked/link")).unwrap();
        fs::set_permissions(tree.join("locked"), fs::Permissions::from_mode(0o000)).unwrap();
        let mut dir = open(CWD, tree.as_path()).unwrap();
        for _ in 0..2000 {
            rustix::fs::mkdirat(&dir, "d", Mode::RWXU).unwrap();
            dir = open(&dir, "d").unwrap();
        }
        drop(dir);
        // A stack on which a recursive deletion of this tree overflows.
        let path = tree.clone();
        let thread = std::thread::Builder::new().stack_size(128 << 10).spawn(move || remove_tree(&path));
        thread.unwrap().join().unwrap().unwrap();
        assert!(!tree.exists() && outside.join("file").exists());
        for missing in [tree, outside.join("file/below"), outside.join("n".repeat(300))] {
            remove_tree(&missing).unwrap();
        }
    }
}
