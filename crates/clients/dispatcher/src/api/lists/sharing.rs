//! Serves equal concurrent lists from one read.
//!
//! A request joins only a batch that has not started, so its response reflects every write that completed before it
//! arrived. A batch waits for the previous one with its key, and collects requests meanwhile. The first member that
//! gets a permit runs its own request for all of them.

use std::collections::HashMap;
use std::future::ready;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use fair_queue::Permit;
use flink_api::RestError;
use futures_util::StreamExt as _;
use futures_util::stream::{iter, once};
use http::response::Parts;
use parking_lot::Mutex;
use records::audience::Audience;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::relay::relay;
use crate::params::actor_of;
use crate::public_url::PublicUrl;

/// The largest response that is buffered for a batch. Each member streams a larger one under a permit of its own.
const MAX_SHARED_BYTES: usize = 8 << 20;
/// How long a batch waits for the previous one, whose read may hang on a failed replica.
const MAX_TURN_WAIT: Duration = Duration::from_secs(2);

/// Everything that a shared response depends on.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Key {
    uri: http::Uri,
    /// A reverse proxy's prefix, which is in the link to the next page.
    prefix: String,
    audience: Audience,
}

/// The latest batch of each key. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Batches(Arc<Mutex<HashMap<Key, Weak<Batch>>>>);

/// Requests that get the same response. Each member holds one reference.
pub(super) struct Batch {
    batches: Batches,
    key: Key,
    previous_finished: Option<CancellationToken>,
    /// Cancelled only under the lock of `batches`.
    started: CancellationToken,
    finished: CancellationToken,
    shared: OnceLock<Shared>,
}

struct Shared {
    head: Parts,
    body: Bytes,
    /// Held until every member has been sent the body.
    permit: Arc<Permit>,
}

impl Batches {
    /// Returns the batch of a request. It has not started.
    pub(crate) fn join(&self, request: &Request) -> Arc<Batch> {
        let key = Key {
            uri: request.uri().clone(),
            prefix: PublicUrl::of(request).prefix().to_owned(),
            audience: actor_of(request).audience(),
        };
        // Declared before the guard, because dropping a batch takes the lock.
        let latest;
        let mut batches = self.0.lock();
        latest = batches.get(&key).and_then(Weak::upgrade);
        if let Some(open) = latest.as_ref().filter(|batch| !batch.started.is_cancelled()) {
            return open.clone();
        }
        let batch = Arc::new(Batch {
            batches: self.clone(),
            key: key.clone(),
            previous_finished: latest.as_ref().map(|batch| batch.finished.clone()),
            started: CancellationToken::new(),
            finished: CancellationToken::new(),
            shared: OnceLock::new(),
        });
        batches.insert(key, Arc::downgrade(&batch));
        batch
    }
}

impl Batch {
    pub(crate) async fn wait_for_turn(&self) {
        if let Some(previous) = &self.previous_finished {
            let _ = timeout(MAX_TURN_WAIT, previous.cancelled()).await;
        }
    }

    /// Completes when a member has started the batch.
    pub(crate) async fn started(&self) {
        self.started.cancelled().await;
    }

    /// Closes the batch to new members. Returns true for the one member that must call [`Self::run`].
    pub(crate) fn start(&self) -> bool {
        let _batches = self.batches.0.lock();
        let is_first = !self.started.is_cancelled();
        self.started.cancel();
        is_first
    }

    /// Serves this member's request, and keeps the response for the others.
    pub(crate) async fn run(self: Arc<Self>, request: Request, next: Next, permit: Permit) -> Response {
        let finishing = self.finished.clone().drop_guard();
        if Arc::strong_count(&self) == 1 {
            return relay(next.run(request).await, permit);
        }
        // A task continues if this member leaves. On a replica it also has no earlier confirmation by the leader, which
        // could be older than another member's request.
        let serving = tokio::spawn(async move {
            let _finishing = finishing;
            let (head, body) = next.run(request).await.into_parts();
            match buffer(body).await {
                Ok(body) => {
                    self.shared.get_or_init(|| Shared { head, body, permit: permit.into() }).response()
                }
                Err(body) => relay(Response::from_parts(head, body), permit),
            }
        });
        serving.await.unwrap_or_else(|error| RestError::internal(error.to_string()).into_response())
    }

    /// Waits for the response of the member that runs. Returns `None` if that cannot be shared.
    pub(crate) async fn response(self: Arc<Self>) -> Option<Response> {
        self.finished.cancelled().await;
        self.shared.get().map(Shared::response)
    }
}

impl Drop for Batch {
    fn drop(&mut self) {
        let mut batches = self.batches.0.lock();
        if batches.get(&self.key).is_some_and(|latest| latest.strong_count() == 0) {
            batches.remove(&self.key);
        }
    }
}

impl Shared {
    fn response(&self) -> Response {
        relay(Response::from_parts(self.head.clone(), self.body.clone().into()), self.permit.clone())
    }
}

/// Reads a whole body. If it fails or exceeds [`MAX_SHARED_BYTES`], the error is a body equal to the original.
async fn buffer(body: Body) -> Result<Bytes, Body> {
    let (mut rest, mut chunks, mut bytes) = (body.into_data_stream(), Vec::new(), 0);
    while let Some(chunk) = rest.next().await {
        match chunk {
            Ok(chunk) if bytes + chunk.len() <= MAX_SHARED_BYTES => {
                bytes += chunk.len();
                chunks.push(chunk);
            }
            last => return Err(Body::from_stream(iter(chunks).map(Ok).chain(once(ready(last))).chain(rest))),
        }
    }
    Ok(chunks.concat().into())
}
