//! Holds a process's metrics registry and readiness, and serves `/metrics`, `/livez` and `/readyz`.

use std::{collections::BTreeMap, sync::Arc};

use axum::{
    Router,
    http::{HeaderMap, StatusCode, header},
    response::{IntoResponse, Response},
    routing::get,
};
use parking_lot::Mutex;
use prometheus_client::{
    encoding::{prometheus_text, text},
    metrics::info::Info,
    registry::Registry,
};

use crate::overload::Overload;

/// The content type of `/metrics` for a scraper that requests OpenMetrics.
const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The registry of a process; clones share it.
#[derive(Clone, Debug)]
pub struct Metrics {
    registry: Arc<Mutex<Registry>>,
    overload: Overload,
}

impl Metrics {
    /// Creates a registry with `metastore_build_info{version, role}` and the metrics that all processes have.
    pub fn new(role: &'static str) -> Self {
        let mut registry = Registry::default();
        let info = Info::new(vec![("version", env!("CARGO_PKG_VERSION")), ("role", role)]);
        registry.register("metastore_build", "Version and role of the process", info);
        registry.register_collector(Box::new(crate::process::Process));
        registry.register_collector(Box::new(crate::connection_metrics::ConnectionMetrics));
        registry.register_collector(Box::new(crate::clock_metrics::ClockMetrics));
        registry.register_collector(Box::new(crate::tls_metrics::TlsMetrics));
        let overload = Overload::new();
        registry.register_collector(Box::new(overload.clone()));
        Self { registry: Arc::new(Mutex::new(registry)), overload }
    }

    /// Returns the count of the requests that this process rejects for lack of capacity.
    pub fn overload(&self) -> &Overload {
        &self.overload
    }

    /// Locks the registry and passes it to `register`.
    pub fn with<T>(&self, register: impl FnOnce(&mut Registry) -> T) -> T {
        register(&mut self.registry.lock())
    }

    /// Encodes all metrics in the Prometheus text format.
    pub fn text(&self) -> String {
        let mut out = String::new();
        // Writing into a String cannot fail.
        let _ = prometheus_text::encode(&mut out, &self.registry.lock());
        out
    }

    /// Encodes all metrics in the OpenMetrics format.
    pub fn open_metrics(&self) -> String {
        let mut out = String::new();
        let _ = text::encode(&mut out, &self.registry.lock());
        out
    }

    /// Serves `GET /metrics`: OpenMetrics if the client accepts it, otherwise the Prometheus text format.
    pub fn route(self) -> Router {
        Router::new()
            .route("/metrics", get(move |headers: HeaderMap| std::future::ready(self.respond(&headers))))
    }

    fn respond(&self, headers: &HeaderMap) -> Response {
        let accepts = headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default();
        if accepts.contains("application/openmetrics-text") {
            ([(header::CONTENT_TYPE, OPENMETRICS)], self.open_metrics()).into_response()
        } else {
            ([(header::CONTENT_TYPE, prometheus_text::CONTENT_TYPE)], self.text()).into_response()
        }
    }
}

/// The components that a process waits for before it is ready. Clones share the state.
#[derive(Clone, Debug, Default)]
pub struct Readiness(Arc<Mutex<BTreeMap<&'static str, String>>>);

impl Readiness {
    /// Starts as ready, with no component to wait for.
    pub fn new() -> Self {
        Self::default()
    }

    /// Marks the component `what` as not ready, for the reason `why`.
    pub fn waiting(&self, what: &'static str, why: impl Into<String>) {
        self.0.lock().insert(what, why.into());
    }

    /// Marks the component `what` as ready.
    pub fn ready(&self, what: &'static str) {
        self.0.lock().remove(what);
    }

    /// Returns `Ok` if all components are ready, or else one line that lists the others.
    pub fn check(&self) -> Result<(), String> {
        let waiting = self.0.lock();
        if waiting.is_empty() {
            return Ok(());
        }
        let reasons: Vec<_> = waiting.iter().map(|(what, why)| format!("{what}: {why}")).collect();
        Err(reasons.join("; "))
    }
}

/// Returns the routes `/metrics`, `/livez` (liveness) and `/readyz` (readiness), to merge into a process's router.
pub fn ops_routes(metrics: Metrics, readiness: Readiness) -> Router {
    Router::new()
        .merge(metrics.route())
        .route("/livez", get(|| async { "ok\n" }))
        .route("/readyz", get(move || std::future::ready(readiness_response(&readiness))))
}

fn readiness_response(readiness: &Readiness) -> Response {
    match readiness.check() {
        Ok(()) => "ok\n".into_response(),
        Err(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {why}\n")).into_response(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readiness_names_everything_it_waits_for() {
        let readiness = Readiness::new();
        readiness.waiting("leader", "none elected");
        readiness.waiting("disk", "replaying the log");
        assert_eq!(readiness.check().unwrap_err(), "disk: replaying the log; leader: none elected");
        readiness.ready("leader");
        readiness.ready("disk");
        assert_eq!(readiness_response(&readiness).status(), StatusCode::OK);
    }

    #[test]
    fn the_text_names_the_build() {
        let text = Metrics::new("replica").text();
        assert!(text.contains("metastore_build_info{") && text.contains("role=\"replica\""), "{text}");
    }
}
