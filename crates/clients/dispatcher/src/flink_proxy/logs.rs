//! Serves Flink's log routes of an application from the output that its nodes keep. Its processes write no log files.

use axum::Json;
use axum::body::{Body, to_bytes};
use axum::response::{IntoResponse as _, Response};
use client_runtime::node_api::LOG_SIZE;
use records::JobId;
use records::record::TaskManager;
use serde_json::{Value, json};

use crate::error::{ApiError, unavailable};
use crate::services::output;
use crate::state::AppState;

/// The name of each stream in a process's list of log files.
const FILES: [(&str, &str); 2] = [("stdout.log", "stdout"), ("stderr.log", "stderr")];
/// The largest list of log files that is accepted from Flink.
const MAX_LIST_BYTES: usize = 1 << 20;

/// A request for the logs of one process.
pub(super) struct LogRoute {
    /// The job that runs the process.
    job: JobId,
    /// `None` for the list of files.
    stream: Option<&'static str>,
}

impl LogRoute {
    /// Returns `None` if Flink serves this path of the application itself.
    pub(crate) fn of(application: &JobId, path: &str) -> Option<Self> {
        let path = path.strip_prefix("/v1").unwrap_or(path);
        let (job, rest) = match path.strip_prefix("/jobmanager/") {
            Some(rest) => (application.clone(), rest),
            None => {
                let (number, rest) = path.strip_prefix("/taskmanagers/taskmanager-")?.split_once('/')?;
                (TaskManager::job_id(application, number.parse().ok()?), rest)
            }
        };
        let stream = match rest {
            "logs" => None,
            "log" | "stdout" => Some("stdout"),
            _ => Some(FILES.iter().find(|(file, _)| rest.strip_prefix("logs/") == Some(file))?.1),
        };
        Some(Self { job, stream })
    }

    /// Serves the route. Only the list needs Flink's own response, which has other files, such as a GC log.
    pub(crate) async fn serve(&self, app: &AppState, from_flink: impl Future<Output = Response>) -> Response {
        match self.stream {
            Some(stream) => output::read(app, &self.job, "latest", stream, 0, None).await.into_response(),
            None => self.with_streams(app, from_flink.await).await.into_response(),
        }
    }

    async fn with_streams(&self, app: &AppState, listed: Response) -> Result<Response, ApiError> {
        if !listed.status().is_success() {
            return Ok(listed);
        }
        let mut files = files_of(listed.into_body())
            .await
            .ok_or_else(|| unavailable("failed to read Flink's list of log files"))?;
        for (name, stream) in FILES {
            let Ok(empty) = output::read(app, &self.job, "latest", stream, 0, Some(0)).await else {
                continue;
            };
            let size = output::stream::number(&empty, LOG_SIZE);
            files.extend(
                size.map(|size| json!({ "name": name, "size": size, "mtime": client_runtime::now_ms() })),
            );
        }
        Ok(Json(json!({ "logs": files })).into_response())
    }
}

async fn files_of(list: Body) -> Option<Vec<Value>> {
    let mut list: Value = serde_json::from_slice(&to_bytes(list, MAX_LIST_BYTES).await.ok()?).ok()?;
    serde_json::from_value(list.get_mut("logs")?.take()).ok()
}
