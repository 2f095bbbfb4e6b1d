//! Keeps the functions of earlier releases whose signatures have changed.

#![allow(missing_docs)]

use std::sync::Arc;

use axum::extract::Request;
use axum::response::Response;
use cluster_member::body::{Spool, SpooledFile};
use flink_rest::RestError;
use flink_rest::answers::QueueStatus;
use http::{HeaderMap, StatusCode};
use jobmaster::{HostConfig, NodeError};
use meta_client::Kv;
use process_kit::{Metrics, Readiness, Shutdown};
use records::UnitId;
use records::ownership::Actor;
use records::packages::PackageStatus;
use records::record::{Phase, Run, RunOptions};
use serde_json::Value;
use tokio_util::sync::CancellationToken;

use crate::admission::submission::{AdmissionRequest, Submission};
use crate::admission::{Accepted, admit};
use crate::api::router::{self, RestService};
use crate::config::DispatcherOptions;
use crate::error::ApiError;
use crate::server::hosting::{self, Hosting, Identity};
use crate::services::download;
use crate::services::jar_deploy::{self, JarPackage};
use crate::state::AppState;

#[deprecated(note = "internal to the dispatcher")]
pub async fn admit_run(app: &AppState, submission: Submission, hidden: bool) -> Result<Accepted, ApiError> {
    admit(
        app,
        AdmissionRequest { submission, options: RunOptions::default(), actor: Actor::ANONYMOUS, hidden },
    )
    .await
}

impl Submission {
    #[doc(hidden)]
    #[deprecated(note = "internal to the dispatcher")]
    pub async fn of_run_async(spool: &Spool, request: Request) -> Result<Self, RestError> {
        let request = AdmissionRequest::of_run_async(spool, request).await?;
        match request.options.stated().keys().next() {
            Some(name) => Err(RestError::new(
                StatusCode::BAD_REQUEST,
                format!("{name}: this server does not support them"),
            )),
            None => Ok(request.submission),
        }
    }
}

pub async fn deploy_jar(
    app: &AppState,
    origin: &'static str,
    file: &SpooledFile,
) -> Result<JarPackage, ApiError> {
    jar_deploy::deploy_jar(app, origin, file, &Actor::ANONYMOUS).await
}

pub async fn file_of(
    app: &AppState,
    unit: &UnitId,
    digest: &str,
    range: HeaderMap,
) -> Result<Response, ApiError> {
    download::file_of(app, unit, None, digest, range).await
}

pub async fn start(
    kv: Arc<dyn Kv>,
    options: &DispatcherOptions,
    host: HostConfig,
    advertised: &str,
    shutdown: &Shutdown,
    drained: CancellationToken,
) -> Result<Hosting, NodeError> {
    hosting::start(kv, options, host, advertised, shutdown, drained, Identity::default()).await
}

pub fn service(app: AppState, metrics: Metrics, readiness: Readiness) -> RestService {
    router::service(app, metrics, readiness, None, |router| router)
}

pub fn holders_of(status: &PackageStatus) -> Vec<String> {
    status.holders()
}

pub fn holders_in(status: &Value) -> Vec<String> {
    let rows = status["nodes"].as_array().into_iter().flatten();
    let present = rows.filter(|row| row["alive"] == true && row["status"] == "PRESENT");
    present.filter_map(|row| row["node"].as_str().map(str::to_owned)).collect()
}

pub fn queue_status(run: &Run) -> QueueStatus {
    if run.phase == Phase::Completed { QueueStatus::Completed } else { QueueStatus::InProgress }
}
