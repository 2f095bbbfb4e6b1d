//! Defines the store's data types (keys, revisions, transactions, commands, events), its codec and its limits.
//!
//! The store's server and client crates share only this crate and `etcd-api`, the wire protocol. This crate performs no
//! I/O.

pub mod alarm;
pub mod auth;
pub mod codec;
pub mod command;
pub mod controls;
pub mod event;
pub mod kv;
pub mod limits;
pub mod rejection;
pub mod seams;
pub mod txn;

pub use alarm::{Alarm, AlarmKind};
pub use auth::{Access, AuthChange, AuthRejection, Identity, Permission};
pub use command::{Batch, Command, LeaseStamp, Origin, Outcome, Response, Sequenced};
pub use event::{Event, EventKind, Events, RevisionEvents};
pub use kv::{
    DeleteRangeReply, DeleteRangeRequest, KeyRange, KeyValue, LeaseId, PutReply, PutRequest, RangeReply,
    RangeRequest, Revision, SortOrder, SortTarget,
};
pub use rejection::Rejection;
pub use txn::{Compare, CompareResult, CompareTarget, Leaf, Op, OpReply, Txn, TxnReply};
