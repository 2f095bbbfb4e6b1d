//! What a range found, still as the state has it: a pointer a key, whatever is in them. Whoever answers with it decides when
//! to make more of it.

use std::collections::VecDeque;

use bytes::Bytes;
use meta_types::{KeyValue, RangeReply};

use crate::version::{Content, Version};

/// See the module.
pub struct Found {
    pub(crate) versions: VecDeque<Version>,
    pub(crate) keys_only: bool,
    /// True if `limit` cut the answer.
    pub more: bool,
    /// Keys in the range before limit and filters.
    pub count: i64,
}

impl Found {
    /// The keys, where they lie.
    pub fn contents(&self) -> impl ExactSizeIterator<Item = Content<'_>> {
        let shown = |content| if self.keys_only { Content { value: &[], ..content } } else { content };
        self.versions.iter().map(Version::content).map(shown)
    }

    /// Lets go of the first so many keys.
    pub fn advance(&mut self, keys: usize) {
        self.versions.drain(..keys.min(self.versions.len()));
    }

    /// The keys, one after the other.
    pub fn key_values(self) -> impl ExactSizeIterator<Item = KeyValue> + Send {
        let keys_only = self.keys_only;
        self.versions.into_iter().map(move |version| {
            let kv = version.to_key_value();
            if keys_only { KeyValue { value: Bytes::new(), ..kv } } else { kv }
        })
    }

    /// All at once.
    pub fn reply(self) -> RangeReply {
        let (more, count) = (self.more, self.count);
        RangeReply { kvs: self.key_values().map(Into::into).collect(), more, count }
    }
}
