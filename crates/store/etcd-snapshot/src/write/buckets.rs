//! Converts a state into the keys and values of etcd's buckets.
//!
//! The file names no storage version and no cluster version, because etcd rejects one that is newer than itself. It has
//! no members and no alarms, which belong to the old cluster.

use kv_types::{Access, KeyValue, Revision};
use prost::Message;

use super::{Records, Source};
use crate::record::{Header, KeyVersion, Lease, Role, User};
use crate::schema::{self, revision_key};

type Entry = (Vec<u8>, Vec<u8>);

/// A bucket's name, and its entries in key order.
pub(super) struct Bucket {
    pub(super) name: &'static [u8],
    pub(super) entries: Records<Entry>,
}

/// Returns all of etcd's buckets in the order of their names.
pub(super) fn of(source: &dyn Source, keys: Records<KeyVersion>) -> [Bucket; 10] {
    let header = source.header();
    let bucket = |name, entries| Bucket { name, entries };
    let empty = |name| Bucket { name, entries: Box::new(std::iter::empty()) };
    [
        empty(b"alarm"),
        bucket(schema::AUTH_BUCKET, auth(&header)),
        bucket(schema::ROLES_BUCKET, Box::new(source.roles().map(role))),
        bucket(schema::USERS_BUCKET, Box::new(source.users().map(user))),
        empty(b"cluster"),
        bucket(schema::KEY_BUCKET, versions(keys, header.revision)),
        bucket(schema::LEASE_BUCKET, Box::new(source.leases().map(lease))),
        empty(b"members"),
        empty(b"members_removed"),
        bucket(schema::META_BUCKET, meta(&header)),
    ]
}

fn auth(header: &Header) -> Records<Entry> {
    let enabled = (schema::AUTH_ENABLED.to_vec(), vec![u8::from(header.auth_enabled)]);
    let revision = (schema::AUTH_REVISION.to_vec(), header.auth_revision.to_be_bytes().to_vec());
    Box::new([enabled, revision].into_iter())
}

fn meta(header: &Header) -> Records<Entry> {
    let mut entries = vec![(schema::CONSISTENT_INDEX.to_vec(), header.index.to_be_bytes().to_vec())];
    if header.compact_revision > 0 {
        let compacted = |key: &[u8]| (key.to_vec(), revision_key(header.compact_revision, 0).to_vec());
        entries.extend([schema::FINISHED_COMPACTION, schema::SCHEDULED_COMPACTION].map(compacted));
    }
    Box::new(entries.into_iter())
}

/// `etcdutl` takes the store's revision from the last version, also as the base of `--bump-revision`. Between a restore
/// and the next write no version has that revision, so a tombstone of the empty key, which no client can read, marks it.
fn versions(mut versions: Records<KeyVersion>, revision: Revision) -> Records<Entry> {
    let mut newest = 1;
    let marker =
        move || KeyVersion { kv: KeyValue { mod_revision: revision, ..KeyValue::default() }, sub: 0 };
    Box::new(std::iter::from_fn(move || {
        let next = versions.next().or_else(|| (newest < revision).then(marker))?;
        newest = next.kv.mod_revision;
        Some(version(next))
    }))
}

fn version(record: KeyVersion) -> Entry {
    let mut position = revision_key(record.kv.mod_revision, record.sub).to_vec();
    let is_tombstone = record.is_tombstone();
    let KeyValue { key, value, create_revision, mod_revision, version, lease } = record.kv;
    let message = if is_tombstone {
        position.push(schema::TOMBSTONE);
        schema::KeyValue { key, ..schema::KeyValue::default() }
    } else {
        schema::KeyValue { key, create_revision, mod_revision, version, value, lease }
    };
    (position, message.encode_to_vec())
}

fn lease(Lease { id, ttl_s, remaining_s }: Lease) -> Entry {
    (id.to_be_bytes().to_vec(), schema::Lease { id, ttl: ttl_s, remaining_ttl: remaining_s }.encode_to_vec())
}

fn user(User { name, password, roles }: User) -> Entry {
    let options = Some(schema::UserOptions { no_password: password.is_none() });
    let password = password.unwrap_or_default().into();
    let message = schema::User { name: name.clone().into(), password, roles, options };
    (name.into_bytes(), message.encode_to_vec())
}

fn role(Role { name, permissions }: Role) -> Entry {
    let permissions = permissions.into_iter().map(|permission| schema::Permission {
        access: match permission.access {
            Access::Read => 0,
            Access::Write => 1,
            Access::ReadWrite => 2,
        },
        key: permission.range.key,
        range_end: permission.range.end,
    });
    let message = schema::Role { name: name.clone().into(), permissions: permissions.collect() };
    (name.into_bytes(), message.encode_to_vec())
}
