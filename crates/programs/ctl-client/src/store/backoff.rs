//! Repeats the calls that an overloaded replica rejects. A rejected call was not applied, so any call can be repeated.

use std::{
    task::{Context, Poll},
    time::Duration,
};

use axum::http::{Request, Response};
use etcd_api::status::TOO_MANY_REQUESTS;
use futures_util::future::{BoxFuture, poll_fn};
use kv_client::etcd::Line;
use retry_policy::Policy;
use tokio::time::{Instant, sleep};
use tonic::{
    Code, Status,
    body::Body,
    codegen::{Service, StdError},
};

/// The only method on a [`BackingOff`] channel whose request is a stream, and so cannot be kept for another attempt.
const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

/// Whether a replica has rejected a call for lack of capacity.
pub(crate) fn is_overload(status: &Status) -> bool {
    status.code() == Code::ResourceExhausted && status.message() == TOO_MANY_REQUESTS
}

/// Makes attempts until one is not rejected, or the next would start after `timeout`.
pub(crate) async fn until_admitted<T, F: Future<Output = T>>(
    timeout: Duration,
    is_rejected: impl Fn(&T) -> bool,
    mut attempt: impl FnMut() -> F,
) -> T {
    let (began, mut backoff) = (Instant::now(), Policy::OVERLOAD.start());
    loop {
        let (result, delay) = (attempt().await, backoff.next_delay());
        if !is_rejected(&result) || began.elapsed() + delay >= timeout {
            return result;
        }
        sleep(delay).await;
    }
}

/// A channel that repeats a rejected call for up to `timeout`.
#[derive(Debug, Clone)]
pub struct BackingOff {
    pub(crate) line: Line,
    pub(crate) timeout: Duration,
}

type Outcome = Result<<Line as Service<Request<Body>>>::Response, StdError>;

impl Service<Request<Body>> for BackingOff {
    type Response = <Line as Service<Request<Body>>>::Response;
    type Error = StdError;
    type Future = BoxFuture<'static, Outcome>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let Self { line, timeout } = self.clone();
        if request.uri().path() == KEEP_ALIVE {
            return Box::pin(send(line, request));
        }
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let message = axum::body::to_bytes(axum::body::Body::new(body), usize::MAX).await?;
            let attempt = || {
                let body = Body::new(axum::body::Body::from(message.clone()));
                send(line.clone(), Request::from_parts(head.clone(), body))
            };
            until_admitted(timeout, |outcome: &Outcome| outcome.as_ref().is_ok_and(is_rejection), attempt)
                .await
        })
    }
}

async fn send(mut line: Line, request: Request<Body>) -> Outcome {
    poll_fn(|context| Service::<Request<Body>>::poll_ready(&mut line, context)).await?;
    Ok(line.call(request).await?)
}

/// A call that fails before its first message has its status in the headers.
fn is_rejection<B>(response: &Response<B>) -> bool {
    Status::from_header_map(response.headers()).is_some_and(|status| is_overload(&status))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use axum::body::Bytes;
    use etcd_api::pb::etcdserverpb::PutRequest;
    use tokio::{net::TcpListener, sync::Mutex};

    use super::*;
    use crate::{cli::Globals, store::Store};

    /// Puts a key at a replica that rejects the first requests. Returns the error and the number of requests.
    async fn put(rejections: usize, timeout: Duration) -> (String, usize) {
        let listener = TcpListener::bind(testkit::own_port()).await.unwrap();
        let (address, bodies) =
            (listener.local_addr().unwrap().to_string(), Arc::<Mutex<Vec<Bytes>>>::default());
        let seen = bodies.clone();
        let respond = async move |body: Bytes| {
            let mut seen = seen.lock().await;
            seen.push(body);
            let text = if seen.len() <= rejections { TOO_MANY_REQUESTS } else { "no space" };
            Status::resource_exhausted(text).into_http::<axum::body::Body>()
        };
        tokio::spawn(axum::serve(listener, axum::Router::new().fallback(respond)).into_future());
        let store = Store::connect_to(&address, &Globals::offline(None, timeout)).await.unwrap();
        let request = PutRequest { key: "key".into(), ..PutRequest::default() };
        let error = store.call("get key", store.kv().put(request)).await.unwrap_err();
        let bodies = bodies.lock().await;
        assert!(bodies.iter().all(|body| body.ends_with(b"key")));
        (error.to_string(), bodies.len())
    }

    #[tokio::test(start_paused = true)]
    async fn only_an_overload_is_retried_until_the_timeout() {
        testkit::pace_clock();
        let timeout = Duration::from_secs(20);
        assert_eq!(put(2, timeout).await, ("no space".to_owned(), 3));
        let (error, requests) = put(usize::MAX, timeout).await;
        assert!(error.contains("overloaded") && error.contains("nothing was applied"), "{error}");
        assert!(requests < 30, "{requests}");
    }
}
