//! Queues commands fairly, rejects those that cannot commit in time, batches the rest, and tracks each one until this
//! replica applies it.

mod backlog;
pub(crate) mod in_flight;
#[cfg(test)]
mod overload_tests;
mod pace;
pub(crate) mod proposer;
