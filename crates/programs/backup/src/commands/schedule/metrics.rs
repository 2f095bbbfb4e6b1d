//! Defines and serves the metrics of `metactl backup schedule`.

use std::{
    fs::Permissions,
    io,
    net::{SocketAddr, TcpListener},
    os::unix::fs::PermissionsExt as _,
    path::Path,
    time::Duration,
};

use axum::{http::StatusCode, response::IntoResponse as _};
use connections::ListenerKind;
use ctl_client::exit::Failure;
use prometheus_client::metrics::{counter::Counter, gauge::Gauge};
use server_runtime::{Metrics, Readiness, browser::BrowserGuard, ops_routes, serve::serve_with};
use tokio_util::sync::CancellationToken;

use crate::format::Index;

const FLAG: &str = "--listen-metrics";

/// The metrics of one schedule.
pub(crate) struct BackupMetrics {
    registry: Metrics,
    last_success: Gauge,
    missing_packages: Gauge,
    failures: Counter,
}

impl BackupMetrics {
    pub(crate) fn new(every: Duration) -> Self {
        let registry = Metrics::new("backup");
        let gauge = |name: &str, help: &str| {
            let gauge: Gauge = Gauge::default();
            registry.with(|all| all.register(name, help, gauge.clone()));
            gauge
        };
        let last_success = gauge(
            "metastore_backup_last_success_timestamp_seconds",
            "Unix time at which the newest scheduled backup started, or 0 if there is none",
        );
        let missing_packages =
            gauge("metastore_backup_missing_packages", "Packages that the newest backup lacks");
        gauge("metastore_backup_interval_seconds", "Time between two backups").set(every.as_secs() as i64);
        let failures: Counter = Counter::default();
        let help = "Failures to save a backup or to delete an expired one";
        registry.with(|all| all.register("metastore_backup_failures", help, failures.clone()));
        Self { registry, last_success, missing_packages, failures }
    }

    pub(crate) fn succeeded(&self, index: &Index) {
        self.missing_packages.set(index.missing_count() as i64);
        self.last_success.set((index.created_ms / 1000) as i64);
    }

    pub(crate) fn failed(&self) {
        self.failures.inc();
    }

    /// Replaces a file with the backups' own metrics. Those of the process would collide with the exporter's.
    pub(crate) fn write(&self, path: &Path) -> Result<(), Failure> {
        let text = self.registry.text();
        let samples = text.lines().filter(|line| line.starts_with("metastore_backup_"));
        let text: String = samples.flat_map(|line| [line, "\n"]).collect();
        let written = atomic_file::replace(path, 0o644, |file| {
            io::Write::write_all(file, text.as_bytes())?;
            // The exporter runs as another user.
            file.set_permissions(Permissions::from_mode(0o644))
        });
        written.map_err(|error| Failure::of_file(path, error))
    }

    /// Serves the metrics until the process exits, and returns the bound address.
    pub(crate) fn serve(&self, address: SocketAddr) -> Result<SocketAddr, Failure> {
        let guard = BrowserGuard::new((FLAG, &[]), (FLAG, &[]));
        let guard = guard.map_err(|error| Failure::failed(error.to_string()))?;
        let routes = guard.checking_host(address.ip().is_loopback()).wrap(
            "metrics",
            |text| (StatusCode::FORBIDDEN, text).into_response(),
            ops_routes(self.registry.clone(), Readiness::new()),
        );
        let start = || -> io::Result<SocketAddr> {
            let listener = TcpListener::bind(address)?;
            listener.set_nonblocking(true)?;
            let bound = listener.local_addr()?;
            let listener = tokio::net::TcpListener::from_std(listener)?;
            tokio::spawn(serve_with(ListenerKind::Metrics, listener, None, routes, CancellationToken::new()));
            Ok(bound)
        };
        start().map_err(|error| Failure::failed(format!("{FLAG} {address}: {error}")))
    }
}
