//! Submits, reads, waits for, cancels and deletes runs and their jobs.

use std::{
    ops::{ControlFlow, Deref},
    path::Path,
    time::Duration,
};

use records::{
    JobId, Scope, TriggerId, View,
    history::{Timeline, timeline},
    jobs::{self, JobView},
    keys::{JobKey, RunOwnerKey, encode_segment},
    record::{Job, Phase},
    runs::{RunState, job_of},
};
use reqwest::{
    Method, RequestBuilder, Response, StatusCode,
    multipart::{Form, Part},
};
use rest_types::{RunRequest, Triggered};
use serde::Serialize;

use super::{
    Client, Dispatchers,
    deployments::with_query,
    preview_with_stub,
    rest::{JarUpload, parse},
    source::warn_unreadable,
};
use crate::{exit::Failure, show};

/// The state and the history of a run at one revision.
pub struct Report {
    state: RunState,
    /// The job's timeline. It is present if the job is.
    pub timeline: Option<Timeline>,
    /// The dispatcher that drives the run while it is in progress.
    pub owner: Option<String>,
}

impl Deref for Report {
    type Target = RunState;

    fn deref(&self) -> &RunState {
        &self.state
    }
}

impl Report {
    fn scope(id: &JobId, trigger: Option<&TriggerId>) -> Scope {
        trigger.map(Scope::run).unwrap_or_default().and_history(id).and_nodes()
    }

    fn of(view: &View, id: &JobId, trigger: Option<&TriggerId>) -> Result<Self, Failure> {
        let state = RunState::read(view, id, trigger, show::now_ms())?;
        let owner = trigger.map(|trigger| view.readable(&RunOwnerKey::new(trigger))).transpose()?.flatten();
        let timeline = if state.job.is_some() { timeline(view, id)? } else { None };
        Ok(Self { state, timeline, owner: owner.map(|owner| owner.value.node) })
    }
}

