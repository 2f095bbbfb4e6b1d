//! Limits a job to a list of paths with Landlock, where the host allows neither a mount namespace nor another user.
//!
//! Landlock needs no privilege, so it works in an unprivileged container. It also denies tracing of processes outside
//! the job, which closes their environment, memory and descriptors in `/proc`.

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::ptr;

use libc::{SYS_landlock_add_rule, SYS_landlock_create_ruleset, SYS_landlock_restrict_self, c_long};
use rustix::fs::{FileType, Mode, OFlags, fstat, open};
use rustix::io::Errno;

use super::{Bind, open_without_links};

// From linux/landlock.h.
const CREATE_RULESET_VERSION: u32 = 1;
const RULE_PATH_BENEATH: u32 = 1;
const EXECUTE: u64 = 1;
const WRITE_FILE: u64 = 1 << 1;
const READ_FILE: u64 = 1 << 2;
const READ_DIR: u64 = 1 << 3;
/// The rights of ABI 1: the above, and those to create and remove directory entries.
const FIRST_RIGHTS: u64 = (1 << 13) - 1;
/// ABI 2. Without it, the kernel denies every rename and link between directories.
const REFER: u64 = 1 << 13;
/// ABI 3.
const TRUNCATE: u64 = 1 << 14;
/// ABI 6.
const SCOPE_SIGNAL: u64 = 1 << 1;

const READ_RIGHTS: u64 = EXECUTE | READ_FILE | READ_DIR;
/// The rights that a rule may grant on anything but a directory.
const FILE_RIGHTS: u64 = EXECUTE | WRITE_FILE | READ_FILE | TRUNCATE;

/// An older kernel accepts the fields that it does not know if they are zero.
#[repr(C)]
struct RulesetAttr {
    handled_access_fs: u64,
    handled_access_net: u64,
    scoped: u64,
}

#[repr(C, packed)]
struct PathBeneathAttr {
    allowed_access: u64,
    parent_fd: i32,
}

/// Rules that deny every path but the listed ones.
pub(super) struct Ruleset(OwnedFd);

impl Ruleset {
    /// Builds the strictest rules that the kernel supports.
    pub(super) fn new(paths: &[Bind]) -> Result<Self, String> {
        // SAFETY: with this flag the call reads no memory.
        let abi = checked(unsafe {
            libc::syscall(SYS_landlock_create_ruleset, ptr::null::<u8>(), 0_usize, CREATE_RULESET_VERSION)
        })
        .map_err(|e| format!("Landlock is not available: {e}"))?;
        let since = |version: c_long, bits: u64| if abi >= version { bits } else { 0 };
        let handled = FIRST_RIGHTS | since(2, REFER) | since(3, TRUNCATE);
        let attr =
            RulesetAttr { handled_access_fs: handled, handled_access_net: 0, scoped: since(6, SCOPE_SIGNAL) };
        // SAFETY: the pointer and the size describe `attr`.
        let fd = checked(unsafe {
            libc::syscall(SYS_landlock_create_ruleset, &raw const attr, size_of::<RulesetAttr>(), 0_u32)
        })
        .map_err(|e| format!("failed to create a Landlock ruleset: {e}"))?;
        // SAFETY: the call returned a new descriptor, which is closed on exec.
        let ruleset = Self(unsafe { OwnedFd::from_raw_fd(fd as i32) });
        for bind in paths {
            ruleset
                .allow(bind, handled)
                .map_err(|e| format!("failed to add a Landlock rule for {}: {e}", bind.path.display()))?;
        }
        Ok(ruleset)
    }

    fn allow(&self, bind: &Bind, handled: u64) -> io::Result<()> {
        let opened = match bind.is_replaceable {
            true => open_without_links(&bind.path),
            false => open(&bind.path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()),
        };
        let file = match opened {
            // The job could not reach it either.
            Err(Errno::NOENT | Errno::ACCESS) => return Ok(()),
            opened => opened?,
        };
        let kind = FileType::from_raw_mode(fstat(&file)?.st_mode);
        // A read-only mount leaves a device such as /dev/null writable, and so does this.
        let rights =
            if bind.is_writable || kind == FileType::CharacterDevice { handled } else { READ_RIGHTS };
        let allowed_access = if kind == FileType::Directory { rights } else { rights & FILE_RIGHTS };
        let rule = PathBeneathAttr { allowed_access, parent_fd: file.as_raw_fd() };
        // SAFETY: `rule` has the layout that this type of rule requires, and outlives the call.
        checked(unsafe {
            libc::syscall(
                SYS_landlock_add_rule,
                self.0.as_raw_fd(),
                RULE_PATH_BENEATH,
                &raw const rule,
                0_u32,
            )
        })
        .map(drop)
    }

    /// Restricts the calling thread, which must have `no_new_privs`. It does not allocate.
    pub(super) fn enforce(&self) -> io::Result<()> {
        // SAFETY: the call takes no pointer.
        checked(unsafe { libc::syscall(SYS_landlock_restrict_self, self.0.as_raw_fd(), 0_u32) }).map(drop)
    }
}

fn checked(result: c_long) -> io::Result<c_long> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}
