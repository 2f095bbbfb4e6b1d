//! Limits the memory that large responses hold.
//!
//! A response can be many megabytes and stays in memory while a slow client reads it. Each large response holds a
//! share of one budget until its last byte is sent. A request that gets no share before its deadline fails with "too
//! many requests". Streams are encoded on demand and need no share.
//!
//! Large responses are encoded in chunks as the client reads them, the first chunk on a blocking thread.

use std::sync::Arc;

use axum::body::Bytes;
use consensus::{Workers, blocking};
use etcd_api::status::TOO_MANY_REQUESTS;
use futures_util::FutureExt as _;
use http_body_util::BodyExt as _;
use hyper::body::Frame;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::body::Body;
use tonic::{Response, Status};

use super::deadline::Deadline;

/// The size from which a response counts as large. Smaller ones are bounded only by the number of requests in flight.
pub(crate) const LARGE_RESPONSE_BYTES: usize = 1 << 20;
/// Bytes that one semaphore permit stands for.
const UNIT_BYTES: usize = 1 << 10;

/// The memory budget that all large responses of a replica share.
pub(crate) struct ResponseBudget {
    units: u32,
    free: Arc<Semaphore>,
    workers: Arc<dyn Workers>,
}

/// A response's share of the budget. It is released when the response is dropped.
#[derive(Clone)]
pub(crate) struct BudgetPermit {
    /// Held only to be released on drop.
    _units: Arc<OwnedSemaphorePermit>,
    workers: Arc<dyn Workers>,
}

impl ResponseBudget {
    pub(crate) fn new(bytes: u64, workers: Arc<dyn Workers>) -> Self {
        let units = u32::try_from(bytes / UNIT_BYTES as u64).unwrap_or(u32::MAX).max(1);
        let permits = units.min(u32::try_from(Semaphore::MAX_PERMITS).unwrap_or(u32::MAX));
        Self { units: permits, free: Arc::new(Semaphore::new(permits as usize)), workers }
    }

    /// Waits for `bytes` of the budget. A response that exceeds the whole budget takes all of it.
    pub(crate) async fn take(
        &self,
        bytes: usize,
        deadline: &Deadline,
    ) -> Result<Option<BudgetPermit>, Status> {
        if bytes < LARGE_RESPONSE_BYTES {
            return Ok(None);
        }
        let units = u32::try_from(bytes / UNIT_BYTES).unwrap_or(u32::MAX).min(self.units);
        // Give up before the client's deadline, so that it receives the error.
        let timeout = deadline.timeout.mul_f32(0.9);
        let permit = tokio::time::timeout(timeout, self.free.clone().acquire_many_owned(units));
        match Box::pin(permit).await {
            Ok(Ok(units)) => {
                Ok(Some(BudgetPermit { _units: Arc::new(units), workers: self.workers.clone() }))
            }
            _ => Err(Status::resource_exhausted(TOO_MANY_REQUESTS)),
        }
    }
}

/// Wraps a message in a response that holds its permit.
pub(crate) fn with_permit<T>(message: T, permit: Option<BudgetPermit>) -> Response<T> {
    let mut response = Response::new(message);
    if let Some(permit) = permit {
        response.extensions_mut().insert(permit);
    }
    response
}

/// Returns the permit of a large response.
pub(crate) fn permit_of(response: &http::Response<Body>) -> Option<BudgetPermit> {
    response.extensions().get().cloned()
}

/// Encodes the first frame of a large response on a blocking thread, so that it delays no other request.
pub(crate) async fn first_frame(
    mut response: http::Response<Body>,
    permit: BudgetPermit,
) -> (http::Response<Body>, Option<Frame<Bytes>>) {
    let mut body = std::mem::take(response.body_mut());
    let encoded = blocking(&*permit.workers, move || (body.frame().now_or_never(), body)).await;
    let Ok((frame, rest)) = encoded else {
        return (Status::internal("failed to encode the response").into_http(), None);
    };
    match frame {
        Some(Some(Err(error))) => (Status::internal(error.to_string()).into_http(), None),
        frame => {
            *response.body_mut() = rest;
            (response, frame.flatten().and_then(Result::ok))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::Poll;
    use std::time::Duration;

    use consensus::Threads;
    use tonic::Code;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn who_finds_no_room_in_time_is_told_so() {
        let budget = ResponseBudget::new(4 << 20, Arc::new(Threads));
        let deadline = Deadline { timeout: Duration::from_secs(1), is_from_client: true };
        let first = budget.take(3 << 20, &deadline).await.unwrap();
        assert!(budget.take(1000, &deadline).await.unwrap().is_none(), "a short one needs none");
        let rejected = budget.take(2 << 20, &deadline).await.err().unwrap();
        assert_eq!((rejected.code(), rejected.message()), (Code::ResourceExhausted, TOO_MANY_REQUESTS));
        let copy = first.clone();
        drop(first);
        assert!(budget.take(2 << 20, &deadline).await.is_err(), "the answer is still under way");
        drop(copy);
        let all = budget.take(1 << 30, &deadline).await.unwrap();
        assert!(all.is_some() && budget.take(1 << 20, &deadline).await.is_err());
    }

    /// A body that notes which thread asked it for its content.
    struct Asked(Option<tokio::sync::oneshot::Sender<std::thread::ThreadId>>);

    impl hyper::body::Body for Asked {
        type Data = Bytes;
        type Error = !;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _: &mut std::task::Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
            Poll::Ready(self.0.take().map(|asked| {
                asked.send(std::thread::current().id()).unwrap();
                Ok(Frame::data(Bytes::from_static(b"long")))
            }))
        }
    }

    #[tokio::test]
    async fn a_long_answer_is_made_off_the_thread_that_serves() {
        let budget = ResponseBudget::new(4 << 20, Arc::new(Threads));
        let deadline = Deadline { timeout: Duration::from_secs(1), is_from_client: true };
        for bytes in [1000, 1 << 20] {
            let (asked, by) = tokio::sync::oneshot::channel();
            let mut response = http::Response::new(Body::new(Asked(Some(asked))));
            if let Some(permit) = budget.take(bytes, &deadline).await.unwrap() {
                response.extensions_mut().insert(permit);
            }
            let is_long = bytes >= LARGE_RESPONSE_BYTES;
            let (rest, first) = match permit_of(&response) {
                Some(permit) => first_frame(response, permit).await,
                None => (response, None),
            };
            assert_eq!(first.is_some(), is_long);
            let rest = rest.into_body().collect().await.unwrap().to_bytes();
            let first = first.map(|frame| frame.into_data().unwrap()).unwrap_or_default();
            assert_eq!([first, rest].concat(), b"long", "all of it, once");
            assert_eq!(by.await.unwrap() != std::thread::current().id(), is_long);
        }
    }
}
