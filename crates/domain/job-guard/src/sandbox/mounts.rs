//! Builds a job's root file system in init's mount namespace, and detaches the host's.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use libc::{MS_BIND, MS_NODEV, MS_NOEXEC, MS_NOSUID, MS_PRIVATE, MS_RDONLY, MS_REC, MS_REMOUNT, c_ulong};
use rustix::fs::Mode;
use rustix::process::{pivot_root, umask};

use super::{Bind, Root, open_without_links};
use crate::sys::{add_mount_flags, detach_mount, mount, unshare_ipc};

/// The paths of the job's temporary directory.
const TMP: [&str; 2] = ["/tmp", "/var/tmp"];
const SHARED_MEMORY: &str = "/dev/shm";
/// The mounts that are no binds, and whether each is writable. `/proc` is not, because user 0 can write the kernel's
/// settings without any capability.
const OWN_MOUNTS: [(&str, bool); 5] =
    [("/", false), ("/proc", false), (SHARED_MEMORY, true), (TMP[0], true), (TMP[1], true)];

/// Makes `root` the root of this process. `memory_bytes` bounds `/dev/shm`.
pub(super) fn enter(root: &Root, memory_bytes: Option<u64>) -> Result<(), String> {
    // The job's user must be able to traverse the directories that are created here.
    let mask = umask(Mode::from_raw_mode(0o022));
    // Private, so that a later mount on the host does not appear inside with its own flags.
    mount(Path::new("none"), Path::new("/"), "", MS_REC | MS_PRIVATE, "")
        .map_err(failed("make private", Path::new("/")))?;
    unshare_ipc().map_err(|e| format!("failed to create an IPC namespace: {e}"))?;
    root.mount_own(memory_bytes)?;
    // Before the binds: afterwards a path could lead into a directory of the host.
    root.create_entries()?;
    // This needs Linux 5.12. Without it, the mounts are restricted one by one, which costs three times as much.
    let is_restricted = restrict_own_mounts().is_ok();
    for bind in &root.binds {
        mount_bind(bind).map_err(failed("bind", &bind.path))?;
        if is_restricted {
            add_mount_flags(
                &inside(&bind.path),
                restrictions(&bind.path, bind.is_writable),
                libc::AT_RECURSIVE,
            )
            .map_err(failed("restrict the mount", &bind.path))?;
        }
    }
    if !is_restricted {
        root.restrict_listed_mounts()?;
    }
    switch_root().map_err(failed("change the root to", &root.staging))?;
    umask(mask);
    Ok(())
}

/// Returns the path of a job's file while its root is assembled. It is relative, because the kernel would otherwise walk
/// down to the attempt's directory for each of several hundred calls.
fn inside(path: &Path) -> PathBuf {
    Path::new(".").join(path.strip_prefix("/").unwrap_or(path))
}

fn mount_bind(bind: &Bind) -> io::Result<()> {
    let opened = bind.is_replaceable.then(|| open_without_links(&bind.path)).transpose()?;
    let pinned = opened.as_ref().map(|opened| PathBuf::from(format!("/proc/self/fd/{}", opened.as_raw_fd())));
    mount(pinned.as_ref().unwrap_or(&bind.path), &inside(&bind.path), "", MS_BIND | MS_REC, "")
}

/// Returns the flags that the job's mount at `path` must have.
fn restrictions(path: &Path, is_writable: bool) -> c_ulong {
    MS_NOSUID | if is_writable { 0 } else { MS_RDONLY } | if path.starts_with("/dev") { 0 } else { MS_NODEV }
}

/// Restricts [`OWN_MOUNTS`]. It must precede the binds, which can cover them.
fn restrict_own_mounts() -> io::Result<()> {
    OWN_MOUNTS.into_iter().try_for_each(|(path, is_writable)| {
        let path = Path::new(path);
        add_mount_flags(&inside(path), restrictions(path, is_writable), 0)
    })
}

impl Root {
    /// Mounts the file systems that belong to this job alone, and makes its root the working directory.
    fn mount_own(&self, memory_bytes: Option<u64>) -> Result<(), String> {
        let at = |path: &str, source: &Path, kind: &str, flags: c_ulong, options: &str| {
            let target = inside(Path::new(path));
            let mounted =
                fs::create_dir_all(&target).and_then(|()| mount(source, &target, kind, flags, options));
            mounted.map_err(failed("mount", Path::new(path)))
        };
        let (tmpfs, flags) = (Path::new("tmpfs"), MS_NOSUID | MS_NODEV);
        fs::create_dir_all(&self.staging)
            .and_then(|()| mount(tmpfs, &self.staging, "tmpfs", flags, "mode=0755"))
            .and_then(|()| std::env::set_current_dir(&self.staging))
            .map_err(failed("mount", Path::new("/")))?;
        at("/proc", Path::new("proc"), "proc", flags | MS_NOEXEC, "")?;
        let size = memory_bytes.map(|bytes| format!(",size={bytes}")).unwrap_or_default();
        at(SHARED_MEMORY, tmpfs, "tmpfs", flags, &format!("mode=1777{size}"))?;
        TMP.iter().try_for_each(|path| at(path, &self.tmp, "", MS_BIND, ""))
    }

