//! Provides the time that planners get, so that no single host's clock decides anything (P12a).
//!
//! This crate serves Metastore's own processes, and is not offered to other programs.
//!
//! | to | use | which is |
//! |---|---|---|
//! | date a record, find a due time, expire a token or a certificate | the *calendar*: [`now_ms`] | the time on which the majority of the hosts agree |
//! | time something that outlasts a process | *steady time*: [`Now::steady_ms`], [`Deadline`] | the store's lease time |
//! | time something within a process | [`monotonic_ms`], or an `Instant` | the kernel's monotonic clock |
//! | read a date that this host's kernel or a JVM has written | [`from_host`] | this host's clock, converted to the calendar |
//!
//! **The difference of two dates is never a timeout.** The calendar steps if most clocks do, as on a single host, and a
//! record may hold any date that an earlier release took from a wrong clock.
//!
//! # The calendar
//!
//! Every replica, dispatcher and node sends its clock to the store's leader, every 5 s and as soon as the clock steps
//! ([`ClusterClock`]). The leader keeps those ballots in memory, and responds with the time of the majority ([`Tally`]).
//! That is one small call for each process, and no write. Between two calls, a process advances the calendar with its
//! monotonic clock. So a step of its own wall clock changes nothing, not even for a moment, and neither does an outage
//! of the store. A dispatcher or a node makes its first call before it registers.
//!
//! # Steady time
//!
//! Lease time is part of the replicated state. Leaders advance it with their monotonic clocks, and it pauses while nothing
//! commits. So it is the same for every process, survives all restarts, and never runs faster than real time: if it has
//! advanced by a minute, a minute has passed. A timeout stores the steady time of its start in its record, and any process
//! can then end it. A record without that, from an earlier release, gets it when it is first seen.
//!
//! A process advances steady time by itself too, also during an outage of the store, after which it is ahead until its
//! next call. So a dispatcher calls again before a deployment's step writes anything.
//!
//! Until the store has reported the two times, each process uses its own wall clock for both.

mod calendar;
mod follower;
mod host;
mod message;
mod now;
mod tally;

pub use calendar::{from_host, is_stale, now_ms, offset_ms};
pub use follower::ClusterClock;
pub use host::{host_ms, monotonic_ms};
pub use message::{
    Agreement, Ballot, METADATA_KEY, Query, Role, Verdict, Voter, WrongClock, describe_offset,
};
pub use now::{Deadline, Now};
pub use tally::{TOLERANCE_MS, Tally};
