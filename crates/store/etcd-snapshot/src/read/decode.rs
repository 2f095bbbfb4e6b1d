//! Converts the entries of etcd's buckets into records, and rejects values that etcd never writes.

use bytes::{Buf as _, Bytes};
use kv_types::limits::MOST_REQUEST_BYTES;
use kv_types::{Access, KeyRange, KeyValue, Permission, Revision};
use prost::Message;

use super::cursor::Entry;
use super::error::ReadError;
use crate::record::{KeyVersion, Lease, Role, User};
use crate::schema::{self, TOMBSTONE};

/// Upper bound of revisions and counters, which leaves room to increment them.
const MAX_NUMBER: i64 = 1 << 62;
/// Maximum number of a user's roles or a role's permissions. It keeps each within one record of a checkpoint.
const MAX_GRANTS: usize = 250_000;
/// Maximum size of a user or a role, for the same reason.
const MAX_GRANT_BYTES: usize = MOST_REQUEST_BYTES + 1024;
/// The newest minor version of etcd 3 whose schema is known.
const NEWEST_MINOR: u32 = 7;

/// Decodes a version. Its key is empty if the entry only records the revision, as after `--bump-revision`.
pub(super) fn version(entry: &Entry) -> Result<KeyVersion, ReadError> {
    let (main, sub, is_tombstone) = revision(entry, &entry.key)?;
    let schema::KeyValue { key, create_revision, mod_revision, version, value, lease } =
        message(entry, "key-value pair")?;
    if is_tombstone || entry.value.is_empty() {
        return Ok(KeyVersion { kv: KeyValue { key, mod_revision: main, ..KeyValue::default() }, sub });
    }
    let is_consistent =
        mod_revision == main && (1..=main).contains(&create_revision) && (1..MAX_NUMBER).contains(&version);
    if key.is_empty() || !is_consistent {
        return Err(entry.damaged(format!("the key-value pair does not belong to revision {main}")));
    }
    Ok(KeyVersion { kv: KeyValue { key, value, create_revision, mod_revision, version, lease }, sub })
}

/// Decodes a revision key into its main revision, its sub revision, and whether it marks a tombstone.
pub(super) fn revision(entry: &Entry, bytes: &[u8]) -> Result<(Revision, u64, bool), ReadError> {
    if let Some((key, rest @ ([] | [TOMBSTONE]))) = bytes.split_first_chunk::<17>() {
        let (main, sub) = ((&key[..]).get_i64(), (&key[9..]).get_u64());
        if (0..MAX_NUMBER).contains(&main) && *key == schema::revision_key(main, sub) {
            return Ok((main, sub, !rest.is_empty()));
        }
    }
    Err(entry.damaged("invalid revision"))
}

/// Decodes a big-endian counter.
pub(super) fn number(entry: &Entry) -> Result<u64, ReadError> {
    let number = <[u8; 8]>::try_from(&entry.value[..]).ok().map(u64::from_be_bytes);
    number.filter(|number| *number < MAX_NUMBER as u64).ok_or_else(|| entry.damaged("invalid counter"))
}

pub(super) fn flag(entry: &Entry) -> Result<bool, ReadError> {
    match entry.value[..] {
        [0] => Ok(false),
        [1] => Ok(true),
        _ => Err(entry.damaged("invalid flag")),
    }
}

/// Rejects the schema of a later etcd, which may hold data that this reader would drop.
pub(super) fn storage_version(entry: &Entry) -> Result<String, ReadError> {
    let text: String = String::from_utf8_lossy(&entry.value).chars().take(32).collect();
    let numbers: Result<Vec<u32>, _> = text.split('.').map(str::parse).collect();
    match numbers.as_deref() {
        Ok([3, 0..=NEWEST_MINOR, _]) => Ok(text),
        _ => Err(ReadError::unsupported(
            entry.offset,
            format!("storage version {text:?}; the newest supported is 3.{NEWEST_MINOR}"),
        )),
    }
}

pub(super) fn lease(entry: &Entry) -> Result<Lease, ReadError> {
    let schema::Lease { id, ttl, remaining_ttl } = message(entry, "lease")?;
    if id == 0 || entry.key[..] != id.to_be_bytes() {
        return Err(entry.damaged("the lease is stored under another id"));
    }
    Ok(Lease { id, ttl_s: ttl, remaining_s: remaining_ttl })
}

pub(super) fn user(entry: &Entry) -> Result<User, ReadError> {
    let schema::User { name, password, mut roles, options } = message(entry, "user")?;
    check_grants(entry, roles.len())?;
    roles.sort();
    let has_password = !options.is_some_and(|options| options.no_password);
    let password = has_password.then(|| text(entry, &password, "password hash")).transpose()?;
    Ok(User { name: name_of(entry, &name)?, password, roles })
}

pub(super) fn role(entry: &Entry) -> Result<Role, ReadError> {
    let role: schema::Role = message(entry, "role")?;
    check_grants(entry, role.permissions.len())?;
    let mut permissions = Vec::new();
    for schema::Permission { access, key, range_end } in role.permissions {
        let access = match access {
            0 => Access::Read,
            1 => Access::Write,
            2 => Access::ReadWrite,
            other => return Err(ReadError::unsupported(entry.offset, format!("permission type {other}"))),
        };
        // Copied, so that the state does not keep the whole page in memory.
        let [key, end] = [key, range_end].map(|bytes| Bytes::copy_from_slice(&bytes));
        permissions.push(Permission { access, range: KeyRange { key, end } });
    }
    permissions.sort_by(|a, b| a.range.key.cmp(&b.range.key));
    Ok(Role { name: name_of(entry, &role.name)?, permissions })
}

fn check_grants(entry: &Entry, count: usize) -> Result<(), ReadError> {
    if entry.value.len() > MAX_GRANT_BYTES {
        let cause = format!("a user or role has {} bytes; the limit is {MAX_GRANT_BYTES}", entry.value.len());
        return Err(ReadError::unsupported(entry.offset, cause));
    }
    if count > MAX_GRANTS {
        let cause = format!("a user or role has {count} grants; the limit is {MAX_GRANTS}");
        return Err(ReadError::unsupported(entry.offset, cause));
    }
    Ok(())
}

fn name_of(entry: &Entry, name: &Bytes) -> Result<String, ReadError> {
    if *name != entry.key {
        return Err(entry.damaged("the user or role is stored under another name"));
    }
    text(entry, name, "name of a user or role")
}

fn text(entry: &Entry, bytes: &[u8], what: &str) -> Result<String, ReadError> {
    String::from_utf8(bytes.to_vec())
        .map_err(|_| ReadError::unsupported(entry.offset, format!("the {what} is not UTF-8")))
}

fn message<M: Message + Default>(entry: &Entry, what: &str) -> Result<M, ReadError> {
    M::decode(entry.value.clone()).map_err(|error| entry.damaged(format!("invalid {what}: {error}")))
}
