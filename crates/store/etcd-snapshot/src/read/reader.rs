//! Yields the leases, users, roles and key versions of a database, and checks that its history has no gaps.

use std::path::Path;

use kv_types::Revision;

use super::cursor::{Cursor, Entry};
use super::error::ReadError;
use super::file::{Checksum, Database};
use super::replay::Replay;
use super::{decode, wal};
use crate::record::{Header, KeyVersion, Lease, Role, User};
use crate::schema::{
    AUTH_BUCKET, AUTH_ENABLED, AUTH_REVISION, CONSISTENT_INDEX, FINISHED_COMPACTION, KEY_BUCKET,
    LEASE_BUCKET, META_BUCKET, ROLES_BUCKET, SCHEDULED_COMPACTION, STORAGE_VERSION, USERS_BUCKET,
};

/// Holds one entry for each member of the cluster.
const MEMBERS_BUCKET: &[u8] = b"members";

/// A part of a snapshot. The variants arrive in this order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Item {
    /// A lease.
    Lease(Lease),
    /// A user.
    User(User),
    /// A role.
    Role(Role),
    /// A version of a key. An unfinished compaction leaves obsolete ones below the compact revision. Every revision
    /// above it is complete.
    Version(KeyVersion),
}

/// Reads the contents of a snapshot or a data directory. They are valid only once [`Reader::finish`] succeeds.
pub struct Reader {
    database: Database,
    header: Header,
    storage_version: Option<String>,
    members: usize,
    leases: Cursor,
    users: Cursor,
    roles: Cursor,
    keys: Cursor,
    /// The main and sub revision of the last version.
    last: (Revision, u64),
}

impl Reader {
    /// Opens a snapshot file, and verifies its checksum.
    pub fn open(path: &Path, checksum: Checksum) -> Result<Self, ReadError> {
        let mut database = Database::open(path, checksum)?;
        let mut root = Cursor::root(&mut database)?;
        let names =
            [KEY_BUCKET, META_BUCKET, AUTH_BUCKET, MEMBERS_BUCKET, LEASE_BUCKET, USERS_BUCKET, ROLES_BUCKET];
        let mut buckets = names.map(|_| None);
        while let Some(entry) = root.next(&mut database)? {
            if let Some(index) = names.iter().position(|name| entry.key[..] == **name) {
                buckets[index] = Some(Cursor::bucket(&mut database, &entry)?);
            }
        }
        let [Some(keys), Some(mut meta), optional @ ..] = buckets else {
            let offset = database.root().0 * database.page_size();
            return Err(ReadError::unsupported(
                offset,
                "a bbolt database without etcd's key and meta buckets",
            ));
        };
        let [mut auth, mut members, leases, users, roles] = optional.map(Option::unwrap_or_default);
        let header = Header { revision: 1, auth_revision: 1, ..Header::default() };
        let mut reader = Self {
            database,
            header,
            storage_version: None,
            members: 0,
            leases,
            users,
            roles,
            keys,
            last: (1, 0),
        };
        for settings in [&mut meta, &mut auth] {
            while let Some(entry) = settings.next(&mut reader.database)? {
                reader.take_setting(&entry)?;
            }
        }
        while members.next(&mut reader.database)?.is_some() {
            reader.members += 1;
        }
        Ok(reader)
    }

    /// Opens the data directory of a stopped etcd. Fails if its WAL, by default in `member/wal`, has changes that its
    /// database lacks.
    pub fn open_data_dir(dir: &Path, wal_dir: Option<&Path>) -> Result<Self, ReadError> {
        let path = dir.join("member/snap/db");
        if path.try_exists().is_ok_and(|exists| !exists) {
            return Err(ReadError::NoDatabase);
        }
        let reader = Self::open(&path, Checksum::Optional)?;
        let applied = reader.header.index;
        let pending = wal::pending(wal_dir.unwrap_or(&dir.join("member/wal")), applied)?;
        let Some(&(last, _)) = pending.last() else { return Ok(reader) };
        let (mut replay, mut contents) = (Replay::new(pending), Self::open(&path, Checksum::Optional)?);
        while let Some(item) = contents.next_item()? {
            match item {
                Item::Lease(lease) => replay.lease(lease),
                Item::User(user) => replay.user(user),
                Item::Role(role) => replay.role(role),
                Item::Version(version) => replay.version(version),
            }
        }
        let Some(first) = replay.first_change(&contents.finish()?) else { return Ok(reader) };
        let cause = format!(
            "the database ends at entry {applied}, but the WAL has changes in entries {first} to {last}"
        );
        Err(ReadError::Incomplete { cause })
    }

