//! Forwards a client's request to the cluster, streaming both bodies.

use std::sync::atomic::Ordering;

use axum::body::Body;
use http::header::{
    AUTHORIZATION, CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, EXPECT, HOST, LOCATION, TE, TRANSFER_ENCODING,
    UPGRADE,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response};

use super::{Cluster, ClusterError, IDLE_TIMEOUT, transfer};

/// Headers that apply to one connection.
const HOP_BY_HOP: [HeaderName; 6] = [CONNECTION, EXPECT, HOST, TE, TRANSFER_ENCODING, UPGRADE];

impl Cluster {
    /// Forwards a request and returns the response. A body is sent only once. A `Location` on the cluster is reduced
    /// to its route, so that the client follows it through the caller.
    pub async fn pass_on(&self, request: Request<Body>) -> Result<Response<Body>, ClusterError> {
        let (head, body) = request.into_parts();
        let path = head.uri.path_and_query().map_or("/", |path| path.as_str());
        let is_get = head.method == Method::GET;
        if !is_get {
            // Selects a JobManager that responds, because the body cannot be retried.
            self.call_any(Method::GET, "/config").await?;
        }
        let mut headers = end_to_end(head.headers);
        // Java clients send a meaningless body with each GET.
        let mut body = if is_get {
            headers.remove(CONTENT_LENGTH);
            None
        } else {
            Some(reqwest::Body::wrap_stream(body.into_data_stream()))
        };
        let mut reasons = Vec::new();
        for (at, address) in self.candidates()?.into_iter().take(if is_get { usize::MAX } else { 1 }) {
            let mut headers = headers.clone();
            if address.has_credentials() {
                // The client's header is meant for a proxy before the dispatcher, and would replace ours.
                headers.remove(AUTHORIZATION);
            }
            let mut call = self.stream.request(head.method.clone(), address.url(path)).headers(headers);
            if let Some(body) = body.take() {
                call = call.body(body);
            }
            match transfer::send(call, IDLE_TIMEOUT).await {
                Ok(response) if is_gateway_failure(&response) => {
                    reasons.push(format!("{address}: a proxy returned {}", response.status()));
                }
                Ok(response) => {
                    self.at.store(at, Ordering::Relaxed);
                    return Ok(self.relay(response));
                }
                Err(reason) => reasons.push(format!("{address}: {reason}")),
            }
        }
        Err(ClusterError::Silent(reasons.join("; ")))
    }

    /// Converts the cluster's response to one for the client.
    pub(super) fn relay(&self, response: reqwest::Response) -> Response<Body> {
        let mut relayed = Response::new(());
        *relayed.status_mut() = response.status();
        *relayed.headers_mut() = without_cors(end_to_end(response.headers().clone()));
        if let Some(route) = self.redirect_route(&response) {
            relayed.headers_mut().insert(LOCATION, route);
        }
        relayed.map(|()| transfer::receive(response, IDLE_TIMEOUT))
    }

    fn redirect_route(&self, response: &reqwest::Response) -> Option<HeaderValue> {
        let target = response.url().join(response.headers().get(LOCATION)?.to_str().ok()?).ok()?;
        self.candidates().ok()?.iter().find_map(|(_, address)| address.route_of(&target))?.parse().ok()
    }
}

/// Whether a proxy in front of a JobManager reports that it is down. Flink's own errors are JSON.
fn is_gateway_failure(response: &reqwest::Response) -> bool {
    let content_type = response.headers().get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    matches!(response.status().as_u16(), 502..=504) && !content_type.is_some_and(|text| text.contains("json"))
}

/// Flink lets every origin read its responses. The dispatcher has its own list of origins.
fn without_cors(mut headers: HeaderMap) -> HeaderMap {
    let is_cors = |name: &&HeaderName| name.as_str().starts_with("access-control-");
    for name in headers.keys().filter(is_cors).cloned().collect::<Vec<_>>() {
        headers.remove(name);
    }
    headers
}

fn end_to_end(mut headers: HeaderMap) -> HeaderMap {
    HOP_BY_HOP.iter().for_each(|name| drop(headers.remove(name)));
    headers
}
