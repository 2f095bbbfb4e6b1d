//! Defines the one key below [`kinds::FLINK_HA`] that is read as a record. Flink's plugin owns that prefix, so the table
//! of record kinds does not have it.

use meta_client::TypedKey;
use record_kinds as kinds;

use crate::names::JobId;
use crate::record::NewestState;

const SUFFIX: &str = "/state";

/// The newest state of an application.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct NewestStateKey(pub JobId);

impl TypedKey for NewestStateKey {
    type Value = NewestState;
    const PREFIX: &'static str = kinds::FLINK_HA;

    fn encode(&self) -> String {
        format!("{}{}{SUFFIX}", Self::PREFIX, self.0)
    }

    fn decode(key: &str) -> Option<Self> {
        key.strip_prefix(Self::PREFIX)?.strip_suffix(SUFFIX)?.parse().ok().map(Self)
    }
}
