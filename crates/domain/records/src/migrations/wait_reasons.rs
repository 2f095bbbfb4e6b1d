//! Finds the cause of a wait reason that has only a text, and rewords the stored texts for users.
//!
//! Releases up to 0.6.0 stored no cause, and a job's history has none. The texts below are theirs, so they must not change.

use crate::record::jobs::wait_reason::fingerprint;
use crate::record::{WaitCause, WaitReason};

const RESTORE: &str = "the job's tasks are initializing and restoring their state";
const FLINK_RESTART: &str = "Flink is restarting the job";
const FLINK_OUTAGE: &str = "waiting for the Flink cluster; the job's state there is unknown";
const NO_NODE: &str = "no server node lives";
const NODES_CLOSED: &str = "every server node is being drained,";
const NO_FLINK_CLUSTER: &str = "no server node knows a Flink cluster";
const NO_CAPABLE_NODE: &str = "waiting for a server node";
const NEEDS: &str = "needs ";
const FREE_SLOTS: &str = " free slots, the freest node has ";
const NAME_THE_MODE: &str =
    "without mode: application, the job needs a session cluster (engine.flink.rest); ";

impl WaitCause {
    /// Classifies a text that was stored without a cause.
    pub(crate) fn of_stored_text(text: &str) -> Self {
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
            _ if text.starts_with(NEEDS) && text.contains(FREE_SLOTS) => Self::NoFreeSlots,
            _ if text.starts_with(NEEDS) => Self::TooFewSlots,
            _ if text.contains("the nodes are busy") => Self::Busy,
            _ if text.contains("it caps running jobs") => Self::Quota,
            _ => Self::Other,
        }
    }

    /// True if a cause with this digest was stored for another text. Release 0.6.0 replaced the text, and kept the cause.
    pub(crate) fn is_outdated(text_digest: Option<u32>, text: &str) -> bool {
        text_digest.is_some_and(|digest| digest != fingerprint(text.bytes()))
    }
}

impl WaitReason {
    /// Converts a text that was stored without its cause.
    pub fn from_stored_text(text: impl Into<String>) -> Self {
        let text = text.into();
        Self::new(WaitCause::of_stored_text(&text), text)
    }

    /// Returns the text to show to users. A text that is stored in that wording is returned unchanged.
    pub fn message(&self) -> String {
        let text: &str = self;
        let reworded = |stored, shown| text.replacen(stored, shown, 1);
        match self.cause() {
            WaitCause::NoFlinkCluster | WaitCause::NoFlinkClient if text.starts_with(NAME_THE_MODE) => {
                text.to_owned()
            }
            WaitCause::TooFewSlots | WaitCause::NoFreeSlots if !text.starts_with(NEEDS) => text.to_owned(),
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
            | WaitCause::Other => text.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_texts_of_released_nodes_get_their_causes() {
        for (reason, text) in [
            (WaitReason::restore(), "the job's tasks are initializing and restoring their state"),
            (WaitReason::flink_restart("boom"), "Flink is restarting the job; last failure: boom"),
            (
                WaitReason::flink_outage("boom"),
                "waiting for the Flink cluster; the job's state there is unknown: boom",
            ),
            (WaitReason::other("boom"), "boom"),
        ] {
            assert_eq!(WaitReason::from_stored_text(text), reason);
        }
    }

    #[test]
    fn a_text_is_reworded_only_once() {
        for text in [
            "no server node lives: start a jobmaster or set single.enable=false",
            "every server node is being drained, is stopping or has no Java",
            "no server node knows a Flink cluster: set engine.flink.rest and engine.flink.home",
            "waiting for a server node with the capabilities flink-scripts: a script needs a node with engine.flink.home",
            "waiting for a server node with the capabilities gpu: upgrade a node",
            "needs 8 slots, largest node has 4",
            "needs 3 free slots, the freest node has 1",
        ] {
            let stored = WaitReason::from_stored_text(text);
            let shown = stored.message();
            assert_ne!(shown, text);

            assert_eq!(WaitReason::new(stored.cause(), &shown).message(), shown);
            assert_eq!(WaitReason::from_stored_text(&shown).message(), shown, "in a history");
        }
    }
}
