//! Converts between protobuf messages and `kv_types`. Conversion to protobuf never fails. Conversion from it can fail
//! with [`WireError`] for a request, or [`BadResponse`] for a response.

mod event;
mod kv;
mod txn;

pub use event::{event_from_wire, event_to_wire};
pub use kv::{
    delete_reply_from_wire, delete_reply_to_wire, delete_request_from_wire, delete_request_to_wire,
    key_value_into_wire, key_value_to_wire, put_reply_from_wire, put_reply_to_wire, put_request_from_wire,
    put_request_to_wire, range_reply_from_wire, range_reply_to_wire, range_request_from_wire,
    range_request_to_wire,
};
pub use txn::{txn_from_wire, txn_reply_from_wire, txn_reply_to_wire, txn_to_wire};

use kv_types::{Rejection, Revision};
use thiserror::Error;

use crate::pb::etcdserverpb::ResponseHeader;

/// The reason that a client's request cannot be converted.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum WireError {
    /// The request is invalid, and the store would reject it.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// An enum field has an unknown value.
    #[error("metastore: unknown {field} {value}")]
    UnknownEnum {
        /// The field's name.
        field: &'static str,
        /// The number received.
        value: i32,
    },
    /// The request uses a part of the protocol that is not implemented.
    #[error("metastore: {0} not supported yet")]
    NotSupported(&'static str),
}

/// A server's response is malformed. The text names the missing part.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("malformed server response: missing {0}")]
pub struct BadResponse(pub &'static str);

/// Builds a header that has only a revision, as used inside a transaction's response.
pub(crate) fn bare_header(revision: Revision) -> Option<ResponseHeader> {
    Some(ResponseHeader { cluster_id: 0, member_id: 0, revision, raft_term: 0 })
}
