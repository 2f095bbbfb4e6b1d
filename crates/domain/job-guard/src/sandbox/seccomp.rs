//! Denies the few system calls that reach around a mount namespace.
//!
//! * A new user namespace would let a job mount its control group and raise its own limits.
//! * `clone3` can start a process in another control group, and a filter cannot read its flags. C libraries fall back
//!   to `clone` on `ENOSYS`.
//! * Kernel keyrings belong to a user or a session, which jobs share with each other and with the node.

use std::io;

use libc::{BPF_ABS, BPF_JEQ, BPF_JGE, BPF_JMP, BPF_JSET, BPF_LD, BPF_RET, BPF_W, sock_filter, sock_fprog};

/// `AUDIT_ARCH_*` of linux/audit.h. All of these are little-endian and pass the flags of `clone` first.
pub(super) const ARCHITECTURE: Option<u32> = if cfg!(target_arch = "x86_64") {
    Some(0xC000_003E)
} else if cfg!(all(target_arch = "aarch64", target_endian = "little")) {
    Some(0xC000_00B7)
} else if cfg!(target_arch = "riscv64") {
    Some(0xC000_00F3)
} else if cfg!(all(target_arch = "powerpc64", target_endian = "little")) {
    Some(0xC000_0015)
} else {
    None
};
/// The x32 ABI numbers its calls from here, under the architecture of x86-64.
const X32_CALLS: u32 = 0x4000_0000;

// Offsets in `struct seccomp_data`.
pub(super) const NUMBER: u32 = 0;
pub(super) const ARCH: u32 = 4;
pub(super) const FIRST_ARGUMENT: u32 = 16;

// Positions in the filter that jumps lead to.
const CHECK_FLAGS: u8 = 10;
const ALLOW: u8 = 12;
const DENY: u8 = 13;
const UNKNOWN: u8 = 14;

pub(super) fn statement(code: u32, k: u32) -> sock_filter {
    sock_filter { code: code as u16, jt: 0, jf: 0, k }
}

pub(super) fn load(offset: u32) -> sock_filter {
    statement(BPF_LD | BPF_W | BPF_ABS, offset)
}

/// A test at position `at`, which continues at one of two later positions.
pub(super) fn jump(at: u8, test: u32, k: u32, then: u8, otherwise: u8) -> sock_filter {
    sock_filter { jt: then - at - 1, jf: otherwise - at - 1, ..statement(BPF_JMP | test, k) }
}

fn filter(architecture: u32) -> [sock_filter; 15] {
    let fail = |errno: i32| statement(BPF_RET, libc::SECCOMP_RET_ERRNO | errno.unsigned_abs());
    let call = |at: u8, number: libc::c_long, then: u8| jump(at, BPF_JEQ, number as u32, then, at + 1);
    [
        load(ARCH),
        jump(1, BPF_JEQ, architecture, 2, UNKNOWN),
        load(NUMBER),
        jump(3, BPF_JGE, X32_CALLS, UNKNOWN, 4),
        call(4, libc::SYS_clone3, UNKNOWN),
        call(5, libc::SYS_keyctl, UNKNOWN),
        call(6, libc::SYS_add_key, UNKNOWN),
        call(7, libc::SYS_request_key, UNKNOWN),
        call(8, libc::SYS_clone, CHECK_FLAGS),
        jump(9, BPF_JEQ, libc::SYS_unshare as u32, CHECK_FLAGS, ALLOW),
        load(FIRST_ARGUMENT),
        jump(11, BPF_JSET, libc::CLONE_NEWUSER.unsigned_abs(), DENY, ALLOW),
        statement(BPF_RET, libc::SECCOMP_RET_ALLOW),
        fail(libc::EPERM),
        fail(libc::ENOSYS),
    ]
}

/// Installs the filter in the calling thread, which must have `no_new_privs`.
pub(super) fn install() -> io::Result<()> {
    let mut filter = filter(ARCHITECTURE.ok_or(io::ErrorKind::Unsupported)?);
    let program = sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    let mode = libc::c_ulong::from(libc::SECCOMP_MODE_FILTER);
    // SAFETY: the program and its instructions live until the call returns; the kernel copies them.
    match unsafe { libc::prctl(libc::PR_SET_SECCOMP, mode, &raw const program) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
