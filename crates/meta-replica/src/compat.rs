//! Keeps the public paths of earlier releases resolving. New code must not use them.

use futures_util::Stream;
use meta_api::pb::etcdserverpb as pb;
use tonic::Status;

use crate::watch::{Responses, StreamEnv, serve_filtered};

/// Serves a watch stream that may see every key.
#[deprecated(note = "use `Replica`")]
pub fn serve(
    env: StreamEnv,
    requests: impl Stream<Item = Result<pb::WatchRequest, Status>> + Send + Unpin + 'static,
    require_leader: bool,
) -> Responses {
    serve_filtered(env, None, requests, require_leader)
}

/// Has never had public items.
#[doc(hidden)]
#[deprecated(note = "this module has no public items")]
pub mod answer_room {}

/// Former location of the `Consensus` trait.
#[doc(hidden)]
#[deprecated(note = "use `meta_raft::RaftHandle`")]
pub mod consensus {
    pub use crate::context::consensus::Consensus;
}

/// Former location of `ReplicaOptions`.
#[doc(hidden)]
#[deprecated(note = "use `meta_replica::ReplicaOptions`")]
pub mod options {
    pub use crate::config::ReplicaOptions;
}

/// Former location of `Replica` and `StartError`.
#[doc(hidden)]
#[deprecated(note = "use `meta_replica::Replica` and `meta_replica::StartError`")]
pub mod replica {
    pub use crate::error::StartError;
    pub use crate::node::Replica;
}
