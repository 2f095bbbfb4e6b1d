//! Opens a backup, and reads and verifies its files in any of their stored forms.

mod archive;

use std::{
    collections::HashSet,
    fmt::Display,
    io::{self, Read, Write},
};

use ctl_client::{exit::Failure, show};
use etcd_api::snapshot::{SnapshotError, Summary};
use package_files::{Digest, FileEntry, Manifest, limits::MAX_MANIFEST_BYTES};

use crate::{
    catalog,
    encryption::Identities,
    format::{
        ENCRYPTED, FILES, Index, MANIFESTS, MAX_INDEX_BYTES, PACKAGE_LIST, PackageEntry, PackageList, SHARED,
        SNAPSHOT, blob_path,
    },
    storage::{Location, at, failure, of_io, read_limited},
};

/// An open backup.
pub struct Reader {
    /// The backup's directory or prefix.
    pub location: Location,
    /// With the packages, also for an encrypted backup.
    pub index: Index,
    /// The parent of `manifests` and `files`.
    blobs: Location,
    identities: Identities,
    /// Set in an encrypted backup.
    name_key: Option<Digest>,
}

impl Reader {
    /// Opens the backup at `location`, or the newest one in it.
    pub(crate) fn open(location: &Location, identities: Identities) -> Result<Self, Failure> {
        let location = catalog::resolve(location)?;
        let (mut index, mut name_key) = (Index::read(&location)?, None);
        if let Some(encrypted) = &index.encrypted {
            let path = location.join(&format!("{PACKAGE_LIST}{ENCRYPTED}"));
            let bytes = read_limited(&path, identities.decrypt(&path)?, MAX_INDEX_BYTES)?;
            if Digest::of(&bytes) != encrypted.package_list {
                return Err(failure(&path, "this list belongs to another backup"));
            }
            let list: PackageList = serde_json::from_slice(&bytes).map_err(at(&path))?;
            (index.packages, index.missing, name_key) = (list.packages, list.missing, Some(list.name_key));
            index.check_names(&path)?;
        }
        let blobs = if index.shared.is_some() { location.parent().join(SHARED) } else { location.clone() };
        Ok(Self { location, index, blobs, identities, name_key })
    }

    /// Returns the location of the snapshot if it is a local file that is not encrypted.
    pub(crate) fn plain_snapshot(&self) -> Option<Location> {
        (self.name_key.is_none() && self.location.in_bucket().is_none()).then(|| self.location.join(SNAPSHOT))
    }

    /// Verifies every file, and copies the snapshot to `snapshot`. The error names the first bad file.
    pub fn verify(&self, snapshot: &mut dyn Write) -> Result<(), Failure> {
        self.copy_snapshot(snapshot)?;
        if self.index.shared.is_some() {
            catalog::shared_files(&self.location, &self.index)?;
        }
        // Object stores drop empty directories.
        if self.blobs.in_bucket().is_none() && !self.index.packages.is_empty() {
            for path in [MANIFESTS, FILES].map(|part| self.blobs.join(part)) {
                if !path.as_ref().symlink_metadata().map_err(at(&path))?.is_dir() {
                    return Err(failure(&path, "not a directory"));
                }
            }
        }
        let (mut verified, mut done, mut progress) = (HashSet::new(), 0, show::Progress::new());
        for package in &self.index.packages {
            for file in self.manifest(package)?.files() {
                if verified.insert((file.blake3, file.size)) {
                    let user = show::one_line(&format!("it is {} of package {}", file.path, package.id));
                    self.copy_file(file, &mut io::sink()).map_err(|failure| failure.with_note(&user))?;
                    done += file.size;
                    progress.bytes("verifying", done, self.index.package_bytes);
                }
            }
        }
        Ok(())
    }

    /// Writes the snapshot to `to`, and verifies it on the way.
    pub(crate) fn copy_snapshot(&self, to: &mut dyn Write) -> Result<(), Failure> {
        let suffix = if self.name_key.is_some() { ENCRYPTED } else { "" };
        let (path, size) = (self.location.join(&format!("{SNAPSHOT}{suffix}")), self.index.snapshot_bytes);
        if copy_snapshot(&path, self.open_sized(&path, size)?, size, to)? != self.index.store {
            return Err(failure(&path, "this snapshot belongs to another backup"));
        }
        Ok(())
    }

    /// Reads a package's manifest, and verifies its digest.
    pub(crate) fn manifest(&self, package: &PackageEntry) -> Result<Manifest, Failure> {
        let path = self.blobs.join(&blob_path(MANIFESTS, &package.manifest, self.name_key.as_ref()));
        let bytes = match self.name_key {
            Some(_) => read_limited(&path, self.identities.decrypt(&path)?, MAX_MANIFEST_BYTES)?,
            None => path.read(MAX_MANIFEST_BYTES)?,
        };
        let damaged =
            |cause: &dyn Display| failure(&path, format!("damaged manifest of {}: {cause}", package.id));
        let manifest: Manifest = serde_json::from_slice(&bytes).map_err(|error| damaged(&error))?;
        if manifest.digest() == package.manifest { Ok(manifest) } else { Err(damaged(&"checksum mismatch")) }
    }

    /// Writes a package file to `to`, and verifies its size and hash on the way.
    pub(crate) fn copy_file(&self, file: &FileEntry, to: &mut dyn Write) -> Result<(), Failure> {
        let path = self.blobs.join(&blob_path(FILES, &file.blake3, self.name_key.as_ref()));
        let (from, mut hasher) = (self.open_sized(&path, file.size)?, blake3::Hasher::new());
        hasher.update_reader(Tee(from.take(file.size.saturating_add(1)), to)).map_err(of_io(&path))?;
        if Digest::from(hasher.finalize()) == file.blake3 && hasher.count() == file.size {
            Ok(())
        } else {
            Err(failure(&path, "damaged: checksum mismatch"))
        }
    }

    /// Opens a file that should have `size` bytes. An age file detects its own truncation.
    fn open_sized(&self, path: &Location, size: u64) -> Result<Box<dyn Read>, Failure> {
        if self.name_key.is_some() {
            return self.identities.decrypt(path);
        }
        match path.open()? {
            (file, found) if found == size => Ok(file),
            (_, found) if found < size => {
                Err(failure(path, format!("truncated: it has {found} of {size} bytes")))
            }
            (_, found) => Err(failure(path, format!("damaged: it has {found} bytes instead of {size}"))),
        }
    }
}

/// Copies a native snapshot of `size` bytes, verifies it, and returns its summary. Errors name `path`.
pub(crate) fn copy_snapshot(
    path: &Location,
    from: impl Read,
    size: u64,
    to: &mut dyn Write,
) -> Result<Summary, Failure> {
    let mut from = Tee(from, to);
    let summary = etcd_api::snapshot::verify(&mut from, size).map_err(|located| match located.error {
        SnapshotError::Io(error) => of_io(path)(error),
        _ => failure(path, located),
    })?;
    match from.read(&mut [0]).map_err(of_io(path))? {
        0 => Ok(summary),
        _ => Err(failure(path, format!("damaged: it exceeds {size} bytes"))),
    }
}

/// Writes everything that is read through it.
struct Tee<'a, R>(R, &'a mut dyn Write);

impl<R: Read> Read for Tee<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.0.read(buffer)?;
        self.1.write_all(&buffer[..count])?;
        Ok(count)
    }
}

/// A writer whose errors name its file, so that a full disk is not blamed on the backup.
pub(crate) struct Named<'a, W>(pub W, pub &'a std::path::Path);

impl<W: Write> Write for Named<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes).map_err(|error| io::Error::other(of_io(self.1)(error)))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}
