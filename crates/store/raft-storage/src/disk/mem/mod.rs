//! Simulates a disk in memory, with fault injection: unsynced sectors and directory entries are lost, syncs fail, space
//! runs out, and power fails at a chosen operation. A seed determines all randomness.

mod state;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::{Disk, DiskFile, DiskLock, OpenMode};
use state::{Inode, NameChange, State, overwrite, power_is_off};

/// The faults to inject. Operations are counted from the disk's creation.
#[derive(Debug, Clone, Copy, Default)]
pub struct MemDiskFaults {
    /// Fails the n-th sync (0 is the first). The data that it covered stays readable, but never becomes durable unless
    /// it is written again.
    pub fail_sync_at: Option<u64>,
    /// If true, all later syncs fail too. Otherwise they report success without making anything durable.
    pub fail_syncs_after: bool,
    /// The limit on the total size of all files.
    pub capacity_bytes: Option<u64>,
    /// Cuts the power at the n-th modifying operation (write, sync or directory change). That operation may be partly
    /// applied. It and all later ones fail.
    pub power_off_at: Option<u64>,
}

/// An in-memory [`Disk`] with fault injection. Clones share the same contents.
#[derive(Debug, Clone, Default)]
pub struct MemDisk(Arc<Mutex<State>>);

struct MemFile {
    disk: Arc<Mutex<State>>,
    inode: u64,
}

struct MemLock {
    disk: Arc<Mutex<State>>,
    path: PathBuf,
}

impl DiskLock for MemLock {}

impl Drop for MemLock {
    fn drop(&mut self) {
        self.disk.lock().locks.remove(&self.path);
    }
}

impl MemDisk {
    /// Creates an empty disk without faults.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an empty disk with the given faults.
    #[cfg(test)]
    pub(crate) fn with_faults(faults: MemDiskFaults) -> Self {
        let disk = Self::new();
        disk.set_faults(faults);
        disk
    }

    /// Replaces the faults.
    pub fn set_faults(&self, faults: MemDiskFaults) {
        self.0.lock().faults = faults;
    }

    /// Returns the number of modifying operations so far, as counted by [`MemDiskFaults::power_off_at`].
    pub fn operations(&self) -> u64 {
        self.0.lock().operations
    }

    /// Returns the number of file and directory syncs so far.
    pub fn syncs(&self) -> u64 {
        self.0.lock().syncs
    }

    /// Returns the number of operations that failed because of an injected fault.
    pub fn rejections(&self) -> u64 {
        self.0.lock().injected_failures
    }

    /// True once the power has been cut.
    pub fn is_off(&self) -> bool {
        self.0.lock().powered_off
    }

    /// Returns the total size of all files.
    pub fn used_bytes(&self) -> u64 {
        self.0.lock().used_bytes()
    }

    /// Returns the disk as it would be after a power failure now. Synced data survives. `seed` decides whether all,
    /// none or some of the unsynced sectors and directory entries do.
    pub fn crash(&self, seed: u64) -> MemDisk {
        MemDisk(Arc::new(Mutex::new(self.0.lock().after_crash(seed))))
    }

    /// Cuts the power and returns the surviving disk, as [`MemDisk::crash`] does. Every later modifying operation on
    /// `self` fails, so nothing can be acknowledged that the returned disk lacks.
    pub fn power_off(&self, seed: u64) -> MemDisk {
        let mut state = self.0.lock();
        state.powered_off = true;
        MemDisk(Arc::new(Mutex::new(state.after_crash(seed))))
    }

    /// Returns a file's contents, for tests that corrupt it.
    pub fn contents(&self, path: &Path) -> Option<Vec<u8>> {
        let state = self.0.lock();
        state.names.get(path).map(|inode| state.inodes[inode].now.clone())
    }

    /// Creates or replaces a file durably, for tests that corrupt it.
    pub fn put(&self, path: &Path, bytes: Vec<u8>) {
        let mut state = self.0.lock();
        let inode = match state.names.get(path) {
            Some(inode) => *inode,
            None => state.new_inode(),
        };
        state.inodes.insert(inode, Inode { now: bytes.clone(), durable: bytes, unsynced: Vec::new() });
        state.names.insert(path.to_owned(), inode);
        state.durable_names.insert(path.to_owned(), inode);
        state.add_dir(path.parent());
    }

    /// Removes a file durably, for tests that simulate its loss.
    pub fn lose(&self, path: &Path) {
        let mut state = self.0.lock();
        state.names.remove(path);
        state.durable_names.remove(path);
    }

