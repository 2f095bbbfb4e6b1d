//! Simulates slow disks: a seccomp filter holds each sync (fsync or fdatasync) until this process lets it continue.
//!
//! `LD_PRELOAD` would not work, because etcd makes raw system calls. strace would stop every system call, which on two
//! cores adds more latency to a put than a sync of 100 ms does.

use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd};
use std::sync::{Arc, OnceLock, Weak, mpsc};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use anyhow::Context as _;

const POLL_TIMEOUT_MS: i32 = 200;

/// Controls the sync delay of all processes that one thread starts. Their syncs fail once this value is dropped.
pub struct SlowDisks(Arc<OnceLock<Duration>>);

impl SlowDisks {
    /// Installs the filter on the calling thread for the rest of that thread's life. Call it at most once per thread.
    pub fn install() -> anyhow::Result<Self> {
        let listener =
            install_filter().context("installing a seccomp filter, which needs Linux 5.19 or newer")?;
        let disks = Self(Arc::default());
        let delay = Arc::downgrade(&disks.0);
        thread::spawn(move || hold_syncs(&listener, &delay));
        Ok(disks)
    }

    /// From now on, every sync takes this much longer. Only the first call has an effect.
    pub fn slow_down(&self, delay: Duration) {
        self.0.get_or_init(|| delay);
    }
}

/// Returns the descriptor on which the kernel reports each sync.
fn install_filter() -> io::Result<OwnedFd> {
    // `k` is the operand. If a comparison is true, the filter skips `jt` instructions, and so reaches the notification.
    let instruction = |code: u32, k: u32, jt: u8| libc::sock_filter { code: code as u16, jt, jf: 0, k };
    let mut filter = [
        instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0), // Loads the system call's number.
        instruction(libc::BPF_JMP | libc::BPF_JEQ, libc::SYS_fsync as u32, 2),
        instruction(libc::BPF_JMP | libc::BPF_JEQ, libc::SYS_fdatasync as u32, 1),
        instruction(libc::BPF_RET, libc::SECCOMP_RET_ALLOW, 0),
        instruction(libc::BPF_RET, libc::SECCOMP_RET_USER_NOTIF, 0),
    ];
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    // Without `WAIT_KILLABLE_RECV`, a signal would restart a sync and its delay.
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

/// Receives each sync from the kernel, until [`SlowDisks`] is dropped. A second thread releases the sync after the delay.
fn hold_syncs(listener: &OwnedFd, delay: &Weak<OnceLock<Duration>>) {
    let fd = listener.as_raw_fd();
    thread::scope(|scope| {
        let (sender, held) = mpsc::channel::<(Instant, u64)>();
        scope.spawn(move || {
            for (release_at, id) in held {
                sleep(release_at.saturating_duration_since(Instant::now()));
                let flags = libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32;
                let mut response = libc::seccomp_notif_resp { id, val: 0, error: 0, flags };
                // SAFETY: the argument has the request's type. The call fails only if the process was killed.
                unsafe { libc::ioctl(fd, libc::SECCOMP_IOCTL_NOTIF_SEND, &raw mut response) };
            }
        });
        while let Some(delay) = delay.upgrade() {
            let mut ready = libc::pollfd { fd, events: libc::POLLIN, revents: 0 };
            // SAFETY: the struct holds only integers, and the kernel requires that they are zero.
            let mut sync: libc::seccomp_notif = unsafe { std::mem::zeroed() };
            // SAFETY: each pointer is to one value of the type that the call expects.
            let is_received = unsafe {
                libc::poll(&raw mut ready, 1, POLL_TIMEOUT_MS) == 1
                    && libc::ioctl(fd, libc::SECCOMP_IOCTL_NOTIF_RECV, &raw mut sync) == 0
            };
            if is_received {
                let _ = sender.send((Instant::now() + delay.get().copied().unwrap_or_default(), sync.id));
            }
        }
    });
}
