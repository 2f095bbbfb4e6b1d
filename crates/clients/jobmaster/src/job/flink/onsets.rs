//! Times conditions on this process's monotonic clock, because the dates in records and in Flink's responses may be wrong.

use std::collections::BTreeMap;

use tokio::time::Instant;

/// When each condition that still holds was first observed.
#[derive(Default)]
pub(super) struct Onsets<K>(BTreeMap<K, Instant>);

impl<K: Ord> Onsets<K> {
    /// Records the conditions that hold now, and forgets the others.
    pub(crate) fn observe(&mut self, conditions: impl IntoIterator<Item = K>) {
        let (mut known, now) = (std::mem::take(&mut self.0), Instant::now());
        for condition in conditions {
            let onset = known.remove(&condition).unwrap_or(now);
            self.0.insert(condition, onset);
        }
    }

    pub(crate) fn get(&self, condition: &K) -> Option<Instant> {
        self.0.get(condition).copied()
    }

    pub(crate) fn earliest(&self) -> Option<Instant> {
        self.0.values().min().copied()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_condition_is_timed_from_its_last_onset() {
        let mut onsets = Onsets::default();
        for conditions in [&["steady", "returns"][..], &["steady"], &["steady", "returns"]] {
            onsets.observe(conditions.iter().copied());
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        let seconds = |condition| onsets.get(&condition).map(|onset| onset.elapsed().as_secs());
        assert_eq!(["steady", "returns", "never"].map(seconds), [Some(3), Some(1), None]);
    }
}
