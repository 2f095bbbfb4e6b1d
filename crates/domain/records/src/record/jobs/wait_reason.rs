//! Defines why a job waits: a cause, on which planners decide, and a text.
//!
//! Release 0.6.0 has only the text, and parses it. So the stored wording cannot change, and [`WaitReason::message`] rewords
//! it for users. A process of 0.6.0 that replaces the text leaves the stored cause as it is. The cause is therefore stored
//! with a digest of its text, and a text without a matching cause is classified when it is read.

use std::ops::Deref;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::record::Job;
use crate::stored::{OpenEnum, UnknownFields};

const RESTORE: &str = "the job's tasks are initializing and restoring their state";
const FLINK_RESTART: &str = "Flink is restarting the job";
const FLINK_OUTAGE: &str = "waiting for the Flink cluster; the job's state there is unknown";
const NO_NODE: &str = "no server node lives";
const NODES_CLOSED: &str = "every server node is being drained,";
const NO_FLINK_CLUSTER: &str = "no server node knows a Flink cluster";
const NO_CAPABLE_NODE: &str = "waiting for a server node";
const FREE_SLOTS: &str = " free slots, the freest node has ";
const NAME_THE_MODE: &str =
    "without mode: application, the job needs a session cluster (engine.flink.rest); ";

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

    /// Classifies a text that was stored without a cause.
    fn of_stored_text(text: &str) -> Self {
        let needs_client = ["a script needs a node with", "under engine flink, JVM options"];
        match text {
            RESTORE => Self::Restore,
            _ if text.starts_with(FLINK_RESTART) => Self::FlinkRestart,
            _ if text.starts_with(FLINK_OUTAGE) => Self::FlinkOutage,
            _ if text.starts_with(NAME_THE_MODE) => Self::Other,
            _ if text.contains(NO_FLINK_CLUSTER) => Self::NoFlinkCluster,
            _ if needs_client.iter().any(|advice| text.contains(advice)) => Self::NoFlinkClient,
            _ if text.starts_with(NO_CAPABLE_NODE) => Self::NoCapableNode,
            _ if text.starts_with(NO_NODE) => Self::NoNode,
            _ if text.starts_with(NODES_CLOSED) => Self::NodesClosed,
            _ if text.starts_with("needs ") && text.contains(FREE_SLOTS) => Self::NoFreeSlots,
            _ if text.starts_with("needs ") => Self::TooFewSlots,
            _ if text.contains("the nodes are busy") => Self::Busy,
            _ if text.contains("it caps running jobs") => Self::Quota,
            _ => Self::Other,
        }
    }
}

/// Why a job or its run waits. It dereferences to the stored text.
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
        Self::new(WaitCause::Restore, RESTORE)
    }

    /// Returns the reason of a job that Flink is restarting. `failure` may be empty.
    pub fn flink_restart(failure: &str) -> Self {
        let reason = Self::new(WaitCause::FlinkRestart, FLINK_RESTART);
        if failure.is_empty() { reason } else { reason.followed_by(&format!("; last failure: {failure}")) }
    }

    /// Returns the reason of a job whose JobManager fails with `error`.
    pub fn flink_outage(error: &str) -> Self {
        Self::new(WaitCause::FlinkOutage, format!("{FLINK_OUTAGE}: {error}"))
    }

    /// Converts a text that was stored without its cause: by release 0.6.0, or in a job's history.
    pub fn from_stored_text(text: impl Into<String>) -> Self {
        let text = text.into();
        Self::new(WaitCause::of_stored_text(&text), text)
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

    /// Returns the text to show to users.
    pub fn message(&self) -> String {
        let text = &self.text;
        let reworded = |stored, shown| text.replacen(stored, shown, 1);
        match self.cause() {
            WaitCause::NoNode => reworded(NO_NODE, "no node is registered").replacen(
                "start a jobmaster or set single.enable=false",
                "see metactl cluster status",
                1,
            ),
            WaitCause::NodesClosed => reworded(NODES_CLOSED, "every node is draining,"),
            WaitCause::NoFlinkCluster => {
                NAME_THE_MODE.to_owned()
                    + &reworded(NO_FLINK_CLUSTER, "no node is configured for a Flink cluster")
            }
            WaitCause::NoFlinkClient => {
                NAME_THE_MODE.to_owned() + &reworded(NO_CAPABLE_NODE, "waiting for a node")
            }
            WaitCause::NoCapableNode => reworded(NO_CAPABLE_NODE, "waiting for a node"),
            WaitCause::TooFewSlots => format!("no node can fit the job: it {text}"),
            WaitCause::NoFreeSlots => {
                let slots = reworded(FREE_SLOTS, ", and the most on one node is ");
                format!("the nodes are busy: not enough free slots: the job {slots}")
            }
            WaitCause::Busy
            | WaitCause::Quota
            | WaitCause::Restore
            | WaitCause::FlinkRestart
            | WaitCause::FlinkOutage
            | WaitCause::Other => text.clone(),
        }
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
    text_digest: u32,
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
            stored.wait_cause =
                Some(StoredCause { kind: cause, text_digest: fingerprint(text.bytes()), extra });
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
        Some(StoredCause { kind, text_digest, extra }) if text_digest == fingerprint(text.bytes()) => {
            WaitReason { cause: kind, text, extra }
        }
        Some(_) | None => WaitReason::from_stored_text(text),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_reasons_have_the_texts_of_released_nodes() {
        for (reason, text) in [
            (WaitReason::restore(), "the job's tasks are initializing and restoring their state"),
            (WaitReason::flink_restart("boom"), "Flink is restarting the job; last failure: boom"),
            (
                WaitReason::flink_outage("boom"),
                "waiting for the Flink cluster; the job's state there is unknown: boom",
            ),
            (WaitReason::other("boom"), "boom"),
        ] {
            assert_eq!(&*reason, text);
            assert_eq!(WaitReason::from_stored_text(text), reason);
        }
    }
}
