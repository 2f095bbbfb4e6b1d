//! Wraps the system calls of the job guard that have no safe wrapper in `rustix`.

use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::ptr;
use std::time::Duration;

use rustix::process::Pid;

/// Signals that a terminal, a shell or a service manager sends to a whole group.
const ORDINARY: [libc::c_int; 5] = [libc::SIGTERM, libc::SIGINT, libc::SIGHUP, libc::SIGQUIT, libc::SIGPIPE];

/// Ignores [`ORDINARY`] signals.
pub(crate) fn ignore_ordinary_signals() -> io::Result<()> {
    ORDINARY.iter().try_for_each(|signal| set_handler(*signal, libc::SIG_IGN))
}

/// Restores the default signal handling for the program. It runs between fork and exec, so it makes only
/// async-signal-safe calls.
pub(crate) fn reset_signals() -> io::Result<()> {
    ORDINARY.iter().try_for_each(|signal| set_handler(*signal, libc::SIG_DFL))?;
    // SAFETY: the set is initialised by sigemptyset before it is used.
    unsafe {
        let mut none = std::mem::zeroed();
        libc::sigemptyset(&mut none);
        check(libc::sigprocmask(libc::SIG_SETMASK, &none, ptr::null_mut()))
    }
}

/// Closes this process's stdout, and puts a copy of `fd` in its place.
pub(crate) fn replace_stdout(fd: BorrowedFd<'_>) -> io::Result<()> {
    // SAFETY: both descriptors are open, and no Rust value owns stdout.
    check(unsafe { libc::dup2(fd.as_raw_fd(), libc::STDOUT_FILENO) })
}

