//! Keeps the functions of earlier releases whose signatures have changed, or that the dispatcher no longer calls.

#![allow(missing_docs)]

use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use cluster_member::body::{Spool, SpooledFile};
use cluster_member::clock::MemberClock;
use cluster_member::session::Session;
use flink_rest::RestError;
use flink_rest::answers::QueueStatus;
use http::StatusCode;
use http::request::Parts;
use jobmaster::{HostConfig, NodeError};
use meta_client::{Kv, KvError};
use process_kit::{Metrics, Readiness, Shutdown};
use records::ownership::Actor;
use records::packages::PackageStatus;
use records::record::{Phase, Run, RunOptions};
use records::{Committed, Failure, Plan, Rejection, Scope, View};
use serde_json::Value;
use tokio::sync::{OwnedRwLockReadGuard, OwnedSemaphorePermit, watch};
use tokio_util::sync::CancellationToken;

use crate::admission::submission::{AdmissionRequest, Submission};
use crate::admission::{Accepted, admit};
use crate::api::router::{self, RestService};
use crate::config::DispatcherOptions;
use crate::error::{ApiError, overloaded};
use crate::flink_proxy::FlinkJobs;
use crate::flink_proxy::journal::buffer;
use crate::server::hosting::{self, Hosting, Identity};
use crate::server::registrar::Registrar;
use crate::services::jar_deploy::{self, JarPackage};
use crate::state::job_cache::{JobCache, JobSnapshot};
use crate::state::{AppState, Freshness};

#[deprecated(note = "internal to the dispatcher")]
pub async fn admit_run(app: &AppState, submission: Submission, hidden: bool) -> Result<Accepted, ApiError> {
    admit(
        app,
        AdmissionRequest { submission, options: RunOptions::default(), actor: Actor::ANONYMOUS, hidden },
    )
    .await
}

impl Submission {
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

pub async fn start(
    kv: Arc<dyn Kv>,
    options: &DispatcherOptions,
    host: HostConfig,
    advertised: &str,
    shutdown: &Shutdown,
    drained: CancellationToken,
) -> Result<Hosting, NodeError> {
    Ok(hosting::start(kv, options, host, advertised, shutdown, drained, Identity::default()).await?.0)
}

pub fn service(app: AppState, metrics: Metrics, readiness: Readiness) -> RestService {
    router::reverse_proxy::wrap(&app, RestService::new(router::routes(&app, metrics, readiness, None)))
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

/// Returns a header's value, if it is present and is visible ASCII.
pub fn header_of<'a>(parts: &'a Parts, name: &str) -> Option<&'a str> {
    parts.headers.get(name).and_then(|value| value.to_str().ok())
}

/// Reads a request's body as UTF-8, or returns the error response.
pub async fn whole_request(body: Body) -> Result<Bytes, Response> {
    Ok(buffer(Request::new(body)).await?.1)
}

/// Appends the jobs that only the cluster knows to a job list. For a job in both lists, the cluster's entry wins.
pub async fn merge_job_list(app: &AppState, path: &str, id: &str, local: Vec<Value>) -> Vec<Value> {
    let mut flink = FlinkJobs::fetch(app, path, id).await;
    let mut all: Vec<Value> = local.into_iter().map(|row| flink.replace(row)).collect();
    all.extend(flink.into_rest());
    all
}

impl AppState {
    #[deprecated(note = "internal to the dispatcher")]
    pub fn room_for_a_run(&self) -> Result<OwnedSemaphorePermit, RestError> {
        let permit = self.submits.clone().try_acquire_owned();
        permit.map_err(|_| overloaded("run.submit.concurrent is reached"))
    }

    #[deprecated(note = "internal to the dispatcher")]
    #[allow(deprecated)]
    pub async fn carry<T: Send>(
        &self,
        scope: &Scope,
        planner: impl Fn(&View) -> Result<Plan<T>, Rejection> + Send + Sync,
    ) -> Result<records::Executed<T>, Failure> {
        let Committed { result, revision, wrote } = self.commit_plan(scope, planner).await?;
        Ok(records::Executed { answer: result, revision, wrote })
    }

    #[deprecated(note = "internal to the dispatcher")]
    pub async fn session_soon(&self) -> Result<Session, RestError> {
        self.wait_for_session().await
    }

    /// Reads all jobs and the live nodes from the store. Its cost grows with the history, so no route uses it.
    pub async fn all_jobs(&self, freshness: Freshness) -> Result<OwnedRwLockReadGuard<JobSnapshot>, KvError> {
        let view = self.view(Scope::jobs(), freshness).await?;
        Ok(JobCache::default().at(view).await)
    }
}

impl Registrar {
    pub async fn run(self, session: watch::Sender<Option<Session>>, shutdown: Shutdown) {
        let clock =
            MemberClock::start(self.kv.clone(), cluster_clock::Role::Dispatcher, &self.name, &shutdown);
        self.run_on(None, clock, session, shutdown).await;
    }
}

impl DispatcherOptions {
    /// Returns the number of slots that this process offers when it hosts JobMasters.
    pub fn hosted_slots(&self) -> u32 {
        match self.slots {
            0 => std::thread::available_parallelism().map_or(1, |cores| cores.get() as u32),
            slots => slots,
        }
    }
}
