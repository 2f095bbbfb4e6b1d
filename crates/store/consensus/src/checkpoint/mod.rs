//! Stores checkpoints of the replicated state and transfers them between replicas.
//!
//! `maintenance::checkpoints` decides when one is built.
//! docs/design/decisions/storage.md#incremental-checkpoints explains the design.
//!
//! | part | content | read |
//! |---|---|---|
//! | root, a generation | leases, users, alarms, deduplication, membership; a bit for each live record of each table | at startup |
//! | tables of versions | keys, revisions, and values up to `values.inline-bytes` | at startup |
//! | tables of values | larger values | on demand, through a cache |
//!
//! A table is deleted once neither root has it and no read pins it. The value that a compare or a put with
//! `ignore_value` needs is read before its entry is applied, so later entries wait for it. Every other read of a value
//! delays only its own request or watch stream.

pub(crate) mod copies;
pub(crate) mod damage;
pub(crate) mod error;
pub(crate) mod extra;
pub(crate) mod increment;
pub(crate) mod readers;
pub(crate) mod receive;
pub(crate) mod remains;
pub(crate) mod send;
mod send_tables;
pub(crate) mod storage;
pub(crate) mod store;
pub(crate) mod transfer;
pub(crate) mod values;
