//! Holds chosen system calls of child processes until this process lets them continue, with a seccomp filter.
//!
//! `LD_PRELOAD` would not work, because etcd makes raw system calls. strace would stop every system call, which on two
//! cores adds more latency to a put than a sync of 100 ms does.

use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd};

use anyhow::Context as _;

const POLL_TIMEOUT_MS: i32 = 200;

/// Receives the held calls. They fail once this value is dropped.
pub(crate) struct Listener(OwnedFd);

impl Listener {
    /// Holds both `calls` of the calling thread, and of the threads and processes that it starts, for the rest of their
    /// lives. A call whose third argument is below `min_length` is not held. Call this at most once per thread.
    pub(crate) fn install(calls: [libc::c_long; 2], min_length: u32) -> anyhow::Result<Self> {
        let listener = install_filter(calls, min_length);
        listener.map(Self).context("installing a seccomp filter, which needs Linux 5.19 or newer")
    }

    /// Returns the next held call, or `None` after a short time without one.
    pub(crate) fn receive(&self) -> Option<libc::seccomp_notif> {
        let fd = self.0.as_raw_fd();
        let mut ready = libc::pollfd { fd, events: libc::POLLIN, revents: 0 };
        // SAFETY: the struct holds only integers, and the kernel requires that they are zero.
        let mut call: libc::seccomp_notif = unsafe { std::mem::zeroed() };
        // SAFETY: each pointer is to one value of the type that the call expects.
        let is_received = unsafe {
            libc::poll(&raw mut ready, 1, POLL_TIMEOUT_MS) == 1
                && ready.revents & libc::POLLIN != 0
                && libc::ioctl(fd, libc::SECCOMP_IOCTL_NOTIF_RECV, &raw mut call) == 0
        };
        is_received.then_some(call)
    }

    /// Lets the held call with this id continue.
    pub(crate) fn release(&self, id: u64) {
        let flags = libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32;
        let mut response = libc::seccomp_notif_resp { id, val: 0, error: 0, flags };
        // SAFETY: the argument has the request's type. The call fails only if the process was killed.
        unsafe { libc::ioctl(self.0.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_SEND, &raw mut response) };
    }
}

fn install_filter(calls: [libc::c_long; 2], min_length: u32) -> io::Result<OwnedFd> {
    let low_half = if cfg!(target_endian = "big") { 4 } else { 0 };
    let third_argument = std::mem::offset_of!(libc::seccomp_data, args) + 2 * size_of::<u64>() + low_half;
    // `k` is the operand. A comparison skips `jt` instructions if it is true, and `jf` otherwise.
    let instruction = |code: u32, k: u32, jt: u8, jf: u8| libc::sock_filter { code: code as u16, jt, jf, k };
    let load = libc::BPF_LD | libc::BPF_W | libc::BPF_ABS;
    let mut filter = [
        instruction(load, 0, 0, 0), // The system call's number.
        instruction(libc::BPF_JMP | libc::BPF_JEQ, calls[0] as u32, 1, 0),
        instruction(libc::BPF_JMP | libc::BPF_JEQ, calls[1] as u32, 0, 2),
        instruction(load, third_argument as u32, 0, 0),
        instruction(libc::BPF_JMP | libc::BPF_JGE, min_length, 1, 0),
        instruction(libc::BPF_RET, libc::SECCOMP_RET_ALLOW, 0, 0),
        instruction(libc::BPF_RET, libc::SECCOMP_RET_USER_NOTIF, 0, 0),
    ];
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    // Without `WAIT_KILLABLE_RECV`, a signal would restart a call and its delay.
    let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER | libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV;
    // SAFETY: `program` and `filter` outlive the call, and nothing else owns the descriptor that it returns.
    unsafe {
        libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1_usize, 0_usize, 0_usize, 0_usize);
        match libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &raw const program) {
            -1 => Err(io::Error::last_os_error()),
            descriptor => Ok(OwnedFd::from_raw_fd(descriptor as i32)),
        }
    }
}
