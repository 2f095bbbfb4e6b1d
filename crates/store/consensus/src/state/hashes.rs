//! Records recent hashes of the state, which the integrity monitor compares between replicas.

use std::collections::VecDeque;

use parking_lot::Mutex;

/// The state is hashed at every log index that is a multiple of this.
const STRIDE: u64 = 64;
/// Hashes retained. Replicas that are further apart are compared once they have caught up.
const KEPT: usize = 1024;
/// Hashes sent in one response to a peer.
const MAX_SENT: usize = 256;

/// A log index and the hash of the state after that entry.
pub(crate) type StateHash = (u64, u64);

/// A bounded history of this replica's state hashes.
#[derive(Debug, Default)]
pub(crate) struct HashHistory(Mutex<VecDeque<StateHash>>);

impl HashHistory {
    /// Records the hash after entry `index`, if that index is sampled.
    pub(crate) fn applied(&self, index: u64, hash: impl FnOnce() -> u64) {
        if !index.is_multiple_of(STRIDE) {
            return;
        }
        let mut hashes = self.0.lock();
        if hashes.len() == KEPT {
            hashes.pop_front();
        }
        hashes.push_back((index, hash()));
    }

    /// Forgets all hashes, after a checkpoint replaced the state.
    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }

    /// Returns the most recent hashes, oldest first.
    pub(crate) fn newest(&self) -> Vec<StateHash> {
        let hashes = self.0.lock();
        hashes.iter().skip(hashes.len().saturating_sub(MAX_SENT)).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_are_bounded() {
        let hashes = HashHistory::default();
        (0..=STRIDE * 2 * KEPT as u64).for_each(|index| hashes.applied(index, || index));
        assert_eq!(hashes.0.lock().len(), KEPT);
        assert_eq!(hashes.newest().last(), Some(&(STRIDE * 2 * KEPT as u64, STRIDE * 2 * KEPT as u64)));
    }
}
