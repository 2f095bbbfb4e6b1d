//! Creates the directories of an application's state with mode 0700. Flink writes secrets into them, and would create
//! them with its umask, which also applies to the job's own files.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::{AtFlags, Gid, Mode, OFlags, Uid, fchmod, fchown, fstat, mkdirat, open, openat, unlinkat};
use rustix::io::Errno;
use rustix::process::geteuid;

use crate::config::sandbox::Account;

const DIRECTORY: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);

/// Who a job runs as, if that is not the node's user.
#[derive(Clone, Copy)]
pub(super) struct JobUser<'a> {
    pub account: &'a Account,
    /// True if jobs may write to the whole root, and so to the directories between it and an application's.
    pub shares_root: bool,
}

/// Creates `dir`, which is below `root`. If it exists, only the rights of other accounts are removed, so that an operator
/// can open it to a group. No link below `root` is followed, because a job may have made it.
pub(super) fn create(root: &Path, dir: &Path, user: Option<JobUser<'_>>) -> io::Result<()> {
    let relative = dir.strip_prefix(root).map_err(io::Error::other)?;
    std::fs::create_dir_all(root)?;
    let mut parent = open(root, DIRECTORY, Mode::empty())?;
    for name in relative.parent().unwrap_or(Path::new("")) {
        let owner = user.filter(|user| user.shares_root).map(|user| user.account);
        parent = create_in(&parent, Path::new(name), Mode::from_raw_mode(0o777), owner)?;
    }
    let name = Path::new(relative.file_name().ok_or(io::ErrorKind::InvalidInput)?);
    let owner = user.map(|user| user.account);
    let own = create_in(&parent, name, Mode::RWXU, owner)?;
    let found = fstat(&own)?;
    // A node that died between the two steps of `create_in` has left it like this.
    if let Some(account) = owner.filter(|_| found.st_uid == geteuid().as_raw()) {
        give_to(&own, account)?;
    }
    let mode = Mode::from_raw_mode(found.st_mode);
    if mode.intersects(Mode::RWXO) {
        fchmod(&own, mode - Mode::RWXO)?;
    }
    Ok(())
}

/// Opens a directory, after creating it if it is missing.
fn create_in(parent: &OwnedFd, name: &Path, mode: Mode, owner: Option<&Account>) -> Result<OwnedFd, Errno> {
    let is_new = match mkdirat(parent, name, mode) {
        Ok(()) => true,
        Err(Errno::EXIST) => false,
        Err(error) => return Err(error),
    };
    let dir = openat(parent, name, DIRECTORY | OFlags::NOFOLLOW, Mode::empty())?;
    if let Some(account) = owner.filter(|_| is_new) {
        // NFS may deny this to root. The job could not use the directory then, but may be able to create its own.
        give_to(&dir, account).inspect_err(|_| _ = unlinkat(parent, name, AtFlags::REMOVEDIR))?;
    }
    Ok(dir)
}

fn give_to(dir: &OwnedFd, account: &Account) -> Result<(), Errno> {
    fchown(dir, Some(Uid::from_raw(account.uid)), Some(Gid::from_raw(account.gid)))
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    #[test]
    fn a_directory_is_closed_to_other_accounts_but_not_through_a_link() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        let mode = |name: &str| path(name).metadata().unwrap().permissions().mode() & 0o777;
        create(root.path(), &path("runs/new"), None).unwrap();
        assert_eq!(mode("runs/new"), 0o700);

        for name in ["runs/old", "elsewhere"] {
            fs::create_dir(path(name)).unwrap();
            fs::set_permissions(path(name), Permissions::from_mode(0o755)).unwrap();
        }
        create(root.path(), &path("runs/old"), None).unwrap();
        assert_eq!(mode("runs/old"), 0o750);

        symlink(path("elsewhere"), path("runs/link")).unwrap();
        assert!(create(root.path(), &path("runs/link"), None).is_err());
        assert_eq!(mode("elsewhere"), 0o755);
    }
}
