//! Chooses the endpoint of each attempt.
//!
//! Every client starts at a random endpoint, and has its own order of failover. With one order for all clients, a rolling
//! restart of the replicas would gather them on one replica.

use std::sync::atomic::{AtomicUsize, Ordering};

use kv_types::seams::Rng;

/// The endpoint that a client's calls go to, as an index into its list.
pub(super) struct Rotation {
    current: AtomicUsize,
    /// For each endpoint, the one to fail over to. They form one cycle.
    successors: Vec<usize>,
}

impl Rotation {
    pub(crate) fn new(endpoints: usize, rng: &dyn Rng) -> Self {
        let below = |bound: usize| (rng.next_u64() % bound as u64) as usize;
        // Sattolo's algorithm.
        let mut successors: Vec<usize> = (0..endpoints).collect();
        for last in (1..endpoints).rev() {
            successors.swap(last, below(last));
        }
        Self { current: AtomicUsize::new(below(endpoints)), successors }
    }

    pub(crate) fn current(&self) -> usize {
        self.current.load(Ordering::Relaxed)
    }

    /// Fails over to the successor of `at`, unless another call has already done so.
    pub(crate) fn fail_over(&self, at: usize) {
        self.switch(at, self.successors[at]);
    }

    fn switch(&self, from: usize, to: usize) {
        let _ = self.current.compare_exchange(from, to, Ordering::Relaxed, Ordering::Relaxed);
    }
}

/// The endpoints of one call.
pub(super) struct Route<'a> {
    rotation: &'a Rotation,
    detour: Option<Detour>,
    /// Set once the call has left an overloaded endpoint. That one works, so the client's other calls stay there.
    bypass: Option<usize>,
}

/// A call tries other endpoints by itself while an earlier attempt may only be slow. The client's other calls stay where
/// they are, because the next endpoint may be one that has failed.
#[derive(Clone, Copy)]
struct Detour {
    from: usize,
    to: usize,
}

impl<'a> Route<'a> {
    pub(crate) fn new(rotation: &'a Rotation) -> Self {
        Self { rotation, detour: None, bypass: None }
    }

    /// Returns the endpoint of the next attempt.
    pub(crate) fn endpoint(&self) -> usize {
        self.bypass.or(self.detour.map(|detour| detour.to)).unwrap_or_else(|| self.rotation.current())
    }

    /// Moves only this call to the successor of `at`.
    pub(crate) fn bypass(&mut self, at: usize) {
        self.bypass = Some(self.rotation.successors[at]);
    }

    /// Moves on after an attempt at `at` has failed or timed out.
    pub(crate) fn advance(&mut self, at: usize, has_attempt_in_flight: bool) {
        if self.bypass.is_some() {
            return self.bypass(at);
        }
        let from = self.detour.take().map_or(at, |detour| detour.from);
        if has_attempt_in_flight {
            self.detour = Some(Detour { from, to: self.rotation.successors[at] });
        } else {
            self.rotation.fail_over(from);
        }
    }

    /// Moves the client to the endpoint that has responded first.
    pub(crate) fn succeed(&self, at: usize) {
        if let Some(detour) = self.detour {
            self.rotation.switch(detour.from, at);
        }
    }

    /// Moves the client away from an endpoint that has not responded during the whole call.
    pub(crate) fn give_up(&self) {
        if let Some(detour) = self.detour {
            self.rotation.fail_over(detour.from);
        }
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    struct Seeded(Mutex<StdRng>);

    impl Rng for Seeded {
        fn next_u64(&self) -> u64 {
            self.0.lock().random()
        }
    }

    fn rotation(endpoints: usize, seed: u64) -> Rotation {
        Rotation::new(endpoints, &Seeded(Mutex::new(StdRng::seed_from_u64(seed))))
    }

    #[test]
    fn a_rolling_restart_leaves_the_clients_spread() {
        let mut clients = [0; 5];
        for seed in 0..500 {
            let rotation = rotation(5, seed);
            let mut tried = [false; 5];
            for _ in 0..5 {
                tried[rotation.current()] = true;
                rotation.fail_over(rotation.current());
            }
            assert_eq!(tried, [true; 5]);
            (0..5).for_each(|restarted| rotation.fail_over(restarted));
            clients[rotation.current()] += 1;
        }
        // The last replica to restart gets clients only when they fail over again.
        assert!(clients[..4].iter().all(|count| (25..300).contains(count)), "{clients:?}");
    }

    #[test]
    fn a_slow_attempt_moves_the_client_only_once_another_endpoint_is_faster() {
        let rotation = rotation(3, 1);
        let (first, mut route) = (rotation.current(), Route::new(&rotation));
        route.advance(first, true);
        let second = route.endpoint();
        assert!(second != first && rotation.current() == first);
        route.succeed(first);
        assert_eq!(rotation.current(), first);
        route.succeed(second);
        assert_eq!(rotation.current(), second);
    }
}
