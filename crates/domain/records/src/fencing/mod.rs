//! Decides how long an attempt may run without its node's lease being renewed, and when its job may move (P5, P10).
//!
//! The owner key of a running job has a [`Fence`](crate::record::Fence), which names the node's lease and some
//! dispatchers, the *witnesses*. Such a key is not attached to the lease. A dispatcher deletes it, which *evicts* the
//! job, so everything else may still assume that a job without an owner has no process.
//!
//! | rule | code |
//! |---|---|
//! | 1. An attempt runs until the TTL minus the margin after a renewal was sent, or after the oldest of the last requests that *each* witness granted. | [`Permit`] |
//! | 2. Promises extend it by at most the outage timeout after the last renewal. | [`Permit`] |
//! | 3. While a change of the fence is in doubt, the attempt obeys both fences. | [`Permit::propose`] |
//! | 4. A change is written only once the new fence allows the deadline that the guard already has. | [`Permit::propose`] |
//! | 5. A witness evicts only after the lease has ended, and a TTL after its last promise. | [`Promises`] |
//! | 6. A witness that starts may have promised just before. | [`Promises`] |
//! | 7. Any other dispatcher also waits for the outage timeout. | [`Promises`] |
//! | 8. An eviction or a change fails if the owner key has changed since it was read. | [`evict`], [`set_fence`] |
//!
//! The job guard adds rule 9: it ignores a deadline that arrives after the previous one has passed.
//! docs/design/fencing.md explains why these suffice.

mod permit;
mod plans;
mod promises;
mod witness_choice;

pub use permit::Permit;
pub use plans::{MAX_TTL_MS, declare_dead, evict, note_stranded, set_fence};
pub use promises::Promises;
pub use witness_choice::{MAX_WITNESSES, WitnessChoice, witnesses};
