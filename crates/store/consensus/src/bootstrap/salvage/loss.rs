//! Describes what a salvage could not recover.

use std::fmt;
use std::ops::RangeInclusive;

use bytes::Bytes;
use kv_types::Revision;

/// One thing that a salvaged state lacks. It is displayed as one line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Loss {
    /// A key was deleted, because its value is unreadable.
    Value {
        /// The key.
        key: Bytes,
        /// The revision of its last put.
        revision: Revision,
    },
    /// One put or delete is unreadable. If it was the key's last, the key is absent or has an earlier value.
    Change {
        /// The key that the damaged bytes name, which may be wrong.
        key: Option<Bytes>,
        /// The revision of the change.
        revision: Revision,
    },
    /// A whole table of puts and deletes is unreadable, for this reason.
    Table(String),
    /// Log entries are unreadable, and the later ones were applied without them.
    Gap {
        /// The indexes of the entries.
        indexes: RangeInclusive<u64>,
        /// The first damage in the log.
        cause: String,
    },
    /// The end of the log is unreadable.
    Entries {
        /// The index of the last entry that was applied.
        after: u64,
        /// The revision after that entry.
        revision: Revision,
        /// The damage.
        cause: String,
    },
    /// A transaction compared a lost value by order, so it may have taken the wrong branch.
    Compare {
        /// The index of the transaction's log entry.
        index: u64,
        /// The key of the value.
        key: Bytes,
    },
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Value { key, revision } => {
                write!(
                    f,
                    "dropped key \"{}\": its value of revision {revision} is unreadable",
                    key.escape_ascii()
                )
            }
            Self::Change { key, revision } => {
                let key = key.as_ref().map(|key| format!(", probably of key \"{}\"", key.escape_ascii()));
                write!(
                    f,
                    "dropped a put or delete at revision {revision}{}: the key may be absent or have an earlier value",
                    key.unwrap_or_default()
                )
            }
            Self::Table(cause) => write!(
                f,
                "dropped a file of puts and deletes, whose keys may be absent or have earlier values: {cause}"
            ),
            Self::Gap { indexes, cause } => write!(
                f,
                "dropped the writes in log entries {} to {}, whose keys may be absent or have earlier values: {cause}",
                indexes.start(),
                indexes.end()
            ),
            Self::Entries { after, revision, cause } => write!(
                f,
                "dropped any log entries after index {after}, and so any writes after revision {revision}: {cause}"
            ),
            Self::Compare { index, key } => write!(
                f,
                "a transaction in log entry {index} may have taken the wrong branch: it compares the lost value of key \
                 \"{}\"",
                key.escape_ascii()
            ),
        }
    }
}
