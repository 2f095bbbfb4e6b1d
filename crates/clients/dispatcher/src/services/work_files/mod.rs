//! Reads an attempt's working directory from its node, for a user who may change the run.
//!
//! The node keeps the paths inside that directory. The dispatcher withholds the job's secrets, because a node forgets
//! their values when the attempt ends.

mod content;

use axum::body::{Body, to_bytes};
use axum::response::Response;
use client_runtime::body::declared_length;
use client_runtime::node_api::NODE_RESPONSE_TIMEOUT;
use flink_api::RestError;
use flink_api::mask::{HIDDEN, Mask};
use http::StatusCode;
use kv_client::Stored;
use records::keys::{JobKey, encode_value};
use records::ownership::{Actor, Owned as _};
use records::record::{Job, JobKind};
use records::{JobId, Rejection, Scope};
use rest_types::{ErrorResponse, WorkFile, WorkFileKind, WorkFiles, WorkPath};
use serde::de::DeserializeOwned;
use tokio::time::timeout;

pub(crate) use self::content::OnSecret;
use self::content::{Content, Cut};
use super::mask;
use super::output::{address_of, find_attempt};
use crate::error::{ApiError, no_job, unavailable};
use crate::state::AppState;

/// Above the size of a page whose paths all have the longest length and need escapes.
const MAX_LISTING_BYTES: usize = 32 << 20;

/// The working directory of one attempt.
pub(crate) struct WorkDir<'a> {
    app: &'a AppState,
    job: Stored<Job>,
    node: String,
    address: String,
    /// The route of the attempt's files on that node.
    route: String,
    mask: Mask,
}

impl<'a> WorkDir<'a> {
    /// `attempt` is a number or `latest`.
    pub(crate) async fn locate(
        app: &'a AppState,
        actor: &Actor,
        id: &JobId,
        attempt: &str,
    ) -> Result<Self, ApiError> {
        let key = JobKey::new(id);
        let view = app.fresh(Scope::nodes().and_key(&key)).await?;
        let job = view.get(&key)?.ok_or_else(|| no_job(id))?;
        // The directory has copies of the run's local files.
        if !app.may_see_inputs(actor, job.owned_by()) {
            let text = format!("only users who may change job {id} can read its files");
            return Err(RestError::new(StatusCode::FORBIDDEN, text).into());
        }
        if job.kind != JobKind::Process {
            return Err(conflict(format!(
                "job {id} runs on Flink, whose working directories can hold the cluster's credentials; only the files \
                 of the engine process are served"
            )));
        }
        let attempt = find_attempt(id, &job, attempt)?;
        let (node, route) =
            (attempt.owner.node.clone(), format!("/jobs/{id}/attempts/{}/files", attempt.number));
        let address = address_of(&view, &attempt.owner, "working directory")?;
        let mask = if job.has_secrets_to_hide() {
            // An older view may lack the value that the attempt has.
            let cached = app.mirror.view_at(view.revision()).await;
            let cached =
                cached.ok_or_else(|| unavailable("this dispatcher's watch cache is behind; try again"))?;
            mask::of_job(app, &cached, id, &job)
                .map_err(|reason| conflict(format!("the files of job {id} are withheld: {reason}")))?
        } else {
            Mask::default()
        };
        Ok(Self { app, job, node, address, route, mask })
    }

    /// Returns one page of a directory, or the entry of any other path.
    pub(crate) async fn list(
        &self,
        path: &WorkPath,
        cursor: i64,
        limit: usize,
    ) -> Result<WorkFiles, ApiError> {
        let response = self.request(path, &format!("cursor={cursor}&limit={limit}")).await?;
        let mut files: WorkFiles = self.parse(response).await?;
        let secret_files = &self.job.options.secret_files;
        for entry in &mut files.entries {
            if secret_files.contains_key(&entry.path) {
                entry.kind = WorkFileKind::Secret;
                entry.size = 0;
            } else {
                self.mask_name(entry);
            }
        }
        files.entries.sort_by(|one, other| one.path.cmp(&other.path));
        Ok(files)
    }

    fn mask_name(&self, entry: &mut WorkFile) {
        let mut masked = self.mask.apply(&entry.path);
        // The node has replaced the invalid bytes, so the mask would miss a value that has some.
        if entry.kind == WorkFileKind::InvalidName && !self.mask.is_empty() {
            masked.replace_range(masked.rfind('/').map_or(0, |slash| slash + 1).., HIDDEN);
        } else if masked != entry.path {
            entry.kind = WorkFileKind::MaskedName;
            entry.size = 0;
        }
        entry.path = masked;
    }

    /// Returns a file's content, and its size if that is known.
    pub(crate) async fn download(
        &self,
        path: &WorkPath,
        on_secret: OnSecret,
    ) -> Result<(Body, Option<u64>), ApiError> {
        let content = self.open(path, on_secret).await?;
        let size = content.exact_size();
        Ok((content.into_body().await.map_err(|cut| explain(cut, path))?, size))
    }

    /// Fails if a file contains the value of a secret.
    pub(crate) async fn check(&self, path: &WorkPath) -> Result<(), ApiError> {
        self.open(path, OnSecret::Fail).await?.check().await.map_err(|cut| explain(cut, path))
    }

    async fn open(&self, path: &WorkPath, on_secret: OnSecret) -> Result<Content, ApiError> {
        if self.job.options.secret_files.contains_key(path.as_str()) {
            return Err(conflict(format!("cannot read {path}: it is a secret file")));
        }
        let response = self.request(path, "download=true").await?;
        let size =
            declared_length(response.headers()).ok_or_else(|| self.bad_response("it has no length"))?;
        Ok(Content::new(response.into_body(), size, self.mask.clone(), on_secret))
    }

    async fn request(&self, path: &WorkPath, query: &str) -> Result<Response, ApiError> {
        let Self { app, job, node, address, route, .. } = self;
        let target =
            format!("{route}?path={}&created={}&{query}", encode_value(path.as_str()), job.create_revision);
        let response = app.nodes.pass_get(address, &target).await.map_err(RestError::from)?;
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        let text = self.parse::<ErrorResponse>(response).await?.errors.concat();
        Err(match status {
            StatusCode::NOT_FOUND => RestError::new(status, text).into(),
            StatusCode::CONFLICT => conflict(text),
            _ => RestError::new(StatusCode::BAD_GATEWAY, format!("node {node}: {text}")).into(),
        })
    }

    async fn parse<T: DeserializeOwned>(&self, response: Response) -> Result<T, ApiError> {
        let body = to_bytes(response.into_body(), MAX_LISTING_BYTES);
        let Ok(Ok(body)) = timeout(NODE_RESPONSE_TIMEOUT, body).await else {
            return Err(self.bad_response("it is incomplete"));
        };
        serde_json::from_slice(&body).map_err(|_| self.bad_response("it is not the expected JSON"))
    }

    fn bad_response(&self, reason: &str) -> ApiError {
        let text = format!("invalid response from node {}: {reason}", self.node);
        RestError::new(StatusCode::BAD_GATEWAY, text).into()
    }
}

fn conflict(text: String) -> ApiError {
    Rejection::wrong_state(text).into()
}

fn explain(cut: Cut, path: &WorkPath) -> ApiError {
    match cut {
        Cut::Secret => conflict(format!(
            "{path} contains the value of a secret; to get it with {HIDDEN} in place of the value, pass --masked or \
             download=masked"
        )),
        Cut::Broken => RestError::new(StatusCode::BAD_GATEWAY, format!("{path}: {cut}")).into(),
    }
}
