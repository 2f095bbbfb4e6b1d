//! Drives one create request from its file list to its outcome, across the loss of coordinators.
//!
//! ```text
//! send the list -> upload what is missing -> read the records -> READY or failed
//!                          ^                    | the coordinator is lost: send the list again
//!                          +--------------------+ still uploading: ask what is missing
//! ```

use std::time::Duration;

use records::{
    Scope, UnitId, View,
    keys::{ReqKey, UnitKey},
    packages::{package_status, stalled},
    record::ReqOutcome,
};
use reqwest::{Method, StatusCode};
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout_at};

use super::{
    failover::CoordinatorWatch,
    files::ListedFile,
    modes, path_of,
    progress::Progress,
    restore::is_lost,
    upload::{Missing, Upload, UploadStatus},
};
use crate::{
    cli::Globals,
    exit::{CONFLICT, Failure, NOT_FOUND, UNAVAILABLE},
    rest::{Dispatchers, of_body},
    show, view,
};

/// Interval between reads of the deployment's records.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How often the list is sent if nodes without support for file modes reject it. An older dispatcher picks the
/// coordinator at random.
const COORDINATOR_TRIES: usize = 50;

/// A create request. Its id makes every step idempotent.
pub struct Request<'a> {
    pub globals: &'a Globals,
    pub dispatchers: Dispatchers,
    pub unit: &'a UnitId,
    pub files: &'a [ListedFile],
    /// The body of the request.
    pub list: Value,
    /// The query, without the timeout and the request id.
    pub query: String,
    pub id: String,
    pub deadline: Instant,
    pub progress: Progress,
}

/// How a create that has reserved its package ends for the client.
pub enum End {
    /// The package is READY in this view.
    Ready(View),
    /// The coordinator has every file, and the caller does not wait for the rest.
    Uploaded,
    /// The upload cannot be completed, so the caller rolls the create back.
    UploadFailed(Failure),
    /// The deadline passed after the upload.
    TimedOut,
}

