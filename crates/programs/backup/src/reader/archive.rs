//! Streams a backup of any stored form as a tar archive of a local backup that is not encrypted.
//!
//! The receiving host then needs neither an identity nor access to S3, and the sender writes no decrypted file.

use std::collections::HashSet;
use std::io::Write;

use ctl_client::exit::Failure;

use super::Reader;
use crate::format::{FILES, INDEX, INDEX_CHECKSUM, Index, MANIFESTS, SNAPSHOT, blob_path, checksum_line};

/// The size to which tar pads each file. Two empty blocks end an archive.
const BLOCK: usize = 512;

impl Reader {
    /// Writes the archive, and verifies each file on the way. The index is last, so a truncated archive is no backup.
    pub fn pack(&self, to: &mut dyn Write) -> Result<(), Failure> {
        let index = &self.index;
        append(to, SNAPSHOT, index.snapshot_bytes, |to| self.copy_snapshot(to))?;
        let mut sent = HashSet::new();
        for package in &index.packages {
            let (manifest, path) = (self.manifest(package)?, blob_path(MANIFESTS, &package.manifest, None));
            if sent.insert(path.clone()) {
                append_bytes(to, &path, &manifest.to_json())?;
            }
            for file in manifest.files() {
                let path = blob_path(FILES, &file.blake3, None);
                if sent.insert(path.clone()) {
                    append(to, &path, file.size, |to| self.copy_file(file, to))?;
                }
            }
        }
        let plain = Index {
            store: index.store.clone(),
            packages: index.packages.clone(),
            missing: index.missing.clone(),
            follows: index.follows.clone(),
            encrypted: None,
            shared: None,
            ..*index
        };
        let bytes = plain.encode(&self.location)?;
        append_bytes(to, INDEX_CHECKSUM, checksum_line(&bytes).as_bytes())?;
        append_bytes(to, INDEX, &bytes)?;
        Ok(to.write_all(&[0; 2 * BLOCK])?)
    }
}

/// Appends a file of `size` bytes, which `fill` writes. `tar::Builder` would need a reader.
fn append(
    to: &mut dyn Write,
    path: &str,
    size: u64,
    fill: impl FnOnce(&mut dyn Write) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut header = tar::Header::new_gnu();
    header.set_path(path)?;
    header.set_size(size);
    header.set_mode(0o600);
    header.set_uid(0);
    header.set_gid(0);
    header.set_cksum();
    to.write_all(header.as_bytes())?;
    fill(to)?;
    let padding = size.next_multiple_of(BLOCK as u64) - size;
    Ok(to.write_all(&[0; BLOCK][..padding as usize])?)
}

fn append_bytes(to: &mut dyn Write, path: &str, bytes: &[u8]) -> Result<(), Failure> {
    append(to, path, bytes.len() as u64, |to| Ok(to.write_all(bytes)?))
}

#[cfg(test)]
mod tests {
    use std::{io, path::Path};

    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::{encryption::Identities, storage::Location};

    fn open(path: &Path) -> Result<Reader, Failure> {
        Reader::open(&Location::parse(path, CancellationToken::new())?, Identities::default())
    }

    #[test]
    fn only_a_whole_archive_unpacks_to_an_intact_backup() {
        let stored = open(&Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/backup-v1")).unwrap();
        let mut archive = Vec::new();
        stored.pack(&mut archive).unwrap();
        let unpack = |bytes: &[u8]| {
            let directory = tempfile::tempdir().unwrap();
            tar::Archive::new(bytes).unpack(directory.path())?;
            let copy = open(directory.path())?;
            copy.verify(&mut io::sink()).map(|()| copy.index)
        };
        let index = unpack(&archive).unwrap();
        assert_eq!((&index.store, index.packages.len()), (&stored.index.store, 1));
        for length in (0..archive.len() - 2 * BLOCK).step_by(BLOCK) {
            assert!(unpack(&archive[..length]).is_err(), "{length} of {} bytes", archive.len());
        }
    }
}
