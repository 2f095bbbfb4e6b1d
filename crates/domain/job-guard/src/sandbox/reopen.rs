//! Lets a job under Landlock read a permitted file after the host has replaced it by a rename.
//!
//! A Landlock rule belongs to an inode, and a rule for `/etc` would open all of it. So a seccomp filter reports the job's
//! read-only opens to a thread of init. If the path is one of the listed files, the thread opens its own copy of that
//! path and passes the descriptor. Every other open continues in the kernel, where Landlock decides.

use std::ffi::CString;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;
use std::sync::mpsc;
use std::{io, mem, thread};

use libc::{
    BPF_JEQ, BPF_JSET, BPF_RET, seccomp_notif, seccomp_notif_addfd, seccomp_notif_resp, sock_filter,
    sock_fprog,
};
use rustix::fs::{FileType, Mode, OFlags, fstat, open};
use rustix::ioctl::{Opcode, opcode};

use super::seccomp::{ARCH, ARCHITECTURE, FIRST_ARGUMENT, NUMBER, jump, load, statement};

// From linux/seccomp.h.
const RECEIVE: Opcode = opcode::read_write::<seccomp_notif>(b'!', 0);
const RESPOND: Opcode = opcode::read_write::<seccomp_notif_resp>(b'!', 1);
const ADD_DESCRIPTOR: Opcode = opcode::write::<seccomp_notif_addfd>(b'!', 3);

/// The number of `open`, which musl calls where it exists.
#[cfg(any(target_arch = "x86_64", target_arch = "powerpc64"))]
const OPEN: libc::c_long = libc::SYS_open;
#[cfg(not(any(target_arch = "x86_64", target_arch = "powerpc64")))]
const OPEN: libc::c_long = -1;

/// An open with one of these flags is not a plain read.
const OTHER_USES: libc::c_int = libc::O_WRONLY
    | libc::O_RDWR
    | libc::O_CREAT
    | libc::O_TRUNC
    | libc::O_DIRECTORY
    | libc::O_PATH
    | libc::O_NOFOLLOW;

fn filter(architecture: u32) -> [sock_filter; 12] {
    let (notify, allow, others) = (10, 11, OTHER_USES.unsigned_abs());
    [
        load(ARCH),
        jump(1, BPF_JEQ, architecture, 2, allow),
        load(NUMBER),
        jump(3, BPF_JEQ, libc::SYS_openat as u32, 4, 6),
        load(FIRST_ARGUMENT + 16),
        jump(5, BPF_JSET, others, allow, notify),
        load(NUMBER),
        jump(7, BPF_JEQ, OPEN as u32, 8, allow),
        load(FIRST_ARGUMENT + 8),
        jump(9, BPF_JSET, others, allow, notify),
        statement(BPF_RET, libc::SECCOMP_RET_USER_NOTIF),
        statement(BPF_RET, libc::SECCOMP_RET_ALLOW),
    ]
}

/// Installs the filter in the calling thread, and serves it from a new thread.
pub(super) fn start(files: &[PathBuf]) -> io::Result<()> {
    let files =
        files.iter().map(|file| CString::new(file.as_os_str().as_bytes())).collect::<Result<Vec<_>, _>>()?;
    let mut filter = filter(ARCHITECTURE.ok_or(io::ErrorKind::Unsupported)?);
    let (sender, receiver) = mpsc::channel();
    // First, so that this thread does not inherit the filter.
    thread::Builder::new().spawn(move || receiver.recv().map(|listener| serve(&listener, &files)))?;
    rustix::thread::set_no_new_privs(true)?;
    let program = sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER;
    // SAFETY: the program and its instructions live until the call returns; the kernel copies them.
    let listener =
        unsafe { libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &raw const program) };
    if listener < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the call returned a new descriptor, which is closed on exec.
    sender.send(unsafe { OwnedFd::from_raw_fd(listener as i32) }).map_err(io::Error::other)
}

/// Responds to opens until init exits. It does not allocate, because the thread that waits may hold the allocator's lock.
fn serve(listener: &OwnedFd, files: &[CString]) {
    loop {
        // SAFETY: the struct has only integers, and the kernel requires it to be zeroed.
        let mut call: seccomp_notif = unsafe { mem::zeroed() };
        // SAFETY: this request takes this struct. It fails if the caller was interrupted meanwhile.
        if unsafe { libc::ioctl(listener.as_raw_fd(), RECEIVE as _, &raw mut call) } < 0 {
            continue;
        }
        let descriptor = pass_file(listener, &call, files);
        let flags = if descriptor.is_some() { 0 } else { libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32 };
        let mut response =
            seccomp_notif_resp { id: call.id, val: descriptor.unwrap_or(0).into(), error: 0, flags };
        // SAFETY: as above.
        unsafe { libc::ioctl(listener.as_raw_fd(), RESPOND as _, &raw mut response) };
    }
}

/// Opens the file for the caller if it is one of `files`, and returns the caller's descriptor of it.
fn pass_file(listener: &OwnedFd, call: &seccomp_notif, files: &[CString]) -> Option<i32> {
    let path_at = usize::from(libc::c_long::from(call.data.nr) == libc::SYS_openat);
    let (address, flags) = (call.data.args[path_at], call.data.args[path_at + 1]);
    let mut path = [0_u8; 512];
    let local = libc::iovec { iov_base: path.as_mut_ptr().cast(), iov_len: path.len() };
    let remote = libc::iovec { iov_base: address as *mut _, iov_len: path.len() };
    // SAFETY: `local` describes `path`. The kernel checks the other address, and stops at an unmapped page.
    let length = unsafe {
        libc::process_vm_readv(call.pid.cast_signed(), &raw const local, 1, &raw const remote, 1, 0)
    };
    let path = path.get(..usize::try_from(length).ok()?)?;
    // The job can change its memory at any time, so its text only selects one of ours.
    let file = files.iter().find(|file| path.starts_with(file.as_bytes_with_nul()))?;
    let file =
        open(file.as_c_str(), OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK, Mode::empty()).ok()?;
    if FileType::from_raw_mode(fstat(&file).ok()?.st_mode) != FileType::RegularFile {
        return None;
    }
    let newfd_flags = flags as u32 & libc::O_CLOEXEC.unsigned_abs();
    let add = seccomp_notif_addfd {
        id: call.id,
        flags: 0,
        srcfd: file.as_raw_fd().unsigned_abs(),
        newfd: 0,
        newfd_flags,
    };
    // SAFETY: this request takes this struct.
    Some(unsafe { libc::ioctl(listener.as_raw_fd(), ADD_DESCRIPTOR as _, &raw const add) })
        .filter(|fd| *fd >= 0)
}
