//! Detects that a response is still arriving, so that a call's timeout limits idle time and not the response's size.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::TryFutureExt;
use futures_util::future::BoxFuture;
use http_body_util::BodyExt;
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response};

use super::login::Line;

/// When a call last received a part of its response.
#[derive(Debug, Clone, Default)]
pub(super) struct Activity(Arc<Mutex<Option<Instant>>>);

impl Activity {
    /// A channel whose responses count as this call's activity.
    pub(crate) fn observe(&self, line: Line) -> Observed {
        Observed { line, activity: self.clone() }
    }

    /// Waits for `call`; `None` once it has received nothing for `limit`.
    pub(crate) async fn unless_silent<F: Future>(&self, limit: Duration, call: F) -> Option<F::Output> {
        tokio::pin!(call);
        let mut left = limit;
        loop {
            if let Ok(output) = tokio::time::timeout(left, &mut call).await {
                return Some(output);
            }
            let last = self.0.lock().take()?;
            left = limit.saturating_sub(last.elapsed());
        }
    }
}

/// A channel that reports to an [`Activity`].
pub(super) struct Observed {
    line: Line,
    activity: Activity,
}

impl Service<Request<Body>> for Observed {
    type Response = Response<Body>;
    type Error = tonic::transport::Error;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Service::<Request<Body>>::poll_ready(&mut self.line, cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let activity = self.activity.clone();
        Box::pin(self.line.call(request).map_ok(move |response| {
            response.map(|body| {
                Body::new(body.map_frame(move |frame| {
                    *activity.0.lock() = Some(Instant::now());
                    frame
                }))
            })
        }))
    }
}
