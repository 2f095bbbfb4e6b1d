//! Limits the memory that large responses hold.
//!
//! A response can be many megabytes and stays in memory while a slow client reads it. Each large response holds a
//! share of one budget until its last byte is sent. A request that gets no share before its deadline fails with "too
//! many requests". Streams are encoded on demand and need no share.
//!
//! A share is held for as long as its client likes, so no order of the waiters would be fair. Instead a caller may hold only
//! a multiple of what stays free, which leaves a part of the budget to the next caller. A very large response that does not
//! fit is sent outside the budget, one at a time.
//!
//! Large responses are encoded in chunks as the client reads them, the first chunk on a blocking thread.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Weak};

use axum::body::Bytes;
use consensus::{Workers, blocking};
use etcd_api::status::TOO_MANY_REQUESTS;
use fair_queue::{Flow, Gate, Wait};
use futures_util::FutureExt as _;
use http_body_util::BodyExt as _;
use hyper::body::Frame;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tonic::body::Body;
use tonic::{Response, Status};

use super::deadline::Deadline;

/// The size from which a response counts as large. Smaller ones are bounded only by the number of requests in flight.
pub(crate) const LARGE_RESPONSE_BYTES: usize = 1 << 20;
/// A caller may hold this many times the bytes that stay free. One caller gets 3/4 of the budget, and the next one 3/4 of the rest.
const HELD_PER_FREE: u64 = 3;
/// A response above 1/N of the budget may be sent outside it. Smaller ones fit beside a caller who holds all it may.
const OUTSIDE_DIVISOR: u64 = 16;

/// The memory budget that all large responses of a replica share.
pub(crate) struct ResponseBudget {
    pool: Arc<Pool>,
    outside: Gate,
    workers: Arc<dyn Workers>,
}

struct Pool {
    bytes: u64,
    /// The bytes that each caller holds.
    held: Mutex<BTreeMap<Flow, u64>>,
    /// A caller's responses wait one at a time, or its small ones would take every release before a larger one fits.
    turns: Mutex<BTreeMap<Flow, Weak<tokio::sync::Mutex<()>>>>,
    released: Notify,
}

struct Share {
    pool: Arc<Pool>,
    caller: Flow,
    bytes: u64,
}

/// A response's share of the budget. It is released when the response is dropped.
#[derive(Clone)]
pub(crate) struct BudgetPermit {
    /// Held only to be released on drop.
    _share: Arc<dyn Send + Sync>,
    workers: Arc<dyn Workers>,
}

impl Pool {
    fn try_take(self: &Arc<Self>, caller: Flow, bytes: u64) -> Option<Share> {
        let mut held = self.held.lock();
        let free = self.bytes.checked_sub(held.values().sum::<u64>() + bytes)?;
        let own = held.get(&caller).unwrap_or(&0) + bytes;
        if own > free.saturating_mul(HELD_PER_FREE) {
            return None;
        }
        held.insert(caller, own);
        Some(Share { pool: self.clone(), caller, bytes })
    }

    fn turn_of(&self, caller: Flow) -> Arc<tokio::sync::Mutex<()>> {
        let mut turns = self.turns.lock();
        turns.retain(|_, turn| turn.strong_count() > 0);
        let turn = turns.get(&caller).and_then(Weak::upgrade).unwrap_or_default();
        turns.insert(caller, Arc::downgrade(&turn));
        turn
    }

    fn may_go_outside(&self, bytes: u64) -> bool {
        bytes > self.bytes / OUTSIDE_DIVISOR
    }

    async fn take(self: &Arc<Self>, caller: Flow, bytes: u64) -> Share {
        // A very large response may never fit, so the others do not wait behind it.
        let _turn =
            if self.may_go_outside(bytes) { None } else { Some(self.turn_of(caller).lock_owned().await) };
        loop {
            let mut released = pin!(self.released.notified());
            released.as_mut().enable();
            if let Some(share) = self.try_take(caller, bytes) {
                return share;
            }
            released.await;
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut held = self.pool.held.lock();
        if let Some(own) = held.remove(&self.caller).filter(|own| *own > self.bytes) {
            held.insert(self.caller, own - self.bytes);
        }
        drop(held);
        self.pool.released.notify_waiters();
    }
}

impl ResponseBudget {
    pub(crate) fn new(bytes: u64, workers: Arc<dyn Workers>) -> Self {
        let pool = Arc::new(Pool {
            bytes,
            held: Mutex::default(),
            turns: Mutex::default(),
            released: Notify::new(),
        });
        Self { pool, outside: Gate::new(1, 0), workers }
    }

