//! Stores checkpoints of the replicated state and transfers them between replicas.
//!
//! `maintenance::checkpoints` decides when one is built. Decision 0028 explains the design.

pub(crate) mod copies;
pub(crate) mod damage;
pub(crate) mod error;
pub(crate) mod extra;
pub(crate) mod increment;
pub(crate) mod readers;
pub(crate) mod receive;
mod receive_tables;
pub(crate) mod remains;
pub(crate) mod send;
mod send_tables;
pub(crate) mod storage;
pub(crate) mod store;
pub(crate) mod transfer;
pub(crate) mod values;
