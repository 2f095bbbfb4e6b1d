//! Reads etcd's database from a snapshot or from a data directory. No part of the input is trusted.
//!
//! The reader holds one path through a B+tree, one value, and one bit for each page of the file.
//!
//! | module | responsibility |
//! |---|---|
//! | `status` | verifies a snapshot and counts its contents |
//! | `reader` | yields the contents, and checks that the history is complete |
//! | `wal` | finds the requests in a data directory's WAL that follow its database's index |
//! | `replay` | decides whether those requests would change the database |
//! | `decode` | converts the entries of buckets into records |
//! | `cursor` | walks a bucket |
//! | `file` | the lock, the meta pages and the checksum |

mod cursor;
mod decode;
mod error;
mod file;
mod reader;
mod replay;
mod status;
#[cfg(test)]
mod tests;
mod wal;

pub use self::error::ReadError;
pub use self::file::{Checksum, is_etcd};
pub use self::reader::{Item, Reader};
pub use self::status::{Status, status};
