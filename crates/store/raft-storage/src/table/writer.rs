//! Writes records to new tables. Each is built under a temporary name, synced, read back, and only then renamed.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::BufMut as _;

use super::file::{HEADER, Table, put_entry, record_checksum};
use super::{BUILDING, Kind, RecordId, TableError, TableName, Tables};
use crate::disk::{DiskFile, OpenMode};

/// Keeps a table's offsets within 32 bits.
const MAX_TABLE_BYTES: u64 = 1 << 30;

/// Writes tables of one kind. Dropping it deletes the unfinished one.
pub struct TableWriter {
    tables: Arc<Tables>,
    kind: Kind,
    table_bytes: u64,
    current: Option<Unfinished>,
    finished: Vec<Arc<Table>>,
}

impl TableWriter {
    /// Creates a writer that starts a new table whenever one has reached `table_bytes`.
    pub fn new(tables: Arc<Tables>, kind: Kind, table_bytes: u64) -> Self {
        Self {
            tables,
            kind,
            table_bytes: table_bytes.min(MAX_TABLE_BYTES),
            current: None,
            finished: Vec::new(),
        }
    }

    /// Buffers a record until the next [`TableWriter::flush`]. An id that does not ascend starts a new table.
    pub fn push(&mut self, id: RecordId, payload: &[u8]) -> Result<(), TableError> {
        let is_complete =
            |table: &mut Unfinished| table.last >= Some(id) || table.bytes() >= self.table_bytes;
        if let Some(complete) = self.current.take_if(is_complete) {
            self.finished.push(complete.finish()?);
        }
        let table = match &mut self.current {
            Some(table) => table,
            None => self.current.insert(Unfinished::create(&self.tables, self.tables.next_name(self.kind))?),
        };
        table.push(id, record_checksum(id, payload), payload);
        Ok(())
    }

    /// Writes and syncs the buffered records. Small, frequent syncs delay the log's own syncs less than a large one.
    pub fn flush(&mut self) -> Result<(), TableError> {
        self.current.as_mut().map_or(Ok(()), Unfinished::flush)
    }

    /// Finishes the current table, and returns the tables that were finished since the last call.
    pub fn finish(&mut self) -> Result<Vec<Arc<Table>>, TableError> {
        self.finished.extend(self.current.take().map(Unfinished::finish).transpose()?);
        Ok(std::mem::take(&mut self.finished))
    }
}

pub(super) struct Unfinished {
    tables: Arc<Tables>,
    name: TableName,
    path: PathBuf,
    file: Box<dyn DiskFile>,
    written: u64,
    buffer: Vec<u8>,
    read_back: Vec<u8>,
    directory: Vec<u8>,
    count: u32,
    last: Option<RecordId>,
}

impl Unfinished {
    pub(super) fn create(tables: &Arc<Tables>, name: TableName) -> Result<Self, TableError> {
        let path = tables.path(name, BUILDING);
        let file = tables.disk.open(&path, OpenMode::CreateNew).map_err(TableError::io(&path))?;
        let (buffer, read_back, directory) = (HEADER.to_vec(), Vec::new(), Vec::new());
        Ok(Self {
            tables: tables.clone(),
            name,
            path,
            file,
            written: 0,
            buffer,
            read_back,
            directory,
            count: 0,
            last: None,
        })
    }

    pub(super) fn push(&mut self, id: RecordId, checksum: u32, payload: &[u8]) {
        self.last = Some(id);
        self.buffer.put_u32_le(checksum);
        self.buffer.extend_from_slice(payload);
        put_entry(&mut self.directory, id, payload.len() as u32);
        self.count += 1;
    }

    pub(super) fn buffered(&self) -> usize {
        self.buffer.len()
    }

    fn bytes(&self) -> u64 {
        self.written + (self.buffer.len() + self.directory.len()) as u64
    }

    pub(super) fn flush(&mut self) -> Result<(), TableError> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let failed = TableError::io(&self.path);
        self.file.write_all_at(&self.buffer, self.written).map_err(failed)?;
        self.file.sync_data().map_err(failed)?;
        self.read_back.resize(self.buffer.len(), 0);
        self.file.read_exact_at(&mut self.read_back, self.written).map_err(failed)?;
        if self.read_back != self.buffer {
            return Err(failed(io::Error::other("the bytes read back differ from those written")));
        }
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }

    pub(super) fn finish(mut self) -> Result<Arc<Table>, TableError> {
        self.buffer.extend_from_slice(&self.directory);
        self.buffer.put_u32_le(self.count);
        self.buffer.put_u32_le(crc32c::crc32c(&self.directory));
        self.flush()?;
        let (tables, failed) = (&self.tables, TableError::io(&self.path));
        tables.disk.rename(&self.path, &tables.path(self.name, "")).map_err(failed)?;
        // Opened first, so that the file is deleted as unused if the sync fails.
        let table = tables.open(self.name);
        tables.disk.sync_dir(&tables.dir).map_err(failed).inspect_err(|_| tables.distrust(self.name))?;
        table
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        // A finished table no longer has this name. If removing another fails, the next startup does it.
        let _ = self.tables.disk.remove_file(&self.path);
    }
}
