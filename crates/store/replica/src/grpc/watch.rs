//! Implements the Watch service: admits the request and opens a stream on the watch hub.

use std::sync::Arc;

use etcd_api::pb::etcdserverpb as pb;
use etcd_api::pb::etcdserverpb::watch_server::Watch;
use futures_util::TryStreamExt as _;
use tonic::{Request, Streaming};

use crate::auth::caller::Caller;
use crate::context::Context;
use crate::rpc::Reply;
use crate::rpc::deadline::requires_leader;
use crate::rpc::size_limit::too_large_in_stream;
use crate::watch::{Converted, EmptyStream, stream_response};

/// Handles `etcdserverpb.Watch`.
#[derive(Clone)]
pub(crate) struct WatchService(pub(crate) Arc<Context>);

#[tonic::async_trait]
impl Watch for WatchService {
    type WatchStream = EmptyStream;

    async fn watch(&self, request: Request<Streaming<pb::WatchRequest>>) -> Reply<Self::WatchStream> {
        let deadline = self.0.admit(&request)?;
        self.0.serving(&deadline).await?;
        let required = requires_leader(request.metadata());
        let caller = Caller::of(&request);
        let converted = request.extensions().get::<Converted>().copied();
        let requests = request.into_inner().map_err(too_large_in_stream);
        Ok(stream_response(self.0.serve_watches(caller, requests, required, converted)))
    }
}
