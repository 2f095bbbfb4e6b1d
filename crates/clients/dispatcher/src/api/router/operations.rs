//! Serves the probes, and `/metrics` with current values for the whole cluster.

use std::time::Duration;

use axum::Router;
use axum::body::to_bytes;
use axum::extract::{Request, State};
use axum::middleware::{self, Next};
use axum::response::Response;
use client_runtime::now_ms;
use records::audience::Audience;
use server_runtime::{Metrics, Readiness, ops_routes};

use crate::params::actor_of;
use crate::state::AppState;
use crate::state::cluster_gauges::ClusterGauges;

/// The longest time for which a scrape waits for the store.
const MAX_STORE_WAIT: Duration = Duration::from_secs(2);
/// Scrapes share a read, so one with a tiny timeout must not make it fail for the others.
const MIN_STORE_WAIT: Duration = Duration::from_millis(500);
/// The header in which Prometheus states its timeout.
const SCRAPE_TIMEOUT: &str = "x-prometheus-scrape-timeout-seconds";
const OPEN_METRICS_END: &[u8] = b"# EOF\n";

/// Registers the cluster-wide gauges, and returns `/metrics`, `/livez` and `/readyz`.
pub(super) fn routes(app: AppState, metrics: Metrics, readiness: Readiness) -> Router {
    let gauges = ClusterGauges::default();
    metrics.with(|registry| registry.register_collector(Box::new(gauges.clone())));
    ops_routes(metrics, readiness).route_layer(middleware::from_fn_with_state((app, gauges), refresh))
}

async fn refresh(
    State((app, gauges)): State<(AppState, ClusterGauges)>,
    request: Request,
    next: Next,
) -> Response {
    if request.uri().path() != "/metrics" {
        return next.run(request).await;
    }
    let timeout = request.headers().get(SCRAPE_TIMEOUT).and_then(|value| value.to_str().ok());
    gauges.refresh(&app, store_wait(timeout)).await;
    let audience = actor_of(&request).audience();
    let response = next.run(request).await;
    if gauges.is_current() && response.status().is_success() {
        with_named_series(&app, audience, response).await
    } else {
        response
    }
}

/// Adds the metrics of each deployment and schedule. They bypass the registry, which would format every line for each scrape.
async fn with_named_series(app: &AppState, audience: Audience, response: Response) -> Response {
    let (mut parts, body) = response.into_parts();
    let registered = to_bytes(body, usize::MAX).await.unwrap_or_default();
    let open_metrics = registered.strip_suffix(OPEN_METRICS_END);
    let mut body = open_metrics.unwrap_or(&registered).to_vec();
    app.named.write(open_metrics.is_some(), audience, now_ms(), &mut body);
    body.extend(open_metrics.map_or(&[][..], |_| OPEN_METRICS_END));
    parts.headers.remove(http::header::CONTENT_LENGTH);
    Response::from_parts(parts, body.into())
}

/// Leaves half of the scraper's timeout, so that an unavailable store does not make this dispatcher look down.
fn store_wait(scrape_timeout: Option<&str>) -> Duration {
    let timeout = scrape_timeout.and_then(|text| Duration::try_from_secs_f64(text.parse().ok()?).ok());
    timeout.map_or(MAX_STORE_WAIT, |timeout| (timeout / 2).clamp(MIN_STORE_WAIT, MAX_STORE_WAIT))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_for_the_store_fits_into_the_scrape_timeout() {
        assert_eq!(store_wait(Some("1.5")), Duration::from_millis(750));
        assert_eq!(store_wait(Some("0")), MIN_STORE_WAIT);
        for timeout in [None, Some("10"), Some("-1"), Some("NaN"), Some("1e99"), Some("soon")] {
            assert_eq!(store_wait(timeout), MAX_STORE_WAIT, "{timeout:?}");
        }
    }
}
