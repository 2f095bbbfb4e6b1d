//! Looks up the user that jobs run as.

use std::ffi::{CStr, CString};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::ptr;

use rustix::process::{getegid, geteuid, getgroups};
use server_runtime::ConfigError;

use crate::config::sandbox::Account;

pub(super) const READ: u32 = 4;
pub(super) const WRITE: u32 = 2;
pub(super) const EXECUTE: u32 = 1;

/// The name of a user that the host's user database does not list.
const UNNAMED: &str = "job";
/// The ids of `nobody` on a host without a user database.
const NOBODY: u32 = 65534;
const MAX_GROUPS: usize = 1024;

/// Returns the user of this process.
pub(crate) fn own() -> Account {
    let (uid, gid) = (geteuid().as_raw(), getegid().as_raw());
    let groups = getgroups().unwrap_or_default().into_iter().map(|group| group.as_raw());
    Account { groups: groups.chain([gid]).collect(), ..with_ids(uid, gid) }
}

/// Returns the user that `job.sandbox.user` names.
pub(crate) fn configured(text: &str) -> Result<Account, ConfigError> {
    let invalid = |reason: &str| ConfigError::invalid("job.sandbox.user", format!("{text:?} {reason}"));
    let ids =
        text.split_once(':').and_then(|(uid, gid)| Some(with_ids(uid.parse().ok()?, gid.parse().ok()?)));
    let found =
        ids.or_else(|| by_name(text)).or_else(|| (text == "nobody").then(|| with_ids(NOBODY, NOBODY)));
    let account = found.ok_or_else(|| invalid("is not a user of this host; create it, or give UID:GID"))?;
    // The system calls take the highest id to mean "unchanged".
    if [account.uid].iter().chain(&account.groups).any(|id| matches!(*id, 0 | u32::MAX)) {
        return Err(invalid("has root's user or group; name an unprivileged user"));
    }
    Ok(account)
}

/// Returns true if the mode of `path` grants `user` all of `access`. Access control lists are not considered.
pub(super) fn permits(user: &Account, path: &Path, access: u32) -> bool {
    path.metadata().is_ok_and(|metadata| {
        let shift = match (metadata.uid() == user.uid, user.groups.contains(&metadata.gid())) {
            (true, _) => 6,
            (false, true) => 3,
            (false, false) => 0,
        };
        (metadata.mode() >> shift) & access == access
    })
}

fn with_ids(uid: u32, gid: u32) -> Account {
    // SAFETY: `lookup` passes valid pointers and the buffer's length.
    let found =
        lookup(|entry, buffer, length, found| unsafe { libc::getpwuid_r(uid, entry, buffer, length, found) });
    Account {
        name: found.map_or_else(|| UNNAMED.to_owned(), |found| found.name),
        uid,
        gid,
        groups: vec![gid],
    }
}

fn by_name(name: &str) -> Option<Account> {
    let name = CString::new(name).ok()?;
    // SAFETY: the name ends with NUL; `lookup` passes valid pointers and the buffer's length.
    let mut account = lookup(|entry, buffer, length, found| unsafe {
        libc::getpwnam_r(name.as_ptr(), entry, buffer, length, found)
    })?;
    let (mut groups, mut count) = (vec![0; MAX_GROUPS], MAX_GROUPS as libc::c_int);
    // SAFETY: `count` is the length of `groups`.
    if unsafe { libc::getgrouplist(name.as_ptr(), account.gid, groups.as_mut_ptr(), &mut count) } > 0 {
        groups.truncate(count.unsigned_abs() as usize);
        account.groups = groups;
    }
    Some(account)
}

/// Calls `getpwnam_r` or `getpwuid_r`.
fn lookup(
    call: impl FnOnce(*mut libc::passwd, *mut libc::c_char, usize, *mut *mut libc::passwd) -> libc::c_int,
) -> Option<Account> {
    // SAFETY: the struct holds only numbers and pointers.
    let mut entry: libc::passwd = unsafe { std::mem::zeroed() };
    let (mut buffer, mut found) = (vec![0; 16 << 10], ptr::null_mut());
    if call(&raw mut entry, buffer.as_mut_ptr(), buffer.len(), &raw mut found) != 0 || found.is_null() {
        return None;
    }
    // SAFETY: after a successful call the name is a string in `buffer`.
    let name = unsafe { CStr::from_ptr(entry.pw_name) }.to_string_lossy().into_owned();
    Some(Account { name, uid: entry.pw_uid, gid: entry.pw_gid, groups: vec![entry.pw_gid] })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_user_of_jobs_is_never_root() {
        assert_ne!(configured("nobody").unwrap().uid, 0);
        assert_eq!(configured("4242:4343").map(|user| (user.uid, user.groups)).unwrap(), (4242, vec![4343]));
        for text in ["root", "0:1", "1:0", "4294967295:1", "no such user", "", "1:x"] {
            assert!(configured(text).unwrap_err().to_string().contains("job.sandbox.user"), "{text}");
        }
    }
}