impl Request<'_> {
    /// Sends the file list, again if the coordinator is lost before it responds. Returns the status and body of a success,
    /// or of the report that the package is lost.
    pub async fn begin(&mut self) -> Result<(StatusCode, Value), Failure> {
        let mut watch = CoordinatorWatch::new(self.globals, self.unit);
        loop {
            match watch.unless_lost(self.send_list()).await {
                Ok(Err(failure)) if failure.is_node_lost() && Instant::now() < self.deadline => {
                    self.progress.retrying(&failure);
                    sleep(POLL_INTERVAL).await;
                }
                Ok(response) => return response,
                Err(node) => self.coordinator_lost(&node).await,
            }
        }
    }

    /// Uploads the files that `begun` lists and any that are needed later, until the create ends. Without `waits`, it
    /// ends with the upload.
    pub async fn finish(&mut self, begun: UploadStatus, waits: bool) -> Result<End, Failure> {
        let mut watch = CoordinatorWatch::new(self.globals, self.unit);
        let upload = Upload::new(self.unit, &begun.op, self.files);
        let (mut missing, mut last_failure) = (begun.missing, None);
        loop {
            let sending = upload.send_all(&self.dispatchers, &missing, &mut self.progress);
            let mut has_sent = false;
            match timeout_at(self.deadline, watch.unless_lost(sending)).await {
                Ok(Ok(Ok(()))) => has_sent = true,
                Ok(Ok(Err(failure))) if !is_transient(&failure) => return Ok(End::UploadFailed(failure)),
                Ok(Ok(Err(failure))) => {
                    self.progress.retrying(&failure);
                    last_failure = Some(failure);
                }
                // The records show the lost coordinator below.
                Ok(Err(_)) => {}
                Err(_) => return Ok(upload_timed_out(last_failure)),
            }
            if has_sent && !waits && upload.is_complete(&self.dispatchers).await {
                return Ok(End::Uploaded);
            }
            let mut is_uploading = !has_sent;
            missing = match self.load().await? {
                Some(view) if self.is_ready(&view)? => return Ok(End::Ready(view)),
                Some(view) => {
                    is_uploading = view.get(&UnitKey::new(self.unit))?.is_some_and(|found| found.uploading);
                    match self.needed(&view, &upload, &mut watch).await {
                        Ok(missing) => missing,
                        // The records tell whether the create has ended.
                        Err(failure) if failure.code == NOT_FOUND || failure.code == CONFLICT => Vec::new(),
                        Err(failure) if failure.code == UNAVAILABLE => {
                            self.progress.retrying(last_failure.insert(failure));
                            Vec::new()
                        }
                        Err(failure) => return Ok(End::UploadFailed(failure)),
                    }
                }
                None => Vec::new(),
            };
            if Instant::now() >= self.deadline {
                return Ok(if is_uploading { upload_timed_out(last_failure) } else { End::TimedOut });
            }
            if missing.is_empty() || !has_sent {
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Returns the files to send next. Resumes the create first if its coordinator is lost.
    async fn needed(
        &mut self,
        view: &View,
        upload: &Upload<'_>,
        watch: &mut CoordinatorWatch<'_>,
    ) -> Result<Vec<Missing>, Failure> {
        if let Some(found) = stalled(view, self.unit)? {
            self.coordinator_lost(&found.coordinator.node).await;
            return match timeout_at(self.deadline, watch.unless_lost(self.send_list())).await {
                Ok(Ok(response)) => self.resumed(response?),
                Ok(Err(_)) | Err(_) => Ok(Vec::new()),
            };
        }
        let Some(found) = view.get(&UnitKey::new(self.unit))? else { return Ok(Vec::new()) };
        self.progress.coordinator(&found.coordinator.node, found.epoch);
        let mut missing = Vec::new();
        if found.uploading {
            // The list can grow: a node that was to provide a file may have failed.
            missing = watch.unless_lost(upload.missing(&self.dispatchers)).await.unwrap_or(Ok(missing))?;
        }
        if missing.is_empty() {
            self.progress.nodes(&package_status(view, self.unit)?);
        }
        Ok(missing)
    }

    /// Returns the files that the response to a repeated list asks for, and reports how much is reused.
    fn resumed(&mut self, (status, body): (StatusCode, Value)) -> Result<Vec<Missing>, Failure> {
        if status != StatusCode::ACCEPTED {
            return Ok(Vec::new());
        }
        let missing = UploadStatus::parse(&body)?.missing;
        if !missing.is_empty() {
            let (left, total) =
                (missing.iter().map(Missing::left).sum(), self.files.iter().map(|it| it.size).sum());
            self.progress.note(format!(
                "resuming the upload; {} of {} left",
                show::size(left),
                show::size(total)
            ));
        }
        Ok(missing)
    }

    async fn coordinator_lost(&mut self, node: &str) {
        self.progress.note(format!("coordinator {node} was lost; continuing on another node"));
        // The lost process may also have been a dispatcher.
        if let Ok(dispatchers) = Dispatchers::find(self.globals).await {
            self.dispatchers = dispatchers;
        }
    }

    async fn send_list(&self) -> Result<(StatusCode, Value), Failure> {
        let path = format!("{}?{}&request={}", path_of(self.unit), self.query_with_timeout(), self.id);
        for _ in 0..COORDINATOR_TRIES {
            let sent = self.dispatchers.send(Method::PUT, &path, true, async |it| Ok(it.json(&self.list)));
            let response = sent.await?;
            let status = response.status();
            let text = response.text().await;
            let text =
                text.map_err(|error| Failure::unavailable(format!("{error}; {}", status_hint(self.unit))))?;
            match serde_json::from_str(&text) {
                Ok(body) if status.is_success() || is_lost(&body) => return Ok((status, body)),
                _ if modes::is_from_older_node(&text) => {}
                _ => return Err(of_body(status.as_u16(), &text)),
            }
        }
        let text =
            "the dispatcher chose no node that supports executable files and empty directories: upgrade it";
        Err(Failure::failed(text))
    }

    /// Returns the query with the time that is left until the deadline.
    pub fn query_with_timeout(&self) -> String {
        let left = self.deadline.saturating_duration_since(Instant::now());
        format!("{}&timeout_ms={}", self.query, left.as_millis())
    }

    /// Reads the records of the package and the request. Returns `None` while the store is unavailable.
    async fn load(&self) -> Result<Option<View>, Failure> {
        match view::load(self.globals, Scope::package(self.unit).and_request(&self.id)).await {
            Err(failure) if failure.code == UNAVAILABLE => Ok(None),
            loaded => loaded.map(Some),
        }
    }

    /// Returns whether the request has succeeded, or its failure.
    fn is_ready(&self, view: &View) -> Result<bool, Failure> {
        let unit = self.unit;
        match view.get(&ReqKey { request: self.id.clone() })?.map(|found| found.value.outcome) {
            Some(ReqOutcome::Ok) => Ok(true),
            Some(ReqOutcome::Running) if view.get(&UnitKey::new(unit))?.is_none() => {
                Err(Failure::not_found(format!("there is no package {unit}")))
            }
            Some(ReqOutcome::Running) => Ok(false),
            Some(ReqOutcome::Failed(reason)) => {
                Err(Failure::failed(format!("{unit} was not created: {reason}")))
            }
            None => Err(Failure::unavailable(format!("{unit}: {}", status_hint(unit)))),
        }
    }
}

/// True if sending a file may succeed after the missing files are listed again.
fn is_transient(failure: &Failure) -> bool {
    failure.code == UNAVAILABLE || failure.code == CONFLICT
}

fn upload_timed_out(last_failure: Option<Failure>) -> End {
    End::UploadFailed(last_failure.map_or_else(
        || Failure::unavailable("the upload timed out"),
        |failure| failure.with_context("the upload timed out"),
    ))
}

/// Tells the user how to find out what became of a deployment.
pub fn status_hint(unit: &UnitId) -> String {
    format!("the deployment may still be in progress: check with metactl icp status {unit}")
}
