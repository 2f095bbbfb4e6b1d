//! Rewords stored wait reasons for display.
//!
//! The stored texts of placement cannot change: each dispatcher overwrites a reason that differs from its own, so
//! during an upgrade two releases would keep rewriting the record.

/// The starts of stored texts, and what users see instead.
const REWORDINGS: [(&str, &str); 5] = [
    ("waiting for a server node", "waiting for a node"),
    ("no server node knows a Flink cluster", "no node is configured for a Flink cluster"),
    (
        "no server node lives: start a jobmaster or set single.enable=false",
        "no node is registered: see metactl cluster status",
    ),
    ("no server node lives", "no node is registered"),
    ("every server node is being drained,", "every node is draining,"),
];

/// Parts of the reasons of a job on Flink that is no application, on nodes without a session cluster.
const NO_SESSION_CLUSTER: [&str; 3] =
    ["no server node knows a Flink cluster", "a script needs a node with", "under engine flink, JVM options"];
const NAME_THE_MODE: &str =
    "without mode: application, the job needs a session cluster (engine.flink.rest); ";

/// Returns the text to show for the `waiting` field of a job or a run.
pub fn display_wait_reason(stored: &str) -> String {
    if NO_SESSION_CLUSTER.iter().any(|sign| stored.contains(sign)) && !stored.starts_with(NAME_THE_MODE) {
        return format!("{NAME_THE_MODE}{}", reworded(stored));
    }
    reworded(stored)
}

fn reworded(stored: &str) -> String {
    let slots =
        stored.strip_prefix("needs ").and_then(|rest| rest.split_once(" free slots, the freest node has "));
    if let Some((needed, rest)) = slots {
        return format!(
            "the nodes are busy: not enough free slots: the job needs {needed}, and the most on one node is {rest}"
        );
    }
    if stored.starts_with("needs ") {
        return format!("no node can fit the job: it {stored}");
    }
    let reword = |(old, new): &(&str, &str)| stored.strip_prefix(old).map(|rest| format!("{new}{rest}"));
    REWORDINGS.iter().find_map(reword).unwrap_or_else(|| stored.to_owned())
}
