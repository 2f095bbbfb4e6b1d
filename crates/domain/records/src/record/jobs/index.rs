//! Defines the values of the keys that [`crate::index`] maintains.

use kv_client::{Extra, Record};
use kv_types::Revision;
use serde::{Deserialize, Serialize};

/// The value of an index key, whose information is all in the key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexEntry {
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Record for IndexEntry {}

/// `/job-index-status/v1`: exists while every job and run has its index entries.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexStatus {
    /// The revision up to which a dispatcher has compared the entries with the records.
    pub verified: Revision,
    /// Fields added by newer releases, preserved on rewrite.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Record for IndexStatus {}
