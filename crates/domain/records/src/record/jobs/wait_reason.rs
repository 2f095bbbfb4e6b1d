//! Defines why a job waits: a cause, on which planners decide, and a text.
//!
//! `migrations::wait_reasons` finds the cause of a text that was stored without one, and rewords the stored texts for users.

use std::ops::Deref;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::record::Job;
use crate::stored::{OpenEnum, UnknownFields};

/// What a job waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WaitCause {
    /// No node is registered.
    NoNode,
    /// Every node is draining, is stopping or has no Java.
    NodesClosed,
    /// No node is configured for a session cluster.
    NoFlinkCluster,
    /// No node has the Flink client that submits the job to a session cluster.
    NoFlinkClient,
    /// No node has the other capabilities that the job requires.
    NoCapableNode,
    /// The job needs more slots than the largest node has.
    TooFewSlots,
    /// No node has enough free slots now.
    NoFreeSlots,
    /// Other jobs use the memory or the CPUs that it needs, or are ahead of it in the queue.
    Busy,
    /// The other jobs of its user use the quota.
    Quota,
    /// Its tasks take long to start.
    Restore,
    /// Flink is restarting it.
    FlinkRestart,
    /// Its JobManager does not respond.
    FlinkOutage,
    /// Something that no decision of this release depends on.
    #[serde(other)]
    Other,
}

impl WaitCause {
    /// True if the wait ends once other jobs have ended.
    pub(crate) fn is_queued(self) -> bool {
        matches!(self, Self::NoFreeSlots | Self::Busy | Self::Quota)
    }
}

/// Why a job or its run waits. It dereferences to the stored text. Show [`Self::message`] to users.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WaitReason {
    cause: OpenEnum<WaitCause>,
    text: String,
    /// The unknown fields of the stored cause.
    extra: UnknownFields,
}

impl WaitReason {
    pub(crate) fn new(cause: WaitCause, text: impl Into<String>) -> Self {
        Self { cause: cause.into(), text: text.into(), extra: UnknownFields::NONE }
    }

    /// Returns a reason that is only shown to users.
    pub fn other(text: impl Into<String>) -> Self {
        Self::new(WaitCause::Other, text)
    }

    /// Returns the reason of a job whose tasks take long to start.
    pub fn restore() -> Self {
        Self::new(WaitCause::Restore, "the job's tasks are initializing and restoring their state")
    }

    /// Returns the reason of a job that Flink is restarting. `failure` may be empty.
    pub fn flink_restart(failure: &str) -> Self {
        let reason = Self::new(WaitCause::FlinkRestart, "Flink is restarting the job");
        if failure.is_empty() { reason } else { reason.followed_by(&format!("; last failure: {failure}")) }
    }

    /// Returns the reason of a job whose JobManager fails with `error`.
    pub fn flink_outage(error: &str) -> Self {
        let text = format!("waiting for the Flink cluster; the job's state there is unknown: {error}");
        Self::new(WaitCause::FlinkOutage, text)
    }

    /// Appends a detail to the text, and keeps the cause.
    #[must_use]
    pub fn followed_by(mut self, detail: &str) -> Self {
        self.text.push_str(detail);
        self
    }

    /// Returns what the job waits for.
    pub fn cause(&self) -> WaitCause {
        self.cause.known
    }
}

impl Deref for WaitReason {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}

impl Job {
    /// Returns the cause of its wait reason, or `None` if it does not wait.
    pub fn wait_cause(&self) -> Option<WaitCause> {
        self.waiting.as_ref().map(WaitReason::cause)
    }
}

/// The two fields at the top level of a job or a run.
#[derive(Serialize, Deserialize)]
struct StoredReason {
    #[serde(skip_serializing_if = "Option::is_none")]
    waiting: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    wait_cause: Option<StoredCause>,
}

#[derive(Serialize, Deserialize)]
struct StoredCause {
    kind: OpenEnum<WaitCause>,
    /// The fingerprint of the text. Release 0.7.0 cannot decode a cause without it.
    #[serde(default)]
    text_digest: Option<u32>,
    #[serde(flatten)]
    extra: UnknownFields,
}

/// FNV-1a. The result is stored, so the function must not change.
pub(crate) fn fingerprint(bytes: impl Iterator<Item = u8>) -> u32 {
    bytes.fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}

/// Omits the cause `Other`, unless a reader would classify the text as something else.
pub(in crate::record) fn serialize<S: Serializer>(
    reason: &Option<WaitReason>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let mut stored = StoredReason { waiting: None, wait_cause: None };
    if let Some(WaitReason { cause, text, extra }) = reason.clone() {
        let is_default = cause == WaitCause::Other
            && !cause.is_of_later_release()
            && cause == WaitCause::of_stored_text(&text);
        if !is_default {
            let text_digest = Some(fingerprint(text.bytes()));
            stored.wait_cause = Some(StoredCause { kind: cause, text_digest, extra });
        }
        stored.waiting = Some(text);
    }
    stored.serialize(serializer)
}

pub(in crate::record) fn deserialize<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<WaitReason>, D::Error> {
    let StoredReason { waiting, wait_cause } = StoredReason::deserialize(deserializer)?;
    Ok(waiting.map(|text| match wait_cause {
        Some(StoredCause { kind, text_digest, extra }) if !WaitCause::is_outdated(text_digest, &text) => {
            WaitReason { cause: kind, text, extra }
        }
        Some(_) | None => WaitReason::from_stored_text(text),
    }))
}
