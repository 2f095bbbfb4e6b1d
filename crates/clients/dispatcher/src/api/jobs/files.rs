//! Handles `/jobs/:jobid/attempts/:n/files`.

use std::num::NonZeroUsize;

use axum::Json;
use axum::extract::{Path, Request, State};
use axum::response::{IntoResponse as _, Response};
use flink_api::RestError;
use http::{StatusCode, Version, header};
use records::keys::encode_value;
use rest_types::{ErrorResponse, WorkFiles, WorkPath};

use crate::api::openapi::inputs::Binary;
use crate::error::{ApiError, bad_request};
use crate::params::{actor_of, job_id_in_path, number_of, parameters_of, query_of};
use crate::services::work_files::{OnSecret, WorkDir};
use crate::state::AppState;

/// What a request does with its path.
enum Action {
    List { cursor: i64, limit: usize },
    Download(OnSecret),
    Check,
}

/// Lists the working directory of a job's attempt, or downloads a file of it.
///
/// It serves jobs of the engine `process`, for as long as their node keeps the directory. It follows no symbolic link, and
/// reads only what the job's user owns. A download has the length that the file had at its start, and ignores `Range`.
///
/// A file that contains the value of one of the job's secrets gets 409. If the value is beyond the first MiB, the
/// transfer is aborted before the value, and `download=check` gives the reason.
#[utoipa::path(get, path = "/jobs/{jobid}/attempts/{attempt}/files", tag = "runs", operation_id = "job_files",
    params(("jobid" = String, Path, description = "The job id: 32 hexadecimal digits"),
        ("attempt" = String, Path, description = "The attempt number, or `latest`"),
        ("path" = Option<String>, Query, description = "A path of up to 4096 bytes, relative to the working directory. The default is that directory"),
        ("download" = Option<String>, Query, description = "`exact` downloads the file, and `masked` replaces the values of secrets in it with `******`. `check` only searches it for those values. Without it, the response is a listing"),
        ("limit" = Option<u64>, Query, description = "The maximum number of entries of a listing, capped at 1000"),
        ("cursor" = Option<String>, Query, description = "The `next` of the previous page")),
    responses((status = 200, description = "The listing, or with `download` the file's content",
            content((WorkFiles = "application/json"), (inline(Binary) = "application/octet-stream"))),
        (status = 204, description = "With `download=check`: the file contains no value of a secret"),
        (status = 403, description = "The caller may not change the job", body = ErrorResponse),
        (status = 404, description = "The job, the attempt or the path does not exist, or the node has deleted the directory", body = ErrorResponse),
        (status = 409, description = "WRONG_STATE: the path is not a regular file of the job's user, the file contains a secret, a secret has changed since the job's submission, or the job runs on Flink", body = ErrorResponse),
        (status = 503, description = "The node that has the directory is down", body = ErrorResponse)))]
pub(crate) async fn files(
    State(app): State<AppState>,
    Path((id, attempt)): Path<(String, String)>,
    request: Request,
) -> Result<Response, ApiError> {
    let id = job_id_in_path(&id).map_err(RestError::in_own_words)?;
    let (action, actor) = (action_of(&request)?, actor_of(&request));
    // Unlike other values it is not trimmed, because a name can end with a space.
    let path = query_of(&request)?.get("path").unwrap_or_default().parse::<WorkPath>();
    let path = path.map_err(|reason| bad_request(format!("path: {reason}")))?;
    let dir = WorkDir::locate(&app, &actor, &id, &attempt).await?;
    let mut response = match action {
        Action::List { cursor, limit } => Json(dir.list(&path, cursor, limit).await?).into_response(),
        Action::Check => dir.check(&path).await.map(|()| StatusCode::NO_CONTENT)?.into_response(),
        Action::Download(on_secret) => {
            let (body, size) = dir.download(&path, on_secret).await?;
            let disposition = format!("attachment; filename*=UTF-8''{}", encode_value(path.split().1));
            let headers = [
                (header::CONTENT_TYPE, "application/octet-stream"),
                (header::CONTENT_DISPOSITION, disposition.as_str()),
                (header::ACCEPT_RANGES, "none"),
            ];
            (headers, size.map(|size| [(header::CONTENT_LENGTH, size)]), body).into_response()
        }
    };
    // The console has the same origin, so a browser must never render a job's file.
    for (name, value) in [
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CONTENT_SECURITY_POLICY, "default-src 'none'; sandbox"),
        (header::CACHE_CONTROL, "no-store"),
    ] {
        response.headers_mut().insert(name, header::HeaderValue::from_static(value));
    }
    Ok(response)
}

fn action_of(request: &Request) -> Result<Action, RestError> {
    let query = parameters_of(request, &["path", "download", "limit", "cursor"])?;
    let cursor = number_of::<i64>(&query, "cursor", "the field next of the previous page")?;
    let limit = number_of::<NonZeroUsize>(&query, "limit", "a number of entries above 0")?;
    match query.get("download") {
        None => Ok(Action::List {
            cursor: cursor.unwrap_or(0),
            limit: limit.map_or(WorkFiles::MAX_ENTRIES, NonZeroUsize::get),
        }),
        Some(_) if cursor.is_some() || limit.is_some() => {
            Err(bad_request("cursor and limit apply to a listing; remove them, or download"))
        }
        Some("exact") => Ok(Action::Download(OnSecret::Fail)),
        // Its length is unknown, and without chunks an aborted response looks complete.
        Some("masked") if request.version() == Version::HTTP_10 => {
            Err(bad_request("download=masked requires HTTP/1.1, also from a proxy"))
        }
        Some("masked") => Ok(Action::Download(OnSecret::Replace)),
        Some("check") => Ok(Action::Check),
        Some(other) => {
            Err(bad_request(format!("download: expected exact, masked or check, found {other:?}")))
        }
    }
}
