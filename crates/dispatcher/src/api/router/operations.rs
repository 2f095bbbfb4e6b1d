//! Serves the probes, and `/metrics` with current cluster-wide gauges.

use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{self, Next};
use axum::response::Response;
use process_kit::{Metrics, Readiness, ops_routes};

use crate::state::AppState;
use crate::state::cluster_gauges::ClusterGauges;

/// The longest time for which a scrape waits for the store.
const MAX_STORE_WAIT: Duration = Duration::from_secs(2);
/// Scrapes share a read, so one with a tiny timeout must not make it fail for the others.
const MIN_STORE_WAIT: Duration = Duration::from_millis(500);
/// The header in which Prometheus states its timeout.
const SCRAPE_TIMEOUT: &str = "x-prometheus-scrape-timeout-seconds";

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
    if request.uri().path() == "/metrics" {
        let timeout = request.headers().get(SCRAPE_TIMEOUT).and_then(|value| value.to_str().ok());
        gauges.refresh(&app, store_wait(timeout)).await;
    }
    next.run(request).await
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
