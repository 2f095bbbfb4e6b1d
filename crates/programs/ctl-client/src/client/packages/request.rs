//! Drives one create request from its file list to its outcome, across the loss of coordinators.
//!
//! ```text
//! send the list -> upload what is missing -> read the records -> READY or failed
//!                          ^                    | the coordinator is lost: send the list again
//!                          +--------------------+ still uploading: ask what is missing
//! ```

use std::time::Duration;

use records::{
    Class, PackageId, Scope, View,
    keys::{NodeKey, PackageKey, ReqKey},
    packages::{PackageStatus, package_status, stalled},
    record::ReqOutcome,
};
use reqwest::{Method, StatusCode};
use rest_types::{FileList, Missing, MissingFile};
use tokio::time::{Instant, sleep, timeout_at};

use super::{
    coordinator_watch::CoordinatorWatch, files::ListedFile, path_of, polling::load_create,
    progress::Progress, upload::Upload,
};
use crate::{
    client::Client,
    client::rest::{Dispatchers, Reply},
    exit::{CONFLICT, Failure, NOT_FOUND, UNAVAILABLE},
    show,
};

/// The pause after a step has failed.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The longest wait for a change of the records. They do not show that the coordinator needs more files.
const RECHECK_EVERY: Duration = Duration::from_secs(1);

/// A create request. Its id makes every step idempotent.
pub(crate) struct Request<'a> {
    pub client: Client<'a>,
    pub dispatchers: Dispatchers,
    pub package: &'a PackageId,
    pub files: &'a [ListedFile],
    /// The body of the request.
    pub list: FileList,
    /// The query, without the timeout and the request id.
    pub query: String,
    pub id: String,
    /// The timeout of each attempt to send the list.
    pub list_timeout: Duration,
    pub deadline: Instant,
    pub progress: Progress,
}

/// The response to a file list.
pub(crate) enum Listed {
    /// The package is reserved, and needs these files.
    Begun(Missing),
    /// The package already exists with this content.
    Exists(PackageStatus),
    /// The package exists in the records, but has no intact copy.
    Lost,
}

/// How a create that has reserved its package ends for the client.
pub(crate) enum End {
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
    /// Sends the file list, again if the coordinator is lost before it responds.
    pub(crate) async fn begin(&mut self) -> Result<Listed, Failure> {
        let mut watch = CoordinatorWatch::new(self.client, self.package);
        loop {
            match watch.unless_lost(self.send_list()).await {
                Ok(Err(failure)) if failure.is_node_lost() && Instant::now() < self.deadline => {
                    self.progress.retrying(&failure);
                    sleep(RETRY_DELAY).await;
                }
                Ok(response) => return response,
                Err(lost) => self.coordinator_lost(&lost.node).await,
            }
        }
    }