    fn change_names(&self, make: impl FnOnce(&mut State) -> io::Result<NameChange>) -> io::Result<()> {
        let mut state = self.0.lock();
        let off = state.begin_operation()?;
        let change = make(&mut state)?;
        if off {
            // The change is not visible now, and `crash` decides whether it survives.
            state.unsynced_names.push(change);
            return Err(power_is_off());
        }
        let mut names = std::mem::take(&mut state.names);
        change.apply(&mut names);
        state.names = names;
        state.unsynced_names.push(change);
        Ok(())
    }
}

impl Disk for MemDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn DiskFile>> {
        if mode == OpenMode::CreateNew {
            self.change_names(|state| {
                if state.names.contains_key(path) {
                    return Err(io::ErrorKind::AlreadyExists.into());
                }
                if !path.parent().is_some_and(|dir| state.dirs.contains(dir)) {
                    return Err(io::ErrorKind::NotFound.into());
                }
                let inode = state.new_inode();
                Ok(NameChange::Link(path.to_owned(), inode))
            })?;
        }
        let state = self.0.lock();
        let inode = *state.names.get(path).ok_or(io::ErrorKind::NotFound)?;
        Ok(Box::new(MemFile { disk: Arc::clone(&self.0), inode }))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let state = self.0.lock();
        if !state.dirs.contains(dir) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let inside = state.names.keys().filter(|path| path.parent() == Some(dir));
        Ok(inside.filter_map(|path| Some(path.file_name()?.to_str()?.to_owned())).collect())
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.0.lock().add_dir(Some(dir));
        Ok(())
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.change_names(|state| {
            state.names.get(path).ok_or(io::ErrorKind::NotFound)?;
            Ok(NameChange::Unlink(path.to_owned()))
        })
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.change_names(|state| {
            let inode = *state.names.get(from).ok_or(io::ErrorKind::NotFound)?;
            Ok(NameChange::Rename(from.to_owned(), to.to_owned(), inode))
        })
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.0.lock();
        if !state.begin_sync()? {
            return Ok(());
        }
        let (synced, left) =
            std::mem::take(&mut state.unsynced_names).into_iter().partition(|c| c.is_in(dir));
        state.unsynced_names = left;
        let changes: Vec<NameChange> = synced;
        for change in changes {
            change.apply(&mut state.durable_names);
        }
        Ok(())
    }

    fn free_bytes(&self, _: &Path) -> io::Result<u64> {
        let state = self.0.lock();
        Ok(state.faults.capacity_bytes.map_or(u64::MAX, |all| all.saturating_sub(state.used_bytes())))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        if !self.0.lock().locks.insert(path.to_owned()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(MemLock { disk: Arc::clone(&self.0), path: path.to_owned() }))
    }
}

impl MemFile {
    fn with<T>(&self, f: impl FnOnce(&mut State, u64) -> io::Result<T>) -> io::Result<T> {
        f(&mut self.disk.lock(), self.inode)
    }

    fn sync(&self) -> io::Result<()> {
        self.with(|state, inode| {
            let synced = state.begin_sync();
            let inode = state.inodes.get_mut(&inode).ok_or(io::ErrorKind::NotFound)?;
            match synced {
                Ok(true) => {
                    for (offset, bytes) in std::mem::take(&mut inode.unsynced) {
                        overwrite(&mut inode.durable, offset, &bytes);
                    }
                }
                // The sync reports success but makes nothing durable.
                Ok(false) => {}
                // As on Linux, a failed sync marks the pages clean. They stay readable until the power fails, but no
                // later sync makes them durable.
                Err(_) if !state.powered_off => inode.unsynced.clear(),
                Err(_) => {}
            }
            synced.map(drop)
        })
    }
}

impl DiskFile for MemFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.with(|state, inode| {
            let content = &state.inodes[&inode].now;
            let from = (offset as usize).min(content.len());
            let n = buf.len().min(content.len() - from);
            buf[..n].copy_from_slice(&content[from..from + n]);
            Ok(n)
        })
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.with(|state, inode| {
            let off = state.begin_operation()?;
            state.check_capacity(inode, offset as usize + bytes.len())?;
            state.inodes.get_mut(&inode).ok_or(io::ErrorKind::NotFound)?.write(offset as usize, bytes);
            if off { Err(power_is_off()) } else { Ok(()) }
        })
    }

    fn preallocate(&self, len: u64) -> io::Result<()> {
        let now = self.len()?;
        if now >= len {
            return Ok(());
        }
        self.write_all_at(&vec![0; (len - now) as usize], now)
    }

    fn len(&self) -> io::Result<u64> {
        self.with(|state, inode| Ok(state.inodes[&inode].now.len() as u64))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.sync()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.sync()
    }
}
