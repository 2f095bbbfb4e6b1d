//! Defines the operations that a directory and a bucket share. Paths are relative to the state directory.

use std::io;

/// Something that a walk has found.
pub(super) enum Found {
    File {
        bytes: u64,
        modified_ms: u64,
    },
    Directory {
        modified_ms: u64,
    },
    /// A link, a special file or an unreadable directory, as a predicate of its path.
    Problem(String),
}

/// Receives each path of a walk. Its error ends the walk.
pub(super) type Visitor<'a> = dyn FnMut(&str, Found) -> io::Result<()> + 'a;

pub(super) trait Storage: Sync {
    /// Visits everything below `path`, which need not exist.
    fn walk(&self, path: &str, visit: &mut Visitor<'_>) -> io::Result<()>;

    /// Returns the names of the directories in `path`, which need not exist. It may return other names too.
    fn children(&self, path: &str) -> io::Result<Vec<String>>;

    /// Passes a file's content to `consume`, in chunks, until that fails.
    fn read(&self, path: &str, consume: &mut dyn FnMut(&[u8]) -> io::Result<()>) -> io::Result<()>;

    /// Deletes a file. A missing one is no error.
    fn delete_file(&self, path: &str) -> io::Result<()>;

    /// Deletes everything below `path`.
    fn delete_tree(&self, path: &str) -> io::Result<()>;
}

/// The error of an operation after the end of its request.
pub(super) fn interrupted() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "the node has reached its time limit for one request")
}
