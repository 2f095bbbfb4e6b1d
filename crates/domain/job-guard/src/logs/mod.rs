//! Captures a job's output, keeping a small head and the most recent part of each stream within a size limit.
//!
//! A stream is a sequence of segments: `<name>`, which is the head, and then `<name>.<offset>`. A segment ends with a
//! line and is never renamed once it has data, so a log shipper can follow the files. To stay within the limit, the
//! writer deletes the oldest segment after the head. Offsets refer to the stream as it was written, so a reader can
//! follow it. A read skips a deleted part, and returns the offset at which its data starts.
//!
//! Output that the disk rejects leaves a gap of the same kind. The segment after it is created at once: an empty file
//! needs no space, and its name tells readers how much is missing.
//!
//! Earlier releases wrote the same files with other sizes, cut them anywhere, and wrote no time index.

mod reader;
mod segments;
mod times;
mod writer;

pub use reader::offset_since;
pub use reader::{LogChunk, last_lines, read};
pub use segments::keep_end;
pub use writer::LogWriter;

/// The optional directory, beside a stream's files, that gets a hard link to each of them.
pub const SHIPPED: &str = "shipped";
/// Default bytes kept of a stream.
pub const STREAM_LIMIT_BYTES: u64 = 64 * 1024 * 1024;
