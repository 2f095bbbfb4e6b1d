//! Walks the B+tree of one bucket in key order, and validates each page that it reads.

use bytes::{Buf as _, Bytes};

use super::error::ReadError;
use super::file::Database;
use crate::bolt::{
    BRANCH_PAGE, BUCKET_ELEMENT, BUCKET_HEADER_BYTES, ELEMENT_BYTES, LEAF_PAGE, PAGE_HEADER_BYTES,
};

/// Maximum height of a tree. A database of a terabyte needs fewer than 10 levels.
const MAX_DEPTH: usize = 32;
/// Maximum size of an entry, as in bbolt.
const MAX_ENTRY_BYTES: u64 = 1 << 31;

/// A key and a value of a bucket.
pub(super) struct Entry {
    /// Where the key is in the file. The value follows it.
    pub(super) offset: u64,
    pub(super) key: Bytes,
    pub(super) value: Bytes,
    is_bucket: bool,
}

impl Entry {
    pub(super) fn damaged(&self, cause: impl Into<String>) -> ReadError {
        ReadError::damaged(self.offset, cause)
    }
}

/// A branch or leaf page with its overflow pages.
struct Node {
    offset: u64,
    length: u64,
    /// The first page. Later bytes are read when they are needed.
    start: Bytes,
    is_leaf: bool,
    count: u64,
    /// The index of the next element.
    next: u64,
    /// The end of the last entry. Entries may not overlap, or a small file could yield any amount of data.
    used: u64,
}

impl Node {
    /// Reads the node at `page`. `from` is the offset of the reference to it.
    fn read(database: &mut Database, page: u64, from: u64) -> Result<Self, ReadError> {
        let offset = database.visit(page, from)?;
        let start = database.read(offset, database.page_size() as usize)?;
        let (id, overflow) = ((&start[..]).get_u64_le(), u64::from((&start[12..]).get_u32_le()));
        if id != page {
            return Err(ReadError::damaged(offset, format!("page {page} has the id {id}")));
        }
        for next in 1..=overflow {
            database.visit(page + next, offset)?;
        }
        Self::new(offset, (1 + overflow) * database.page_size(), start)
    }

    /// `start` holds at least the page header.
    fn new(offset: u64, length: u64, start: Bytes) -> Result<Self, ReadError> {
        let (flags, count) = ((&start[8..]).get_u16_le(), u64::from((&start[10..]).get_u16_le()));
        if flags != LEAF_PAGE && flags != BRANCH_PAGE {
            return Err(ReadError::damaged(
                offset,
                format!("page type {flags:#x} is not a branch or a leaf"),
            ));
        }
        let (is_leaf, used) = (flags == LEAF_PAGE, element_position(count));
        if used > length || (count == 0 && !is_leaf) {
            return Err(ReadError::damaged(offset, format!("the page cannot have {count} elements")));
        }
        Ok(Self { offset, length, start, is_leaf, count, next: 0, used })
    }

    /// Returns a part of the node, which the caller has checked against its length.
    fn bytes(&self, database: &Database, position: u64, length: usize) -> Result<Bytes, ReadError> {
        if position + length as u64 <= self.start.len() as u64 {
            return Ok(self.start.slice(position as usize..position as usize + length));
        }
        database.read(self.offset + position, length)
    }

    /// Reads the entry of the leaf element at `position`.
    fn entry(&mut self, database: &Database, position: u64) -> Result<Entry, ReadError> {
        let mut element = self.bytes(database, position, ELEMENT_BYTES)?;
        let [flags, distance, key_bytes, value_bytes] = [(); 4].map(|()| element.get_u32_le());
        let (start, length) = (position + u64::from(distance), u64::from(key_bytes) + u64::from(value_bytes));
        if start < self.used || start + length > self.length {
            return Err(ReadError::damaged(
                self.offset + position,
                "an entry overlaps another or exceeds its page",
            ));
        }
        let offset = self.offset + start;
        if length > MAX_ENTRY_BYTES {
            let cause = format!("an entry has {length} bytes; the limit is {MAX_ENTRY_BYTES}");
            return Err(ReadError::unsupported(offset, cause));
        }
        self.used = start + length;
        let mut value = self.bytes(database, start, length as usize)?;
        let key = value.split_to(key_bytes as usize);
        Ok(Entry { offset, key, value, is_bucket: flags & BUCKET_ELEMENT != 0 })
    }
}

fn element_position(index: u64) -> u64 {
    PAGE_HEADER_BYTES as u64 + index * ELEMENT_BYTES as u64
}

/// A position in a bucket. The default is an empty bucket.
#[derive(Default)]
pub(super) struct Cursor {
    /// The nodes from the root to the current one.
    path: Vec<Node>,
    last_key: Bytes,
}

impl Cursor {
    /// Opens the tree whose entries are the buckets.
    pub(super) fn root(database: &mut Database) -> Result<Self, ReadError> {
        let (page, from) = database.root();
        Node::read(database, page, from).map(Self::at)
    }

    /// Opens the bucket that an entry of the root describes.
    pub(super) fn bucket(database: &mut Database, entry: &Entry) -> Result<Self, ReadError> {
        if !entry.is_bucket || entry.value.len() < BUCKET_HEADER_BYTES {
            return Err(entry.damaged("the entry is not a bucket"));
        }
        let inline = entry.value.slice(BUCKET_HEADER_BYTES..);
        let offset = entry.offset + (entry.key.len() + BUCKET_HEADER_BYTES) as u64;
        let node = match (&entry.value[..]).get_u64_le() {
            0 if inline.len() < PAGE_HEADER_BYTES => {
                return Err(entry.damaged("the inline bucket has no page"));
            }
            0 => Node::new(offset, inline.len() as u64, inline)?,
            page => Node::read(database, page, entry.offset)?,
        };
        Ok(Self::at(node))
    }

    fn at(root: Node) -> Self {
        Self { path: vec![root], last_key: Bytes::new() }
    }

    /// Returns the next entry, or `None` after the last.
    pub(super) fn next(&mut self, database: &mut Database) -> Result<Option<Entry>, ReadError> {
        while let Some(node) = self.path.last_mut() {
            if node.next == node.count {
                self.path.pop();
                continue;
            }
            let position = element_position(node.next);
            node.next += 1;
            if node.is_leaf {
                let entry = node.entry(database, position)?;
                // This also rejects an empty key, as bbolt does.
                if entry.key <= self.last_key {
                    return Err(entry.damaged("the keys are out of order"));
                }
                self.last_key = entry.key.clone();
                return Ok(Some(entry));
            }
            let (child, from) = (node.bytes(database, position + 8, 8)?.get_u64_le(), node.offset + position);
            if self.path.len() == MAX_DEPTH {
                return Err(ReadError::damaged(from, format!("the tree has more than {MAX_DEPTH} levels")));
            }
            self.path.push(Node::read(database, child, from)?);
        }
        Ok(None)
    }
}