    /// Waits until a large response of `bytes` may be sent to `caller`.
    pub(crate) async fn take(
        &self,
        caller: Flow,
        bytes: u64,
        deadline: &Deadline,
    ) -> Result<BudgetPermit, Status> {
        // Give up before the client's deadline, so that it receives the error.
        let timeout = deadline.timeout.mul_f32(0.9);
        let may_go_outside = self.pool.may_go_outside(bytes);
        let share: Arc<dyn Send + Sync> = tokio::select! {
            biased;
            share = self.pool.take(caller, bytes) => Arc::new(share),
            Ok(permit) = self.outside.acquire(caller, Wait::at_most(timeout)), if may_go_outside => Arc::new(permit),
            () = tokio::time::sleep(timeout) => return Err(Status::resource_exhausted(TOO_MANY_REQUESTS)),
        };
        Ok(BudgetPermit { _share: share, workers: self.workers.clone() })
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

    const MIB: u64 = 1 << 20;
    const DEADLINE: Deadline = Deadline { timeout: Duration::from_secs(1), is_from_client: true };

    #[tokio::test(start_paused = true)]
    async fn who_finds_no_room_in_time_is_told_so() {
        let budget = ResponseBudget::new(4 * MIB, Arc::new(Threads));
        let take = |bytes| budget.take(Flow::of("caller"), bytes, &DEADLINE);
        let (first, _outside) = (take(3 * MIB).await.unwrap(), take(3 * MIB).await.unwrap());
        let rejected = take(2 * MIB).await.err().unwrap();
        assert_eq!((rejected.code(), rejected.message()), (Code::ResourceExhausted, TOO_MANY_REQUESTS));
        let copy = first.clone();
        drop(first);
        assert!(take(2 * MIB).await.is_err(), "the response is still in flight");
        let (waited, ()) = tokio::join!(biased; take(2 * MIB), async { drop(copy) });
        assert!(waited.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn slow_readers_leave_a_part_of_the_budget_to_the_next_caller() {
        let budget = ResponseBudget::new(256 * MIB, Arc::new(Threads));
        let take = |caller: u8, bytes| budget.take(Flow::of(caller), bytes, &DEADLINE);
        let mut unread = vec![take(0, 1000 * MIB).await.unwrap()];
        assert!(take(1, 1000 * MIB).await.is_err(), "only one response is outside the budget");
        let mut counts = Vec::new();
        for caller in 0..3 {
            let before = unread.len();
            while let Ok(permit) = take(caller, MIB).await {
                unread.push(permit);
            }
            counts.push(unread.len() - before);
        }
        assert_eq!(counts, [192, 48, 12]);
    }

    #[tokio::test(start_paused = true)]
    async fn small_responses_do_not_pass_an_earlier_larger_one_of_their_caller() {
        let budget = ResponseBudget::new(256 * MIB, Arc::new(Threads));
        let take = |bytes| budget.take(Flow::of("caller"), bytes, &DEADLINE);
        let (_held, released) = (take(188 * MIB).await.unwrap(), take(2 * MIB).await.unwrap());
        let mut larger = pin!(take(4 * MIB));
        assert!(larger.as_mut().now_or_never().is_none());
        assert!(take(MIB).now_or_never().is_none(), "it would fit");
        drop(released);
        assert!(larger.await.is_ok());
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
        for bytes in [1000, 1 << 20] {
            let (asked, by) = tokio::sync::oneshot::channel();
            let mut response = http::Response::new(Body::new(Asked(Some(asked))));
            let is_long = bytes >= LARGE_RESPONSE_BYTES;
            if is_long {
                response
                    .extensions_mut()
                    .insert(budget.take(Flow::of(()), bytes as u64, &DEADLINE).await.unwrap());
            }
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
