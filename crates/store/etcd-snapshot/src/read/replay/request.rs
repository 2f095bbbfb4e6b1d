//! Defines the fields of etcd's logged requests that decide whether they change anything.

use bytes::Bytes;
use prost::{Message, Oneof};

/// `InternalRaftRequest`. Any request that is not listed decodes as `None`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Logged {
    #[prost(oneof = "Request", tags = "4, 5, 6, 7, 8, 9, 1000, 1011, 1100, 1101, 1104, 1105, 1200, 1201")]
    pub(super) request: Option<Request>,
}

#[derive(Clone, PartialEq, Oneof)]
pub(super) enum Request {
    #[prost(message, tag = "4")]
    Put(Put),
    #[prost(message, tag = "5")]
    Delete(Delete),
    #[prost(message, tag = "6")]
    Txn(Txn),
    #[prost(message, tag = "7")]
    Compact(Number),
    #[prost(message, tag = "8")]
    Grant(Grant),
    #[prost(message, tag = "9")]
    Revoke(Number),
    #[prost(message, tag = "1000")]
    EnableAuth(()),
    #[prost(message, tag = "1011")]
    DisableAuth(()),
    #[prost(message, tag = "1100")]
    AddUser(Name),
    #[prost(message, tag = "1101")]
    DeleteUser(Name),
    #[prost(message, tag = "1104")]
    GrantRole(UserRole),
    #[prost(message, tag = "1105")]
    RevokeRole(UserRole),
    #[prost(message, tag = "1200")]
    AddRole(Name),
    #[prost(message, tag = "1201")]
    DeleteRole(Name),
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Put {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) key: Bytes,
    #[prost(int64, tag = "3")]
    pub(super) lease: i64,
    #[prost(bool, tag = "5")]
    pub(super) ignore_value: bool,
    #[prost(bool, tag = "6")]
    pub(super) ignore_lease: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Delete {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) range_end: Bytes,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Txn {
    #[prost(message, repeated, tag = "1")]
    pub(super) compares: Vec<Compare>,
    #[prost(message, repeated, tag = "2")]
    pub(super) success: Vec<Op>,
    #[prost(message, repeated, tag = "3")]
    pub(super) failure: Vec<Op>,
}

/// `RequestOp`. A range has none of these fields.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Op {
    #[prost(message, optional, tag = "2")]
    pub(super) put: Option<Put>,
    #[prost(message, optional, tag = "3")]
    pub(super) delete: Option<Delete>,
    #[prost(message, optional, tag = "4")]
    pub(super) txn: Option<Txn>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Compare {
    /// A [`Relation`].
    #[prost(int32, tag = "1")]
    pub(super) result: i32,
    /// A [`Target`].
    #[prost(int32, tag = "2")]
    pub(super) target: i32,
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) key: Bytes,
    #[prost(int64, tag = "4")]
    pub(super) version: i64,
    #[prost(int64, tag = "5")]
    pub(super) create_revision: i64,
    #[prost(int64, tag = "6")]
    pub(super) mod_revision: i64,
    #[prost(bytes = "bytes", tag = "7")]
    pub(super) value: Bytes,
    #[prost(int64, tag = "8")]
    pub(super) lease: i64,
    #[prost(bytes = "bytes", tag = "64")]
    pub(super) range_end: Bytes,
}

/// How a key's field must relate to the operand of a compare.
#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
pub(super) enum Relation {
    Equal = 0,
    Greater = 1,
    Less = 2,
    NotEqual = 3,
}

/// The field of a key that a compare reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
pub(super) enum Target {
    Version = 0,
    CreateRevision = 1,
    ModRevision = 2,
    Value = 3,
    Lease = 4,
}

/// A request that starts with a revision or a lease id.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Number {
    #[prost(int64, tag = "1")]
    pub(super) value: i64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Grant {
    #[prost(int64, tag = "1")]
    pub(super) ttl_s: i64,
    #[prost(int64, tag = "2")]
    pub(super) id: i64,
}

/// A request that starts with the name of a user or a role.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Name {
    #[prost(string, tag = "1")]
    pub(super) name: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct UserRole {
    #[prost(string, tag = "1")]
    pub(super) user: String,
    #[prost(string, tag = "2")]
    pub(super) role: String,
}
