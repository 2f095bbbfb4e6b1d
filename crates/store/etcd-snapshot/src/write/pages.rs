//! Encodes bbolt's pages, and numbers them in the order in which they are written.

use crate::bolt::{
    BRANCH_PAGE, ELEMENT_BYTES, LEAF_PAGE, MAGIC, META_PAGE, PAGE_HEADER_BYTES, VERSION, meta_checksum,
};

/// bbolt reads the page size from the file, so this need not be the host's.
pub(super) const PAGE_BYTES: usize = 4096;
/// bbolt's limit on a key. etcd exits if it has to write a longer one.
pub(super) const MAX_KEY_BYTES: usize = 32768;

const FREELIST_PAGE: u16 = 0x10;
/// The freelist follows the two meta pages.
const FREELIST_ID: u64 = 2;

/// An element of a node: a key with its value in a leaf, or with its child in a branch.
pub(super) struct Element {
    pub(super) key: Vec<u8>,
    pub(super) value: Vec<u8>,
    pub(super) child: u64,
}

impl Element {
    /// The space that it takes in a page.
    pub(super) fn bytes(&self) -> usize {
        ELEMENT_BYTES + self.key.len() + self.value.len()
    }
}

/// The type of a node.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    Branch,
    /// A leaf, with the flags of its elements.
    Leaf(u32),
}

/// The pages after the head.
pub(super) struct Pages {
    next_id: u64,
    buffer: Vec<u8>,
}

impl Pages {
    pub(super) fn new() -> Self {
        Self { next_id: FREELIST_ID + 1, buffer: Vec::new() }
    }

    /// The number of pages so far, including the head.
    pub(super) fn count(&self) -> u64 {
        self.next_id
    }

    /// The number of bytes that `take` would return.
    pub(super) fn buffered(&self) -> usize {
        self.buffer.len()
    }

    pub(super) fn take(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.buffer)
    }

    /// Writes a node on as many pages as it needs, and returns the id of the first.
    pub(super) fn write(&mut self, kind: Kind, elements: &[Element]) -> u64 {
        let (id, out) = (self.next_id, &mut self.buffer);
        let pages =
            (PAGE_HEADER_BYTES + elements.iter().map(Element::bytes).sum::<usize>()).div_ceil(PAGE_BYTES);
        let flags = if matches!(kind, Kind::Branch) { BRANCH_PAGE } else { LEAF_PAGE };
        page_header(out, id, flags, elements.len() as u16, pages as u32 - 1);
        let mut position = elements.len() * ELEMENT_BYTES;
        for Element { key, value, child } in elements {
            let (at, key_bytes) = (position as u32, key.len() as u32);
            let fields = match kind {
                Kind::Branch => [at, key_bytes, *child as u32, (*child >> 32) as u32],
                Kind::Leaf(flags) => [flags, at, key_bytes, value.len() as u32],
            };
            fields.iter().for_each(|field| out.extend_from_slice(&field.to_le_bytes()));
            position = position + key.len() + value.len() - ELEMENT_BYTES;
        }
        for element in elements {
            out.extend_from_slice(&element.key);
            out.extend_from_slice(&element.value);
        }
        pad(out);
        self.next_id += pages as u64;
        id
    }
}

/// Encodes the two meta pages and the empty freelist of a database whose last page is its root bucket.
pub(super) fn head(page_count: u64) -> Vec<u8> {
    let mut out = Vec::new();
    for id in 0..FREELIST_ID {
        page_header(&mut out, id, META_PAGE, 0, 0);
        let start = out.len();
        out.extend([MAGIC, VERSION, PAGE_BYTES as u32, 0].map(u32::to_le_bytes).as_flattened());
        out.extend(bucket_header(page_count - 1));
        // bbolt stores the meta of transaction N on page N % 2.
        out.extend([FREELIST_ID, page_count, id].map(u64::to_le_bytes).as_flattened());
        out.extend(meta_checksum(&out[start..]).to_le_bytes());
        pad(&mut out);
    }
    page_header(&mut out, FREELIST_ID, FREELIST_PAGE, 0, 0);
    pad(&mut out);
    out
}

/// Encodes a bucket that is not inline.
pub(super) fn bucket_header(root_page: u64) -> Vec<u8> {
    [root_page, 0].map(u64::to_le_bytes).concat()
}

fn page_header(out: &mut Vec<u8>, id: u64, flags: u16, count: u16, overflow: u32) {
    out.extend_from_slice(&id.to_le_bytes());
    out.extend_from_slice(&flags.to_le_bytes());
    out.extend_from_slice(&count.to_le_bytes());
    out.extend_from_slice(&overflow.to_le_bytes());
}

fn pad(out: &mut Vec<u8>) {
    out.resize(out.len().next_multiple_of(PAGE_BYTES), 0);
}
