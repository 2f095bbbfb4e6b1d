//! Derives all randomness from the seed. Each component forks its own generator by name, so that a new draw in one
//! component does not change the draws of the others.

use std::sync::Arc;
use std::time::Duration;

use kv_types::seams::Rng;
use parking_lot::Mutex;

/// The parameters of the 64-bit FNV-1a hash.
pub(super) const FNV_OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
pub(super) const FNV_PRIME: u64 = 0x100_0000_01b3;

/// splitmix64, seeded. Clones share the state.
#[derive(Debug, Clone)]
pub(crate) struct SimRng(Arc<Mutex<u64>>);

impl SimRng {
    pub(crate) fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(seed)))
    }

    /// Derives a generator from the current state and `name`, without advancing this one.
    pub(crate) fn fork(&self, name: &str) -> Self {
        let mut hash = FNV_OFFSET_BASIS ^ *self.0.lock();
        for byte in name.bytes() {
            hash = (hash ^ u64::from(byte)).wrapping_mul(FNV_PRIME);
        }
        Self::new(mix(hash))
    }

    /// Draws a number in `0..n`. Panics if `n` is 0.
    pub(crate) fn below(&self, n: u64) -> u64 {
        self.next_u64() % n
    }

    /// Draws a number in `low..=high`.
    pub(crate) fn within(&self, low: u64, high: u64) -> u64 {
        low + self.below(high - low + 1)
    }

    /// A time from `low` to `high` milliseconds.
    pub(crate) fn millis(&self, low: u64, high: u64) -> Duration {
        Duration::from_millis(self.within(low, high))
    }

    pub(crate) fn one_in(&self, n: u64) -> bool {
        self.below(n) == 0
    }

    /// Picks a uniformly random item. Panics if there is none.
    pub(crate) fn pick<'a, T>(&self, items: &'a [T]) -> &'a T {
        &items[self.below(items.len() as u64) as usize]
    }

    pub(crate) fn shuffle<T>(&self, items: &mut [T]) {
        for last in (1..items.len()).rev() {
            items.swap(last, self.below(last as u64 + 1) as usize);
        }
    }
}

impl Rng for SimRng {
    fn next_u64(&self) -> u64 {
        let mut state = self.0.lock();
        *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        mix(*state)
    }
}

/// splitmix64's output function.
fn mix(mut z: u64) -> u64 {
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fork_depends_on_its_name_and_the_seed_only() {
        let first_draw = |seed: u64, name: &str| SimRng::new(seed).fork(name).next_u64();
        assert_eq!(first_draw(1, "disk"), first_draw(1, "disk"));
        assert_ne!(first_draw(1, "disk"), first_draw(1, "net"));
        assert_ne!(first_draw(1, "disk"), first_draw(2, "disk"));
    }

    #[test]
    fn a_shuffle_reorders_the_items_and_loses_none() {
        let mut items: Vec<u32> = (0..100).collect();
        SimRng::new(3).shuffle(&mut items);
        assert_ne!(items, (0..100).collect::<Vec<_>>());
        items.sort_unstable();
        assert_eq!(items, (0..100).collect::<Vec<_>>());
    }
}
