//! Defines the keys below [`kinds::FLINK_HA`] through which dispatchers and Flink's plugin exchange records. The plugin
//! owns that prefix, so the table of record kinds does not have them.

use kv_client::TypedKey;
use reserved_keys as kinds;

use crate::names::JobId;
use crate::record::{IndexEntry, JobStart, NewestState};

/// Returns the application of a key that ends with `suffix`.
fn application_of(key: &str, suffix: &str) -> Option<JobId> {
    key.strip_prefix(kinds::FLINK_HA)?.strip_suffix(suffix)?.parse().ok()
}

/// The newest state of an application.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct NewestStateKey(pub JobId);

impl TypedKey for NewestStateKey {
    type Value = NewestState;
    const PREFIX: &'static str = kinds::FLINK_HA;

    fn encode(&self) -> String {
        format!("{}{}/state", Self::PREFIX, self.0)
    }

    fn decode(key: &str) -> Option<Self> {
        application_of(key, "/state").map(Self)
    }
}

/// Lets the JobManager of an application start the job that it has held back.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct JobStartKey(pub JobId);

impl TypedKey for JobStartKey {
    type Value = JobStart;
    const PREFIX: &'static str = kinds::FLINK_HA;

    fn encode(&self) -> String {
        format!("{}{}/start", Self::PREFIX, self.0)
    }

    fn decode(key: &str) -> Option<Self> {
        application_of(key, "/start").map(Self)
    }
}

/// Tells a JobManager that the process of a TaskManager has ended. The next process deletes it before it registers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DeadTaskManagerKey {
    pub application: JobId,
    pub number: u32,
}

impl TypedKey for DeadTaskManagerKey {
    type Value = IndexEntry;
    const PREFIX: &'static str = kinds::FLINK_HA;

    fn encode(&self) -> String {
        format!("{}{}/dead/taskmanager-{}", Self::PREFIX, self.application, self.number)
    }

    fn decode(key: &str) -> Option<Self> {
        let (start, number) = key.rsplit_once('-')?;
        Some(Self { application: application_of(start, "/dead/taskmanager")?, number: number.parse().ok()? })
    }
}
