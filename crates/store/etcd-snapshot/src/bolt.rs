//! Defines the layout of a bbolt file. All integers are little-endian, as on every platform that etcd supports fully.
//!
//! ```text
//! page            id u64 | flags u16 | count u16 | overflow u32 | body     spans 1 + overflow pages
//! meta body       magic u32 | version u32 | page size u32 | flags u32 | root bucket | freelist page u64 |
//!                 page count u64 | transaction id u64 | FNV-1a of the preceding fields u64      pages 0 and 1
//! branch element  position u32 | key length u32 | child page u64
//! leaf element    flags u32 | position u32 | key length u32 | value length u32
//! bucket          root page u64 | sequence u64     with root page 0, a leaf page follows inline
//! ```
//! An element's position is the distance from the element to its key. A value follows its key.

/// The first field of a meta page.
pub(crate) const MAGIC: u32 = 0xED0C_DAED;
/// The only version of the file format.
pub(crate) const VERSION: u32 = 2;

pub(crate) const PAGE_HEADER_BYTES: usize = 16;
/// Size of a branch element and of a leaf element.
pub(crate) const ELEMENT_BYTES: usize = 16;
pub(crate) const BUCKET_HEADER_BYTES: usize = 16;
/// Size of a meta page's body, including its checksum.
pub(crate) const META_BYTES: usize = 64;

pub(crate) const BRANCH_PAGE: u16 = 0x01;
pub(crate) const LEAF_PAGE: u16 = 0x02;
pub(crate) const META_PAGE: u16 = 0x04;
/// Marks a leaf element whose value is a bucket.
pub(crate) const BUCKET_ELEMENT: u32 = 0x01;

/// Size of the SHA-256 that follows the database in a snapshot.
pub(crate) const CHECKSUM_BYTES: usize = 32;

/// Computes the checksum of a meta page over the fields that precede it: 64-bit FNV-1a.
pub(crate) fn meta_checksum(fields: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
    fields.iter().fold(0xcbf2_9ce4_8422_2325, step)
}
