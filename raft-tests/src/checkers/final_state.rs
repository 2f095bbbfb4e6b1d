//! Checks convergence: after recovery, every replica has the same state, which equals the replay of the committed log.

use kv_types::Revision;

use super::replay::Replay;
use super::{Finding, Findings};

/// A replica's state after recovery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FinalState {
    /// The replica's member id.
    pub replica: u64,
    /// Index of the last applied entry.
    pub applied_index: u64,
    /// The store's revision after that entry.
    pub revision: Revision,
    /// The incrementally maintained state hash.
    pub hash: u64,
    /// The state hash, recomputed from scratch.
    pub recomputed_hash: u64,
}

/// Compares the replicas with each other and with the log.
pub fn final_state(replay: &Replay, final_states: &[FinalState]) -> Vec<Finding> {
    let mut findings = Findings::new("final-state");
    for &FinalState { replica, applied_index, revision, hash, recomputed_hash } in final_states {
        if hash != recomputed_hash {
            findings.add(None, format!("{replica}: incremental and recomputed hash differ"));
        }
        // `replay.hashes[i - 1]` is the revision and the state hash after entry `i`.
        let text = match applied_index.checked_sub(1).and_then(|index| replay.hashes.get(index as usize)) {
            Some(expected) if *expected == (revision, hash) => continue,
            Some((expected_revision, expected_hash)) => format!(
                "{replica} has revision {revision} and hash {hash:016x} after entry {applied_index}, \
                 the replay has {expected_revision} and {expected_hash:016x}"
            ),
            None => format!("{replica} applied {applied_index}, the log ends at {}", replay.last_index),
        };
        findings.add(None, text);
    }
    // All replicas must reach one revision. Their applied indexes may differ, because not every entry writes a revision.
    for pair in final_states.windows(2) {
        let [one, other] = pair else { continue };
        if one.revision != other.revision {
            let text = format!("{} stayed at revision {}", one.replica, one.revision);
            findings.add(None, format!("{text}, {} is at {}", other.replica, other.revision));
        } else if one.applied_index == other.applied_index && one.hash != other.hash {
            let text = format!("{} and {} differ at entry {}", one.replica, other.replica, one.applied_index);
            findings.add(None, text);
        }
    }
    findings.into_vec()
}
