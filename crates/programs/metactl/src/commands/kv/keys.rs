//! Defines the arguments that select a key or a range, which several commands share.

use clap::Args;
use kv_types::KeyRange;

/// A key or a range.
#[derive(Debug, Args)]
pub(crate) struct Keys {
    /// Key, or the first key of a range.
    pub key: String,
    /// End of the range (exclusive).
    range_end: Option<String>,
    /// Select every key that starts with KEY.
    #[arg(long, conflicts_with_all = ["range_end", "from_key"])]
    prefix: bool,
    /// Select every key that is greater than or equal to KEY.
    #[arg(long, conflicts_with = "range_end")]
    from_key: bool,
}

impl Keys {
    /// Converts the arguments to etcd's range encoding.
    pub(crate) fn range(&self) -> KeyRange {
        let key = self.key.clone();
        match (self.prefix, self.from_key, &self.range_end) {
            (true, ..) => KeyRange::prefix(key),
            (_, true, _) if key.is_empty() => KeyRange::prefix(key),
            (_, true, _) => KeyRange::between(key, "\0"),
            (_, _, Some(end)) => KeyRange::between(key, end.clone()),
            (_, _, None) => KeyRange::one(key),
        }
    }
}
