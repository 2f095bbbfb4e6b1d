//! Provides what every member of a cluster needs, whether it is a dispatcher or a node.
//!
//! | module | what it does |
//! |---|---|
//! | [`session`] | registers the process under a lease, and keeps the lease alive |
//! | [`watch_cache`] | keeps a local copy of the records up to date, and waits for changes |
//! | `clock` | follows the time on which the cluster's hosts agree |
//! | [`reconciler`] | runs a reconciler in a loop, and records its rounds |
//! | `settings` | finds the most cautious values of the settings that decide what is deleted |
//! | [`retention`] | shares the leases that expire finished records |
//! | [`node_api`] | defines the types of the nodes' HTTP API, and a client for it |
//! | [`flink_leader`] | follows the leading JobManager of a Flink cluster |
//! | [`port`] | loads the TLS settings and the browser guard of an HTTP port |
//! | [`accounts`] | keeps the host's other accounts off the ports of a cluster that is not secured |
//! | [`body`] | receives multipart request bodies |
//! | [`reread`] | reads many keys in pages, or only those that have changed |
//! | [`locks`], [`blocking`] | provide a lock for each id; run blocking work off the async threads |

pub mod accounts;
pub mod blocking;
pub mod body;
pub mod clock;
pub mod flink_leader;
mod job_settings;
pub mod locks;
pub mod node_api;
pub mod port;
pub mod reconciler;
pub mod reread;
pub mod retention;
pub mod session;
pub mod settings;
pub mod watch_cache;

pub use cluster_clock::now_ms;
pub use job_settings::CreatedBy;