    /// Creates the mount points, the generated files and the links.
    fn create_entries(&self) -> Result<(), String> {
        let create = |path: &Path, make: &dyn Fn(&Path) -> io::Result<()>| {
            let at = inside(path);
            let made = make(&at).or_else(|error| match at.parent() {
                Some(parent) if error.kind() == io::ErrorKind::NotFound => {
                    fs::create_dir_all(parent).and_then(|()| make(&at))
                }
                _ => Err(error),
            });
            made.or_else(|e| if e.kind() == io::ErrorKind::AlreadyExists { Ok(()) } else { Err(e) })
                .map_err(failed("create", path))
        };
        for bind in &self.binds {
            match bind.path.is_dir() {
                true => create(&bind.path, &|at| fs::create_dir(at))?,
                false => create(&bind.path, &|at| File::create_new(at).map(drop))?,
            }
        }
        for (path, content) in &self.files {
            create(path, &|at| fs::write(at, content))?;
        }
        self.links.iter().try_for_each(|(path, target)| create(path, &|at| symlink(target, at)))
    }

    /// Makes every mount read-only that is not meant to be writable, including those that came with a bind.
    fn restrict_listed_mounts(&self) -> Result<(), String> {
        let table = Path::new("/proc/self/mountinfo");
        let lines = fs::read(table).map_err(failed("read", table))?;
        let mut is_found = false;
        for point in lines.split(|byte| *byte == b'\n').filter_map(mount_point) {
            let Ok(path) = point.strip_prefix(&self.staging) else { continue };
            is_found = true;
            let path = Path::new("/").join(path);
            let bind = self.binds.iter().rfind(|bind| path.starts_with(&bind.path));
            let is_own =
                || OWN_MOUNTS.iter().any(|(own, is_writable)| *is_writable && path == Path::new(own));
            let is_writable = bind.map_or_else(is_own, |bind| bind.is_writable);
            match remount(&point, restrictions(&path, is_writable)) {
                // A nested mount that is covered by another one, or that init cannot reach. Neither can the job.
                Err(e)
                    if bind.is_some_and(|bind| bind.path != path)
                        && matches!(e.raw_os_error(), Some(libc::ENOENT | libc::EINVAL | libc::EACCES)) => {}
                other => other.map_err(failed("restrict the mount", &path))?,
            }
        }
        is_found.then_some(()).ok_or_else(|| format!("{} does not list the job's root", table.display()))
    }
}

/// Adds flags to one mount. It keeps its restrictions, which a user namespace may not clear.
fn remount(point: &Path, flags: c_ulong) -> io::Result<()> {
    // statvfs reports these three with the values of the mount flags.
    let kept = rustix::fs::statvfs(point)?.f_flag.bits() as c_ulong & (MS_RDONLY | MS_NODEV | MS_NOEXEC);
    mount(Path::new("none"), point, "", MS_REMOUNT | MS_BIND | kept | flags, "")
}

/// Makes the working directory the root.
fn switch_root() -> io::Result<()> {
    // This stacks the old root on the new one, from where it is detached.
    pivot_root(".", ".")?;
    detach_mount(c".")?;
    std::env::set_current_dir("/")
}

/// Returns the mount point in a line of `mountinfo`, which escapes some bytes as `\OOO`.
fn mount_point(line: &[u8]) -> Option<PathBuf> {
    let mut parts = line.split(|byte| *byte == b' ').nth(4)?.split(|byte| *byte == b'\\');
    let mut path = parts.next()?.to_vec();
    for part in parts {
        let (octal, rest) = part.split_at_checked(3)?;
        path.push(u8::from_str_radix(std::str::from_utf8(octal).ok()?, 8).ok()?);
        path.extend(rest);
    }
    Some(OsString::from_vec(path).into())
}

fn failed(action: &str, path: &Path) -> impl FnOnce(io::Error) -> String {
    move |error| format!("failed to {action} {}: {error}", path.display())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaped_mount_points_are_decoded() {
        let line = br"36 35 98:0 /src /a\040b/c\134d rw,noatime - ext4 /dev/root rw";
        assert_eq!(mount_point(line), Some(r"/a b/c\d".into()));
        assert_eq!(mount_point(b""), None);
    }
}
