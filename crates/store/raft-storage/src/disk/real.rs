//! Implements [`Disk`] on the operating system's file system.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt};
use std::path::Path;

use rustix::fs::{FallocateFlags, FlockOperation};

use super::direct::DirectAppender;
use super::{Appender, Disk, DiskFile, DiskLock, OpenMode};

/// The [`Disk`] that production code uses.
#[derive(Debug, Clone, Copy, Default)]
pub struct RealDisk;

struct RealFile(File);

struct RealLock(#[expect(dead_code, reason = "held for its lock, which closing the file releases")] File);

impl DiskLock for RealLock {}

impl Disk for RealDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        options.read(true);
        match mode {
            OpenMode::Read => {}
            OpenMode::ReadWrite => {
                options.write(true);
            }
            OpenMode::CreateNew => {
                options.write(true).create_new(true);
            }
        }
        Ok(Box::new(RealFile(options.open(path)?)))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(dir)? {
            // The store never creates a name that is not UTF-8.
            if let Ok(name) = entry?.file_name().into_string() {
                names.push(name);
            }
        }
        names.sort();
        Ok(names)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        if dir.as_os_str().is_empty() || dir.is_dir() {
            return Ok(());
        }
        let parent = dir.parent().unwrap_or(Path::new(""));
        self.create_dir_all(parent)?;
        // Only the owner gets access, because keys and values may be secrets.
        match fs::DirBuilder::new().mode(0o700).create(dir) {
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists && dir.is_dir() => {}
            other => other?,
        }
        self.sync_dir(parent)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let dir = if dir.as_os_str().is_empty() { Path::new(".") } else { dir };
        File::open(dir)?.sync_all()
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        let found = rustix::fs::statvfs(dir)?;
        Ok(found.f_bavail.saturating_mul(found.f_frsize))
    }

    fn device(&self, dir: &Path) -> io::Result<u64> {
        Ok(dir.metadata()?.dev())
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
        rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        Ok(Box::new(RealLock(file)))
    }
}

impl DiskFile for RealFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.0.read_at(buf, offset)
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    fn appender(&self) -> Option<Box<dyn Appender>> {
        DirectAppender::of(&self.0).map(|appender| Box::new(appender) as _)
    }

    fn preallocate(&self, len: u64) -> io::Result<()> {
        if self.len()? >= len {
            return Ok(());
        }
        match rustix::fs::fallocate(&self.0, FallocateFlags::empty(), 0, len) {
            Ok(()) => Ok(()),
            // Some file systems cannot preallocate. A sparse file reads the same.
            Err(rustix::io::Errno::OPNOTSUPP | rustix::io::Errno::NOSYS) => self.0.set_len(len),
            Err(e) => Err(e.into()),
        }
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.0.sync_all()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn nobody_else_looks_into_a_directory_that_we_make() {
        let tmp = tempfile::tempdir().unwrap();
        let dir = tmp.path().join("data/log");
        RealDisk.create_dir_all(&dir).unwrap();
        for made in [dir.parent().unwrap(), &dir] {
            assert_eq!(made.metadata().unwrap().permissions().mode() & 0o777, 0o700, "{}", made.display());
        }
    }

    #[test]
    fn what_is_appended_is_read_at_once() {
        let tmp = tempfile::tempdir().unwrap();
        let file = RealDisk.open(&tmp.path().join("log"), OpenMode::CreateNew).unwrap();
        // As a file that was used before: old bytes everywhere.
        let mut meant = vec![7; 64 << 10];
        file.write_all_at(&meant, 0).unwrap();
        let mut direct = std::fs::File::options();
        std::os::unix::fs::OpenOptionsExt::custom_flags(
            &mut direct,
            rustix::fs::OFlags::DIRECT.bits() as i32,
        );
        if direct.read(true).open(tmp.path().join("log")).is_err() {
            return testkit::skip(testkit::Missing::Feature("direct I/O in its temporary directory"));
        }
        let mut appender = file.appender().unwrap();
        let mut end = 100;
        for (step, (records, zeros)) in
            [(1, 0), (411, 0), (512, 0), (3, 700), (5000, 0), (508, 4), (512, 0), (9000, 99), (40, 0)]
                .into_iter()
                .enumerate()
        {
            let mut bytes = vec![step as u8 + 10; records];
            bytes.resize(records + zeros, 0);
            if step % 4 == 2 {
                // A process that has just opened the log.
                appender = file.appender().unwrap();
            }
            appender.append(&bytes, end as u64, (end + records) as u64).unwrap();
            let sector_end = (end + bytes.len()).next_multiple_of(512);
            meant[end..sector_end].fill(0);
            meant[end..end + records].fill(step as u8 + 10);
            end += records;
            let mut found = vec![0; meant.len()];
            file.read_exact_at(&mut found, 0).unwrap();
            assert!(found == meant, "step {step}");
        }
    }
}
