//! Handles the routes that describe the cluster: its nodes, their configuration and their reconcilers.

pub(crate) mod dead_node;
pub(crate) mod drain;
pub(crate) mod flink_clusters;
pub(crate) mod job_manager;
pub(crate) mod node_facts;
pub(crate) mod outage;
pub(crate) mod overview;
pub(crate) mod promises;
pub(crate) mod reconcilers;
pub(crate) mod record_pages;
pub(crate) mod store;
pub(crate) mod stored_records;
pub(crate) mod task_manager;
pub(crate) mod version;
