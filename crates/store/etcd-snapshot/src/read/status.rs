//! Verifies a snapshot file and counts its contents, without keeping keys or values.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::path::Path;

use super::error::ReadError;
use super::file::Checksum;
use super::reader::{Item, Reader};
use crate::record::Header;

/// The description of a verified snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    /// Its revisions and authentication settings.
    pub header: Header,
    /// The number of live keys.
    pub keys: u64,
    /// Bytes of the live keys and their values.
    pub live_bytes: u64,
    /// The number of leases.
    pub leases: u64,
    /// The version of etcd's schema, which files record since etcd 3.6.
    pub storage_version: Option<String>,
}

/// Verifies the checksum and every record of a snapshot. It keeps a hash and a size for each live key.
pub fn status(path: &Path) -> Result<Status, ReadError> {
    let mut reader = Reader::open(path, Checksum::Required)?;
    let (hasher, mut sizes, mut leases) = (RandomState::new(), HashMap::new(), 0);
    while let Some(item) = reader.next_item()? {
        match item {
            Item::Version(version) => {
                let key = hasher.hash_one(&version.kv.key);
                if version.is_tombstone() {
                    sizes.remove(&key);
                } else {
                    sizes.insert(key, (version.kv.key.len() + version.kv.value.len()) as u64);
                }
            }
            Item::Lease(_) => leases += 1,
            Item::User(_) | Item::Role(_) => {}
        }
    }
    let storage_version = reader.storage_version().map(str::to_owned);
    let (keys, live_bytes) = (sizes.len() as u64, sizes.values().sum());
    Ok(Status { header: reader.finish()?, keys, live_bytes, leases, storage_version })
}
