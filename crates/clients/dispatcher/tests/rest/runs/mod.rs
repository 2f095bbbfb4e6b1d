//! Tests `/run-async` over a run's whole life cycle: retries, lists, long polls, limits, retention, and the shutdown of a
//! dispatcher.

mod capabilities;
mod costs;
mod filtered_lists;
mod history;
mod indexer;
mod labels;
mod limits;
mod list;
mod mixed_retention;
mod retention;
mod retries;
mod slow_store;
mod stopping;
mod unreadable;
mod waits;