fn set_handler(signal: libc::c_int, handler: libc::sighandler_t) -> io::Result<()> {
    // SAFETY: SIG_IGN and SIG_DFL run no code of ours.
    if unsafe { libc::signal(signal, handler) } == libc::SIG_ERR {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}

fn check(result: libc::c_int) -> io::Result<()> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

fn term_and_child() -> libc::sigset_t {
    // SAFETY: sigemptyset initialises the set; the other two calls change it.
    unsafe {
        let mut set = std::mem::zeroed();
        libc::sigemptyset(&mut set);
        libc::sigaddset(&mut set, libc::SIGTERM);
        libc::sigaddset(&mut set, libc::SIGCHLD);
        set
    }
}

/// Blocks SIGTERM and SIGCHLD, to be taken by [`next_signal`]; or unblocks them.
pub(crate) fn block_term_and_child(block: bool) -> io::Result<()> {
    let how = if block { libc::SIG_BLOCK } else { libc::SIG_UNBLOCK };
    // SAFETY: a valid set, no old set asked for.
    check(unsafe { libc::sigprocmask(how, &term_and_child(), ptr::null_mut()) })
}

/// Makes SIGTERM deliverable again in a process that inherited "ignored" (blocked signals that are ignored are
/// dropped).
pub(crate) fn accept_term() -> io::Result<()> {
    set_handler(libc::SIGTERM, libc::SIG_DFL)
}

/// Waits for SIGTERM or SIGCHLD, which must be blocked.
pub(crate) fn next_signal() -> libc::c_int {
    // SAFETY: a valid set; no details are asked for.
    unsafe { libc::sigwaitinfo(&term_and_child(), ptr::null_mut()) }
}

/// Sends SIGTERM to every other process of the PID namespace, if the caller is its init.
pub(crate) fn terminate_namespace() {
    if rustix::process::getpid().is_init() {
        // SAFETY: the call takes only numbers.
        unsafe { libc::kill(-1, libc::SIGTERM) };
    }
}

/// A timer on CLOCK_BOOTTIME, at whose expiry the kernel sends a signal to this process.
pub(crate) struct SignalTimer(libc::timer_t);

impl SignalTimer {
    /// Creates a timer that is not armed.
    pub(crate) fn new(signal: libc::c_int) -> io::Result<Self> {
        // SAFETY: zero is valid for every field.
        let mut event: libc::sigevent = unsafe { std::mem::zeroed() };
        event.sigev_notify = libc::SIGEV_SIGNAL;
        event.sigev_signo = signal;
        let mut id = ptr::null_mut();
        // SAFETY: both pointers are valid for the call.
        check(unsafe { libc::timer_create(libc::CLOCK_BOOTTIME, &raw mut event, &raw mut id) })?;
        Ok(Self(id))
    }

    /// Makes the timer expire once, at this time since boot.
    pub(crate) fn set(&self, at: Duration) -> io::Result<()> {
        // SAFETY: the struct has only integers, for which zero is valid.
        let mut value: libc::itimerspec = unsafe { std::mem::zeroed() };
        value.it_value.tv_sec = at.as_secs().try_into().map_err(io::Error::other)?;
        value.it_value.tv_nsec = at.subsec_nanos().into();
        // SAFETY: the timer exists, and the pointer is valid for the call.
        check(unsafe { libc::timer_settime(self.0, libc::TIMER_ABSTIME, &raw const value, ptr::null_mut()) })
    }
}

impl Drop for SignalTimer {
    fn drop(&mut self) {
        // SAFETY: the timer exists, and is not used again.
        unsafe { libc::timer_delete(self.0) };
    }
}

/// Which side of a fork this is.
pub(crate) enum Forked {
    /// The parent, with the child's PID.
    Parent(Pid),
    /// The child.
    Child,
}

/// `CLONE_INTO_CGROUP` of linux/sched.h; the constant of libc is too narrow for it.
const CLONE_INTO_CGROUP: u64 = 0x2_0000_0000;

/// Forks with namespace flags. If `group` is given, the child starts in that v2 control group (Linux 5.7 and later),
/// which saves the 15 ms or more that moving a running process takes. This uses the raw system call, because a process
/// that creates a PID namespace with `unshare` can no longer start threads.
///
/// # Safety
/// The process must have a single thread: the child gets only the calling one, and locks held by others would
/// stay held.
pub(crate) unsafe fn fork_into(flags: libc::c_int, group: Option<BorrowedFd<'_>>) -> io::Result<Forked> {
    let pid = match group {
        // SAFETY: no stack is given, so the child runs on a copy of ours as after fork(); no pointers are passed.
        None => unsafe { libc::syscall(libc::SYS_clone, flags | libc::SIGCHLD, 0, 0, 0, 0) },
        // SAFETY: as above; the arguments are plain numbers, zero stands for "none", and they live until the return.
        Some(group) => unsafe {
            let mut args: libc::clone_args = std::mem::zeroed();
            args.flags = u64::from(flags.unsigned_abs()) | CLONE_INTO_CGROUP;
            args.exit_signal = u64::from(libc::SIGCHLD.unsigned_abs());
            args.cgroup = u64::from(group.as_raw_fd().unsigned_abs());
            libc::syscall(libc::SYS_clone3, &raw const args, size_of::<libc::clone_args>())
        },
    };
    // A failed call returns -1, which must not be converted to a `Pid`.
    match i32::try_from(pid) {
        Ok(0) => Ok(Forked::Child),
        Ok(pid) if pid > 0 => Pid::from_raw(pid).map(Forked::Parent).ok_or_else(io::Error::last_os_error),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Ends this process at once, without running anything of the process it was forked from.
pub(crate) fn exit_now(code: i32) -> ! {
    // SAFETY: _exit takes any number and does not return.
    unsafe { libc::_exit(code) }
}

/// Returns which descriptors are readable or have no writer. With `wait`, blocks until one of them is. An interrupted
/// call reports none.
pub(crate) fn readable<const N: usize>(of: [BorrowedFd<'_>; N], wait: bool) -> [bool; N] {
    let mut polls = of.map(|fd| libc::pollfd { fd: fd.as_raw_fd(), events: libc::POLLIN, revents: 0 });
    // SAFETY: N valid entries.
    let ready = unsafe { libc::poll(polls.as_mut_ptr(), N as libc::nfds_t, if wait { -1 } else { 0 }) };
    polls.map(|poll| ready > 0 && poll.revents != 0)
}

/// Returns true if the pipe has data, or no writer, within the timeout.
pub(crate) fn readable_within(pipe: BorrowedFd<'_>, timeout: Duration) -> bool {
    let mut poll = libc::pollfd { fd: pipe.as_raw_fd(), events: libc::POLLIN, revents: 0 };
    // SAFETY: one valid entry.
    unsafe { libc::poll(&mut poll, 1, timeout.as_millis().try_into().unwrap_or(libc::c_int::MAX)) > 0 }
}

/// True if every other end of the pipe is closed.
pub(crate) fn is_hung_up(pipe: BorrowedFd<'_>) -> bool {
    let mut poll = libc::pollfd { fd: pipe.as_raw_fd(), events: 0, revents: 0 };
    // SAFETY: one valid entry, no waiting.
    unsafe { libc::poll(&mut poll, 1, 0) > 0 && poll.revents & libc::POLLHUP != 0 }
}

/// Gives a new mount namespace a /proc that shows its own processes, and keeps our mounts out of the host's.
pub(crate) fn mount_own_proc() -> io::Result<()> {
    mount(Path::new("none"), Path::new("/"), "", libc::MS_REC | libc::MS_SLAVE, "")?;
    mount(
        Path::new("proc"),
        Path::new("/proc"),
        "proc",
        libc::MS_NOSUID | libc::MS_NODEV | libc::MS_NOEXEC,
        "",
    )
}

/// Calls mount(2). An empty `kind` or `options` means none.
pub(crate) fn mount(
    source: &Path,
    target: &Path,
    kind: &str,
    flags: libc::c_ulong,
    options: &str,
) -> io::Result<()> {
    let (source, target) =
        (CString::new(source.as_os_str().as_bytes())?, CString::new(target.as_os_str().as_bytes())?);
    let (kind, options) = (CString::new(kind)?, CString::new(options)?);
    let optional = |text: &CStr| if text.is_empty() { ptr::null() } else { text.as_ptr() };
    // SAFETY: all strings end with NUL and live until the call returns.
    check(unsafe {
        libc::mount(source.as_ptr(), target.as_ptr(), optional(&kind), flags, optional(&options).cast())
    })
}

/// Calls mount_setattr(2) to add flags to the mount at `target`, and with `AT_RECURSIVE` as `scope` to all mounts below it.
/// Only `MS_RDONLY`, `MS_NOSUID`, `MS_NODEV` and `MS_NOEXEC` are valid, because their attributes have the same values.
pub(crate) fn add_mount_flags(target: &Path, flags: libc::c_ulong, scope: libc::c_int) -> io::Result<()> {
    let target = CString::new(target.as_os_str().as_bytes())?;
    let attributes = libc::mount_attr { attr_set: flags as _, attr_clr: 0, propagation: 0, userns_fd: 0 };
    let (path, size) = (target.as_ptr(), size_of::<libc::mount_attr>());
    // SAFETY: the string ends with NUL, the size describes the attributes, and both live until the call returns.
    let result = unsafe {
        libc::syscall(libc::SYS_mount_setattr, libc::AT_FDCWD, path, scope, &raw const attributes, size)
    };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Detaches the mount at `target` and all mounts below it.
pub(crate) fn detach_mount(target: &CStr) -> io::Result<()> {
    // SAFETY: the string ends with NUL.
    check(unsafe { libc::umount2(target.as_ptr(), libc::MNT_DETACH) })
}

/// Gives this process its own System V IPC objects and POSIX message queues.
pub(crate) fn unshare_ipc() -> io::Result<()> {
    // SAFETY: this flag affects neither memory nor descriptors.
    check(unsafe { libc::unshare(libc::CLONE_NEWIPC) })
}

/// Keeps programs from inheriting this descriptor, unless it is a standard stream.
pub(crate) fn close_on_exec(descriptor: RawFd) {
    if descriptor > libc::STDERR_FILENO {
        // SAFETY: this only sets a flag, and fails if the descriptor is not open.
        unsafe { libc::fcntl(descriptor, libc::F_SETFD, libc::FD_CLOEXEC) };
    }
}

/// Runs `access` with the file system ids of another user. It affects only this thread, and only with privileges.
pub(crate) fn with_file_ids<T>(uid: u32, gid: u32, access: impl FnOnce() -> T) -> T {
    // SAFETY: these calls take and return plain numbers.
    let set = |uid, gid| unsafe { (libc::setfsuid(uid) as u32, libc::setfsgid(gid) as u32) };
    let (own_uid, own_gid) = set(uid, gid);
    let result = access();
    set(own_uid, own_gid);
    result
}

/// Returns the peak resident bytes of the largest reaped descendant, and the CPU time of all in milliseconds.
pub(crate) fn usage_of_children() -> Option<(u64, u64)> {
    // SAFETY: the struct has only integers, for which zero is valid.
    let mut usage: libc::rusage = unsafe { std::mem::zeroed() };
    // SAFETY: the pointer is valid for the call.
    check(unsafe { libc::getrusage(libc::RUSAGE_CHILDREN, &raw mut usage) }).ok()?;
    let millis = |time: libc::timeval| {
        Some(u64::try_from(time.tv_sec).ok()? * 1000 + u64::try_from(time.tv_usec).ok()? / 1000)
    };
    Some((u64::try_from(usage.ru_maxrss).ok()? << 10, millis(usage.ru_utime)? + millis(usage.ru_stime)?))
}
