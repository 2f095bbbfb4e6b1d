//! Holds the result of a range as one pointer per key, so that the caller decides when and how to encode it.

use std::collections::VecDeque;

use bytes::Bytes;
use kv_types::{KeyValue, RangeReply};

use crate::version::{Content, Version};

/// The key versions that a range matched, shared with the state.
pub struct Found {
    pub(crate) versions: VecDeque<Version>,
    pub(crate) keys_only: bool,
    /// True if `limit` truncated the result.
    pub more: bool,
    /// The number of keys in the range, before the limit and filters are applied.
    pub count: i64,
}

impl Found {
    /// Iterates over borrowed views of the versions, without copying them.
    pub fn contents(&self) -> impl ExactSizeIterator<Item = Content<'_>> {
        let shown =
            |content| if self.keys_only { Content { value: &[], stored: None, ..content } } else { content };
        self.versions.iter().map(Version::content).map(shown)
    }

    /// Drops the first `keys` versions.
    pub fn advance(&mut self, keys: usize) {
        self.versions.drain(..keys.min(self.versions.len()));
    }

    /// Converts the versions to [`KeyValue`]s lazily.
    pub fn key_values(self) -> impl ExactSizeIterator<Item = KeyValue> + Send {
        let keys_only = self.keys_only;
        self.versions.into_iter().map(move |version| {
            let kv = version.to_key_value();
            if keys_only { KeyValue { value: Bytes::new(), ..kv } } else { kv }
        })
    }

    /// Builds the complete response.
    pub fn reply(self) -> RangeReply {
        let (more, count) = (self.more, self.count);
        RangeReply { kvs: self.key_values().map(Into::into).collect(), more, count }
    }
}
