//! Stores tables: immutable, checksummed files of records that incremental checkpoints share.
//!
//! A record's id is the same on every replica, and says nothing about where the record is. Records can therefore be
//! copied to a new table, or received from a peer, without changing whatever refers to them.
//!
//! A checkpoint holds a [`TableSet`] of each [`Kind`]: tables, and which of their records are live.

mod file;
mod repair;
mod set;
#[cfg(test)]
mod tests;
mod writer;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use thiserror::Error;

pub use self::file::Table;
pub use self::set::{Selection, TableSet};
pub use self::writer::TableWriter;
use crate::disk::Disk;

/// Identifies a record among all tables of its kind.
pub type RecordId = (i64, u64);

const BUILDING: &str = ".building";

/// What a table holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Large values, which are read on demand.
    Values,
    /// Keys with their revisions and small values, which are loaded at startup.
    Versions,
}

impl Kind {
    /// Both kinds. `kind as usize` is the index.
    pub const ALL: [Self; 2] = [Self::Values, Self::Versions];

    fn prefix(self) -> &'static str {
        match self {
            Self::Values => "values-",
            Self::Versions => "versions-",
        }
    }
}

/// Identifies a table in its directory. It is displayed as the file's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TableName {
    /// What the table holds.
    pub kind: Kind,
    /// The sequence number; higher is newer.
    pub number: u64,
}

impl TableName {
    /// Parses the name of a finished table's file.
    pub fn parse(name: &str) -> Option<Self> {
        let of_kind = |kind: Kind| {
            Some(Self { kind, number: u64::from_str_radix(name.strip_prefix(kind.prefix())?, 16).ok()? })
        };
        Kind::ALL.into_iter().find_map(of_kind).filter(|parsed| parsed.to_string() == name)
    }
}

impl std::fmt::Display for TableName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}{:016x}", self.kind.prefix(), self.number)
    }
}

/// A failure to read or write a table.
#[derive(Debug, Error)]
pub enum TableError {
    /// The file is missing, corrupt or on a failing disk.
    #[error("{} is damaged: {what}", path.display())]
    Damaged {
        /// The table.
        name: TableName,
        /// Its path.
        path: PathBuf,
        /// A description of the damage.
        what: String,
    },
    /// An operation failed for a reason that may pass, such as a full disk or too many open files.
    #[error("{}: {source}", path.display())]
    Io {
        /// The affected file or directory.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

impl TableError {
    fn io(path: &Path) -> impl Fn(io::Error) -> Self + Copy {
        move |source| Self::Io { path: path.to_owned(), source }
    }
}

/// A directory of tables.
pub struct Tables {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    files: Mutex<Files>,
}

struct Files {
    /// The finished files, each with its table once that is open.
    tables: BTreeMap<TableName, Option<Arc<Table>>>,
    /// Tables whose records must not become part of another checkpoint.
    distrusted: BTreeSet<TableName>,
    last_number: u64,
}

impl Tables {
    /// Opens a directory, creating it if needed, and removes the files of interrupted writes.
    pub fn open_dir(disk: Arc<dyn Disk>, dir: &Path) -> Result<Self, TableError> {
        let failed = TableError::io(dir);
        disk.create_dir_all(dir).map_err(failed)?;
        let mut files = Files { tables: BTreeMap::new(), distrusted: BTreeSet::new(), last_number: 0 };
        for file in disk.list(dir).map_err(failed)? {
            let Some(name) = TableName::parse(file.split('.').next().unwrap_or_default()) else { continue };
            files.last_number = files.last_number.max(name.number);
            match &file[name.to_string().len()..] {
                "" => drop(files.tables.insert(name, None)),
                BUILDING => disk.remove_file(&dir.join(file)).map_err(failed)?,
                _ => {}
            }
        }
        // After a crash of the process, a table may be visible although its name is not durable.
        disk.sync_dir(dir).map_err(failed)?;
        Ok(Self { disk, dir: dir.to_owned(), files: Mutex::new(files) })
    }

    /// Opens a table, unless it is open. That reads its directory, but none of its records.
    pub fn open(&self, name: TableName) -> Result<Arc<Table>, TableError> {
        if let Some(Some(open)) = self.files.lock().tables.get(&name) {
            return Ok(open.clone());
        }
        let table = Arc::new(Table::open(self.disk.clone(), self.path(name, ""), name)?);
        Ok(self.files.lock().tables.entry(name).or_default().get_or_insert(table).clone())
    }

    /// Returns the trusted tables of a kind that can be opened, newest first, whether or not a checkpoint has them.
    pub fn reusable(&self, kind: Kind) -> Vec<Arc<Table>> {
        let files = self.files.lock();
        let is_wanted = |name: &TableName| name.kind == kind && !files.distrusted.contains(name);
        let names: Vec<_> = files.tables.keys().rev().copied().filter(is_wanted).collect();
        drop(files);
        names.into_iter().filter_map(|name| self.open(name).ok()).collect()
    }

    /// Excludes a table from [`Tables::reusable`].
    pub fn distrust(&self, name: TableName) {
        self.files.lock().distrusted.insert(name);
    }

    /// Deletes all tables except those in `keep` and those that are still in use. Returns true if any is in use.
    pub fn remove_unused(&self, keep: &BTreeSet<TableName>) -> Result<bool, TableError> {
        let mut files = self.files.lock();
        let mut unused = Vec::new();
        let mut in_use = false;
        files.tables.retain(|name, open| {
            // Only this map hands out new references, and it is locked.
            let is_held = open.as_ref().is_some_and(|table| Arc::strong_count(table) > 1);
            in_use |= is_held && !keep.contains(name);
            let stays = is_held || keep.contains(name);
            unused.extend((!stays).then(|| name.to_string()));
            stays
        });
        drop(files);
        self.remove(&unused).map(|()| in_use)
    }

    /// Deletes all tables, even those that are in use.
    pub fn remove_all(&self) -> Result<(), TableError> {
        let tables = std::mem::take(&mut self.files.lock().tables);
        self.remove(&tables.keys().map(TableName::to_string).collect::<Vec<_>>())
    }

    fn remove(&self, files: &[String]) -> Result<(), TableError> {
        for path in files.iter().map(|file| self.dir.join(file)) {
            ignore_missing(self.disk.remove_file(&path)).map_err(TableError::io(&path))?;
        }
        if files.is_empty() {
            Ok(())
        } else {
            self.disk.sync_dir(&self.dir).map_err(TableError::io(&self.dir))
        }
    }

    fn next_name(&self, kind: Kind) -> TableName {
        let mut files = self.files.lock();
        files.last_number += 1;
        TableName { kind, number: files.last_number }
    }

    fn path(&self, name: TableName, suffix: &str) -> PathBuf {
        self.dir.join(format!("{name}{suffix}"))
    }
}

fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