    /// Uploads the files that `begun` lists and any that are needed later, until the create ends. Without `waits`, it
    /// ends with the upload.
    pub(crate) async fn finish(&mut self, begun: Missing, waits: bool) -> Result<End, Failure> {
        let mut watch = CoordinatorWatch::new(self.client, self.package);
        let upload = Upload::new(self.package, &begun.op, self.files);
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
            let mut is_uploading = !has_sent;
            let mut has_failed = !has_sent;
            let current = self.load().await?;
            missing = match &current {
                Some(view) if self.is_ready(view)? => {
                    return Ok(if waits { End::Ready(view.clone()) } else { End::Uploaded });
                }
                Some(view) => {
                    is_uploading =
                        view.get(&PackageKey::new(self.package))?.is_some_and(|found| found.uploading);
                    // Only the records tell a complete upload from one that was rolled back or needs more files.
                    if !waits && !is_uploading {
                        return Ok(End::Uploaded);
                    }
                    match self.needed(view, &upload, &mut watch).await {
                        Ok(missing) => missing,
                        // The records tell whether the create has ended.
                        Err(failure) if failure.code == NOT_FOUND || failure.code == CONFLICT => Vec::new(),
                        Err(failure) if failure.code == UNAVAILABLE => {
                            self.progress.retrying(last_failure.insert(failure));
                            has_failed = true;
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
            match current.filter(|_| !has_failed) {
                Some(view) if missing.is_empty() => Box::pin(self.wait_for_change(&view)).await?,
                Some(_) => {}
                None => sleep(RETRY_DELAY).await,
            }
        }
    }

    /// Waits until the create may have advanced since `view`, or may have lost its coordinator.
    async fn wait_for_change(&self, view: &View) -> Result<(), Failure> {
        let key = PackageKey::new(self.package);
        let mut scope = Scope::default().and_key(&key).and_request(&self.id);
        if let Some(found) = view.get(&key)? {
            scope = scope.and_key(&NodeKey::new(&found.coordinator.node));
        }
        let changes = self.client.changes()?;
        // The caller checks the deadline.
        let _ = timeout_at(self.deadline, changes.within(RECHECK_EVERY, &scope, view.revision())).await;
        Ok(())
    }

    /// Returns the files to send next. Resumes the create first if its coordinator is lost.
    async fn needed(
        &mut self,
        view: &View,
        upload: &Upload<'_>,
        watch: &mut CoordinatorWatch<'_>,
    ) -> Result<Vec<MissingFile>, Failure> {
        if let Some(found) = stalled(view, self.package)? {
            self.coordinator_lost(&found.coordinator.node).await;
            return match timeout_at(self.deadline, watch.unless_lost(self.send_list())).await {
                Ok(Ok(response)) => Ok(self.resumed(response?)),
                Ok(Err(_)) | Err(_) => Ok(Vec::new()),
            };
        }
        let Some(found) = view.get(&PackageKey::new(self.package))? else { return Ok(Vec::new()) };
        self.progress.coordinator(&found.coordinator.node, found.epoch);
        let mut missing = Vec::new();
        if found.uploading {
            // The list can grow: a node that was to provide a file may have failed.
            missing = watch.unless_lost(upload.missing(&self.dispatchers)).await.unwrap_or(Ok(missing))?;
        }
        if missing.is_empty() {
            self.progress.nodes(&package_status(view, self.package)?);
        }
        Ok(missing)
    }

    /// Returns the files that the response to a repeated list asks for, and reports how much is reused.
    fn resumed(&mut self, listed: Listed) -> Vec<MissingFile> {
        let Listed::Begun(Missing { missing, .. }) = listed else { return Vec::new() };
        if !missing.is_empty() {
            let (left, total) = (
                missing.iter().map(|it| it.size.saturating_sub(it.received)).sum(),
                self.files.iter().map(|it| it.size).sum(),
            );
            self.progress.note(format!(
                "resuming the upload; {} of {} left",
                show::size(left),
                show::size(total)
            ));
        }
        missing
    }

    async fn coordinator_lost(&mut self, node: &str) {
        self.progress.note(format!("coordinator {node} was lost; continuing on another node"));
        // The lost process may also have been a dispatcher.
        if let Ok(dispatchers) = self.client.dispatchers().await {
            self.dispatchers = dispatchers;
        }
    }

    async fn send_list(&self) -> Result<Listed, Failure> {
        let path = format!("{}?{}&request={}", path_of(self.package), self.query_with_timeout(), self.id);
        let sent = self
            .dispatchers
            .send(Method::PUT, &path, true, async |it| Ok(it.timeout(self.list_timeout).json(&self.list)));
        let reply = Reply::read(sent.await?).await;
        if let Some(error) = &reply.broken {
            return Err(Failure::unavailable(format!("{error}; {}", status_hint(self.package))));
        }
        if reply.status == StatusCode::ACCEPTED {
            return reply.parse().map(Listed::Begun);
        }
        if reply.status.is_success() {
            return reply.parse().map(Listed::Exists);
        }
        match reply.failure() {
            failure if failure.has_code(Class::PackageNotReady.code()) => Ok(Listed::Lost),
            failure => Err(failure),
        }
    }

    /// Returns the query with the time that is left until the deadline.
    pub(crate) fn query_with_timeout(&self) -> String {
        let left = self.deadline.saturating_duration_since(Instant::now());
        format!("{}&timeout_ms={}", self.query, left.as_millis())
    }

    /// Reads the records of the package and the request. Returns `None` while the store is unavailable.
    async fn load(&self) -> Result<Option<View>, Failure> {
        match load_create(self.client, self.package, Scope::default().and_request(&self.id)).await {
            Err(failure) if failure.code == UNAVAILABLE => Ok(None),
            loaded => loaded.map(Some),
        }
    }

    /// Returns whether the request has succeeded, or its failure.
    fn is_ready(&self, view: &View) -> Result<bool, Failure> {
        let package = self.package;
        match view.get(&ReqKey { request: self.id.clone() })?.map(|found| found.value.outcome) {
            Some(ReqOutcome::Ok) => Ok(true),
            Some(ReqOutcome::Running) if view.get(&PackageKey::new(package))?.is_none() => {
                Err(Failure::not_found(format!("there is no package {package}")))
            }
            Some(ReqOutcome::Running) => Ok(false),
            Some(ReqOutcome::Failed(reason)) => {
                Err(Failure::failed(format!("{package} was not created: {reason}")))
            }
            None => Err(Failure::unavailable(format!("{package}: {}", status_hint(package)))),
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

/// Tells the user how to find out what became of a create.
pub(crate) fn status_hint(package: &PackageId) -> String {
    format!("the create may still be in progress: check with metactl icp status {package}")
}