impl Client<'_> {
    /// Submits a run, with a local `jar` unless the request names one. Returns the response, and whether an equal request
    /// was admitted before. The trigger id makes the request idempotent, so it is retried.
    pub async fn submit(
        self,
        request: &RunRequest,
        jar: Option<&Path>,
    ) -> Result<(Triggered, bool), Failure> {
        let dispatchers = self.dispatchers().await?;
        let response = self.send_with_jar(&dispatchers, Method::POST, "/run-async", request, jar).await?;
        let is_replay = response.headers().contains_key(Triggered::REPLAYED);
        Ok((parse(response).await?, is_replay))
    }

    /// Fails if [`Self::submit`] would, once the packages in `to_upload` exist.
    pub async fn preview_run(
        self,
        request: &RunRequest,
        jar: Option<&Path>,
        to_upload: Option<String>,
    ) -> Result<(), Failure> {
        let dispatchers = self.dispatchers().await?;
        let send = async |jar: Option<&Path>, stub_of: Option<String>| {
            let path = with_query("/run-preview", &[("to-upload", to_upload.clone()), ("stub-of", stub_of)]);
            self.send_with_jar(&dispatchers, Method::POST, &path, request, jar).await.map(drop)
        };
        match jar {
            Some(jar) => {
                preview_with_stub(jar, None, async |file, stub_of| send(Some(file), stub_of).await).await
            }
            None => send(None, None).await,
        }
    }

    /// Sends an idempotent request as JSON, or as a form together with a local `jar`.
    pub(super) async fn send_with_jar(
        self,
        dispatchers: &Dispatchers,
        method: Method,
        path: &str,
        request: &impl Serialize,
        jar: Option<&Path>,
    ) -> Result<Response, Failure> {
        let Some(upload) = jar.map(JarUpload::new) else {
            let with_json = async |builder: RequestBuilder| Ok(builder.timeout(self.timeout()).json(request));
            return dispatchers.call(method, path, true, with_json).await;
        };
        dispatchers.check_access(self.timeout()).await?;
        let with_form = async |builder: RequestBuilder| {
            let fields = Part::text(show::json(request).to_string()).mime_str("application/json");
            let fields = fields.map_err(|error| Failure::failed(error.to_string()))?;
            Ok(builder.multipart(Form::new().part("request", fields).part("jarfile", upload.part().await?)))
        };
        upload
            .showing_progress(dispatchers.uploading(upload.sent()).call(method, path, true, with_form))
            .await
    }

    /// Returns the id of a run's job.
    pub async fn job_id(self, trigger: &TriggerId) -> Result<JobId, Failure> {
        existing(&self.load(Scope::run(trigger)).await?, trigger)
    }

    /// Reads a run that has a record or a token.
    pub async fn run(self, trigger: &TriggerId) -> Result<Report, Failure> {
        let id = self.job_id(trigger).await?;
        let view = self.load_to_list(Report::scope(&id, Some(trigger))).await?;
        existing(&view, trigger)?;
        Report::of(&view, &id, Some(trigger))
    }

    /// Reads a job without its run. Fails if the job's record is gone or unreadable.
    pub async fn job(self, id: &JobId) -> Result<(JobView, Report), Failure> {
        let view = self.load(Report::scope(id, None)).await?;
        Ok((jobs::job(&view, id)?.ok_or_else(|| no_job(id))?, Report::of(&view, id, None)?))
    }

    /// Reads whatever is left of a job and its run. `name` is the trigger id to use if the job's record is gone.
    pub async fn job_with_run(self, id: &JobId, name: &TriggerId) -> Result<(TriggerId, Report), Failure> {
        let key = JobKey::new(id);
        let job = self.load(Scope::default().and_key(&key)).await?.readable(&key)?;
        let trigger = job.map_or_else(|| name.clone(), |job| job.value.trigger);
        let view = self.load(Report::scope(id, Some(&trigger))).await?;
        let report = Report::of(&view, id, Some(&trigger))?;
        if report.run.is_none() && report.token.is_none() {
            find_job(&view, id)?;
        }
        warn_unreadable(&view);
        Ok((trigger, report))
    }

    /// Calls `check` with the run's report, and again after each change, as [`Self::until`] does.
    pub async fn watch_run<T>(
        self,
        trigger: &TriggerId,
        id: &JobId,
        timeout: Option<Duration>,
        mut check: impl FnMut(Report) -> Result<ControlFlow<T>, Failure>,
    ) -> Result<Option<T>, Failure> {
        let check = |view: &View| {
            // The end of an unreadable job would never be seen.
            view.get(&JobKey::new(id))?;
            existing(view, trigger)?;
            check(Report::of(view, id, Some(trigger))?)
        };
        self.until(&Report::scope(id, Some(trigger)), timeout, check).await
    }

    /// Waits briefly until a dispatcher has completed the run of `report`, which it does after the job's end. Returns the
    /// latest report.
    pub async fn await_completion(self, trigger: &TriggerId, mut report: Report) -> Result<Report, Failure> {
        let is_open = |report: &Report| report.run.as_ref().is_some_and(|run| run.phase != Phase::Completed);
        if is_open(&report) {
            let id = report.job_id.clone();
            let check = |newer: Report| {
                report = newer;
                Ok(if is_open(&report) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
            };
            self.watch_run(trigger, &id, Some(self.timeout()), check).await?;
        }
        Ok(report)
    }

    /// Deletes a run. Returns true if its job is still being cancelled.
    pub async fn delete_run(self, trigger: &TriggerId) -> Result<bool, Failure> {
        // The dispatcher must respond before this client's request times out.
        let wait = self.timeout().mul_f32(0.8).as_millis();
        let path = format!("/run-async/{}?timeout_ms={wait}", encode_segment(trigger.as_str()));
        Ok(self.call(Method::DELETE, &path).await?.status() == StatusCode::ACCEPTED)
    }

    /// Stores the request to cancel a job.
    pub async fn cancel_job(self, id: &JobId, force: bool) -> Result<(), Failure> {
        // Checked here, because the dispatcher's error uses Flink's text, which does not name the job.
        let view = self.load(Scope::default().and_job(id)).await?;
        view.created_at(&JobKey::new(id))?.ok_or_else(|| no_job(id))?;
        self.dispatchers().await?.cancel_job(id, force, self.timeout()).await
    }
}

impl Dispatchers {
    /// Stores the request to cancel a job that is known to exist. A second request changes nothing, so it is retried.
    pub async fn cancel_job(&self, id: &JobId, force: bool, timeout: Duration) -> Result<(), Failure> {
        let path = format!("/jobs/{id}?mode=cancel{}", if force { "&force=true" } else { "" });
        self.call(Method::PATCH, &path, true, async |request| Ok(request.timeout(timeout))).await.map(drop)
    }
}

fn existing(view: &View, trigger: &TriggerId) -> Result<JobId, Failure> {
    job_of(view, trigger)?.ok_or_else(|| Failure::not_found(format!("there is no run {trigger}")))
}

/// Reports a job that does not exist, or whose record has expired.
fn no_job(id: &JobId) -> Failure {
    Failure::not_found(format!("there is no job {id}"))
}

/// Returns the job's record, or a "not found" failure.
pub fn find_job(view: &View, id: &JobId) -> Result<Job, Failure> {
    Ok(view.get(&JobKey::new(id))?.ok_or_else(|| no_job(id))?.value)
}
