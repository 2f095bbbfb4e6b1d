//! Hides the values of a job's settings in Flink's responses, from users who may not change the job.
//!
//! Every value is hidden, and not only those of the run's own keys: Flink copies the arguments and the JVM options to other keys.

use axum::body::to_bytes;
use axum::extract::Request;
use axum::response::{IntoResponse as _, Response};
use flink_api::mask::HIDDEN;
use flink_api::respond;
use http::header::{ACCEPT_ENCODING, RANGE};
use records::JobId;
use records::keys::{FlinkJobKey, JobKey};
use records::ownership::{Owned as _, job_scope};
use serde_json::Value;
use tokio::time::timeout;

use super::ENGINE_WAIT;
use crate::error::unavailable;
use crate::params::actor_of;
use crate::state::AppState;

/// The largest response that is accepted. A run's request is far smaller, but a program can add settings.
const MAX_RESPONSE_BYTES: usize = 16 << 20;

/// The forms in which Flink returns settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Form {
    /// A JobManager's configuration, as a list of keys and values.
    Pairs,
    /// A job's execution config. Its `user-config` has the global job parameters, which often are the program's arguments.
    UserConfig,
}

impl Form {
    /// Returns `None` for a path without settings.
    fn of(path: &str) -> Option<Self> {
        match path.rsplit('/').collect::<Vec<_>>()[..] {
            ["config", "jobmanager", ..] => Some(Self::Pairs),
            ["config", _, "jobs", ..] => Some(Self::UserConfig),
            _ => None,
        }
    }

    fn hide(self, body: &mut Value) {
        match self {
            Self::Pairs => {
                let pairs = body.as_array_mut().into_iter().flatten();
                pairs.filter_map(|pair| pair.get_mut("value")).for_each(|value| *value = HIDDEN.into());
            }
            Self::UserConfig => {
                if let Some(Value::Object(parameters)) = body.pointer_mut("/execution-config/user-config") {
                    parameters.values_mut().for_each(|value| *value = HIDDEN.into());
                }
            }
        }
    }
}

/// Serves a request about a job, and hides the settings in its response unless the caller may see them.
pub(super) async fn guarded<F: Future<Output = Response>>(
    app: &AppState,
    job: &JobId,
    mut request: Request,
    serve: impl FnOnce(Request) -> F,
) -> Response {
    let Some(form) = Form::of(request.uri().path()) else { return serve(request).await };
    let actor = actor_of(&request);
    // An admin needs no owner, and so no store.
    if app.may_see_inputs(&actor, None) || app.may_see_inputs(&actor, owner_of(app, job).await.as_deref()) {
        return serve(request).await;
    }
    request.headers_mut().remove(ACCEPT_ENCODING);
    request.headers_mut().remove(RANGE);
    let response = serve(request).await;
    if !response.status().is_success() {
        return response;
    }
    let bytes = to_bytes(response.into_body(), MAX_RESPONSE_BYTES).await;
    let Some(mut body) = bytes.ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()) else {
        return unavailable(format!("failed to read the settings of job {job} from Flink")).into_response();
    };
    form.hide(&mut body);
    respond::ok(&body)
}

/// Returns `None` also if the store is unavailable, so that only admins then see the settings.
async fn owner_of(app: &AppState, job: &JobId) -> Option<String> {
    let view = timeout(ENGINE_WAIT, app.fresh(job_scope(job))).await.ok()?.ok()?;
    match view.readable(&JobKey::new(job)).ok()? {
        Some(record) => record.owned_by().map(Into::into),
        None => view.readable(&FlinkJobKey::new(job)).ok()??.owned_by().map(Into::into),
    }
}
