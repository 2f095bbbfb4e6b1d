//! Hides the values of a job's secrets in Flink's responses. Flink hides only those whose key has one of a few words.

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use flink_api::mask::Mask;
use futures_util::{StreamExt as _, stream};
use http::header::{ACCEPT_ENCODING, CONTENT_LENGTH, RANGE};
use records::keys::JobKey;
use records::{JobId, secrets};
use tokio::time::timeout;

use super::ENGINE_WAIT;
use crate::error::{ApiError, unavailable};
use crate::services::mask;
use crate::state::AppState;

/// Returns the mask of a job's secrets. Fails if a value is unknown, and so could not be hidden.
pub(crate) async fn mask_of(app: &AppState, id: &JobId) -> Result<Mask, ApiError> {
    let (key, cached) = (JobKey::new(id), app.mirror.views().borrow().clone());
    let job = match cached.readable(&key).ok().flatten() {
        Some(job) => Some((id.clone(), job)),
        // The watch cache has no job that has ended.
        None => {
            let view = timeout(ENGINE_WAIT, app.fresh(secrets::origin_scope(id))).await;
            let view = view.map_err(|_| {
                unavailable("the store is unavailable, so the job's secrets cannot be hidden")
            })??;
            secrets::origin(&view, id)?
        }
    };
    let Some((id, job)) = job.filter(|(_, job)| job.has_secrets_to_hide()) else {
        return Ok(Mask::default());
    };
    Ok(mask::of_job(app, &cached, &id, &job).map_err(unavailable)?)
}

/// Serves a request, and applies the mask to its response.
pub(super) async fn masked<F: Future<Output = Response>>(
    mask: Mask,
    mut request: Request,
    serve: impl FnOnce(Request) -> F,
) -> Response {
    if mask.is_empty() {
        return serve(request).await;
    }
    // A value would be missed in a compressed or partial body.
    request.headers_mut().remove(ACCEPT_ENCODING);
    request.headers_mut().remove(RANGE);
    let (mut head, body) = serve(request).await.into_parts();
    head.headers.remove(CONTENT_LENGTH);
    let mut pending = Vec::new();
    let chunks = body.into_data_stream().map(Some).chain(stream::iter([None])).map(move |chunk| {
        let chunk = chunk.transpose()?;
        pending.extend_from_slice(chunk.as_deref().unwrap_or_default());
        Ok::<_, axum::Error>(Bytes::from(mask.take(&mut pending, chunk.is_none())))
    });
    Response::from_parts(head, Body::from_stream(chunks))
}
