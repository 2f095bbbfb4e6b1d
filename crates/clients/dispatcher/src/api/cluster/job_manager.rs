//! Handles `/jobmanager`, which describes this dispatcher, and `/datasets`, which is empty without Flink.

use axum::extract::State;
use axum::response::Response;
use flink_api::{RestError, respond};
use http::StatusCode;
use serde_json::json;
use server_runtime::config::Config;

use crate::api::cluster::version::VERSION;
use crate::api::settings::pairs;
use crate::state::AppState;

/// Handles `GET /jobmanager/config`, which lists this dispatcher's configuration. None of its keys is a secret.
pub(crate) async fn config(State(app): State<AppState>) -> Response {
    let settings = app.options.settings();
    respond::ok(&pairs(settings.iter().map(|(key, value)| (*key, value.as_str()))))
}

/// Handles `GET /jobmanager/environment`. There is no JVM, so the options and the class path are empty.
pub(crate) async fn environment() -> Response {
    let version = format!("none: metastore {VERSION} is a native program");
    respond::ok(&json!({
        "jvm": { "version": version, "arch": std::env::consts::ARCH, "options": [] },
        "classpath": [],
    }))
}

/// Handles `GET /jobmanager/logs`. The list is empty, because the log goes to standard error.
pub(crate) async fn logs() -> Response {
    respond::ok(&json!({ "logs": [] }))
}

/// Returns 404 for `GET /jobmanager/log`, `/jobmanager/stdout` and `/jobmanager/logs/:filename`.
pub(crate) async fn no_log() -> RestError {
    RestError::handler(StatusCode::NOT_FOUND, "This file does not exist in JobManager log dir.")
}

/// Handles `GET /datasets`. The list is empty, because only Flink jobs create data sets.
pub(crate) async fn datasets() -> Response {
    respond::ok(&json!({ "dataSets": [] }))
}
