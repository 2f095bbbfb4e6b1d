//! Handles `POST /jars/:jarid/run-application` by submitting the JAR to a Flink cluster that has this route.
//!
//! The application belongs to Flink: it has no run record, and `/applications` is forwarded there.

use axum::extract::{Path, Request, State};
use axum::response::Response;
use flink_api::RestError;
use flink_api::cluster::ClusterError;
use http::StatusCode;
use records::Scope;
use records::keys::JarKey;

use crate::api::jars::errors::missing_jar;
use crate::body::json_body;
use crate::error::{ApiError, needs_flink};
use crate::flink_proxy;
use crate::flink_proxy::jars::name_on_flink;
use crate::params::{actor_of, jar_id_in_path, raw_path};
use crate::services::download::{Wanted, files_of};
use crate::state::AppState;
use crate::state::capacity::Caller;

/// Returns Flink's response unchanged, or 501 with the reason why the cluster cannot serve the route.
pub(crate) async fn run_application(
    State(app): State<AppState>,
    path: Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    app.check_submit_enabled()?;
    let raw = raw_path(&request);
    let id = jar_id_in_path(path, &raw, request.method())?;
    let flink = app.flink.clone().ok_or_else(|| needs_flink(request.method(), &raw))?;
    let _permit = app.upload_permit(Caller::of(&request)).await?;
    let (actor, query) = (actor_of(&request), request.uri().query().unwrap_or_default().to_owned());
    let body = json_body(request).await?;
    let failed = |error: ClusterError| flink_proxy::rejection_response(&raw.0, &error);
    let about = match flink.about().await {
        Ok(about) => about,
        Err(error) => return Ok(failed(error)),
    };
    if !about.has_applications() {
        let text = format!(
            "POST {} needs Flink 2.3 or newer, and the cluster runs {}; use POST /run-async instead",
            raw.0, about.version
        );
        return Err(RestError::new(StatusCode::NOT_IMPLEMENTED, text).into());
    }
    let key = JarKey { jar: id.clone() };
    let jar = app.fresh(Scope::default().and_key(&key)).await?.get(&key)?.ok_or_else(|| missing_jar(&id))?;
    let file = files_of(&app, &actor, &jar.package, None, Wanted::file(&jar.digest)).await?;
    let submitted = flink.run_application(&name_on_flink(&id), file.into_body(), &query, body).await;
    Ok(submitted.unwrap_or_else(failed))
}
