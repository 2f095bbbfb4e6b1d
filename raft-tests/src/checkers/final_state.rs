//! Checks convergence: after recovery, every replica has the same state, which equals the replay of the committed log.

use meta_types::Revision;

use super::replay::Replay;
use super::{Finding, Findings};

/// A replica's state after recovery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FinalState {
    /// The replica's id.
    pub replica: u64,
    /// Index of the last applied entry.
    pub applied: u64,
    /// The state's revision.
    pub revision: Revision,
    /// The incrementally maintained state hash.
    pub hash: u64,
    /// The state hash, recomputed from scratch.
    pub recomputed: u64,
}

/// Compares the replicas with each other and with the log.
pub fn final_state(replay: &Replay, finals: &[FinalState]) -> Vec<Finding> {
    let mut findings = Findings::of("final-state");
    for state in finals {
        if state.hash != state.recomputed {
            findings.add(None, format!("{}: incremental and recomputed hash differ", state.replica));
        }
        let expected = state.applied.checked_sub(1).and_then(|index| replay.hashes.get(index as usize));
        match expected {
            Some(expected) if *expected != (state.revision, state.hash) => findings.add(
                None,
                format!(
                    "{} has revision {} and hash {:016x} after entry {}, the replay has {} and {:016x}",
                    state.replica, state.revision, state.hash, state.applied, expected.0, expected.1
                ),
            ),
            Some(_) => {}
            None => findings.add(
                None,
                format!("{} applied {}, the log ends at {}", state.replica, state.applied, replay.last_index),
            ),
        }
    }
    for pair in finals.windows(2) {
        let [a, b] = pair else { continue };
        if a.revision != b.revision {
            let text = format!(
                "{} stayed at revision {}, {} is at {}",
                a.replica, a.revision, b.replica, b.revision
            );
            findings.add(None, text);
        } else if a.applied == b.applied && a.hash != b.hash {
            let text = format!("{} and {} differ at entry {}", a.replica, b.replica, a.applied);
            findings.add(None, text);
        }
    }
    findings.into_vec()
}