    fn take_setting(&mut self, entry: &Entry) -> Result<(), ReadError> {
        let header = &mut self.header;
        match &entry.key[..] {
            // etcd completes a scheduled compaction when it starts, and may have deleted a part already.
            SCHEDULED_COMPACTION | FINISHED_COMPACTION => {
                header.compact_revision =
                    header.compact_revision.max(decode::revision(entry, &entry.value)?.0);
                header.revision = header.revision.max(header.compact_revision);
            }
            CONSISTENT_INDEX => header.index = decode::number(entry)?,
            STORAGE_VERSION => self.storage_version = Some(decode::storage_version(entry)?),
            AUTH_ENABLED => header.auth_enabled = decode::flag(entry)?,
            AUTH_REVISION => header.auth_revision = decode::number(entry)?.max(1),
            _ => {}
        }
        Ok(())
    }

    /// History below this revision has been compacted; 0 before the first compaction.
    pub fn compact_revision(&self) -> Revision {
        self.header.compact_revision
    }

    /// The version of etcd's schema, which files record since etcd 3.6.
    pub fn storage_version(&self) -> Option<&str> {
        self.storage_version.as_deref()
    }

    /// The number of members that the cluster had; 0 if the file does not list them.
    pub fn members(&self) -> usize {
        self.members
    }

    /// Returns the next item, or `None` after the last.
    pub fn next_item(&mut self) -> Result<Option<Item>, ReadError> {
        if let Some(entry) = self.leases.next(&mut self.database)? {
            return Ok(Some(Item::Lease(decode::lease(&entry)?)));
        }
        if let Some(entry) = self.users.next(&mut self.database)? {
            return Ok(Some(Item::User(decode::user(&entry)?)));
        }
        if let Some(entry) = self.roles.next(&mut self.database)? {
            return Ok(Some(Item::Role(decode::role(&entry)?)));
        }
        while let Some(entry) = self.keys.next(&mut self.database)? {
            let version = decode::version(&entry)?;
            if version.kv.key.is_empty() && version.kv.mod_revision <= self.header.compact_revision {
                continue;
            }
            self.advance(&entry, &version)?;
            return Ok(Some(Item::Version(version)));
        }
        Ok(None)
    }

    /// Checks that `version` directly follows the last one, unless a compaction may have deleted those between them.
    fn advance(&mut self, entry: &Entry, version: &KeyVersion) -> Result<(), ReadError> {
        let (main, sub) = (version.kv.mod_revision, version.sub);
        // The first write takes revision 2.
        if main < 2 || version.kv.key.is_empty() {
            return Err(entry.damaged(format!("revision {main} has an invalid change")));
        }
        let is_next = if main == self.last.0 {
            sub.checked_sub(1) == Some(self.last.1)
        } else {
            (main, sub) == (self.header.revision + 1, 0)
        };
        if main > self.header.compact_revision && !is_next {
            return Err(
                entry.damaged(format!("the history has a gap before change {sub} of revision {main}"))
            );
        }
        self.last = (main, sub);
        self.header.revision = self.header.revision.max(main);
        Ok(())
    }

    /// Validates the remaining items, and returns the header.
    pub fn finish(mut self) -> Result<Header, ReadError> {
        while self.next_item()?.is_some() {}
        Ok(self.header)
    }
}
