//! What `/run-async` promises over a run's whole life: retries, lists, long polls, limits, what is left when its details
//! are gone, and a dispatcher that stops.

mod capabilities;
mod costs;
mod filtered_lists;
mod history;
mod indexer;
mod labels;
mod limits;
mod list;
mod odd_settings;
mod retention;
mod retries;
mod slow_store;
mod stopping;
mod unreadable;
mod waits;
