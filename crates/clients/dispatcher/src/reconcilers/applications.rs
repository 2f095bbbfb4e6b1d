//! Takes the steps of Flink applications that no job's owner takes: see [`records::applications`].

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use client_runtime::now_ms;
use client_runtime::reconciler::Reconciler;
use records::applications::{
    Credential, Due, Preparation, Tracker, clean_up, clean_up_scope, grant_graph_slots, prepare,
    prepare_scope, release, replace, resize, resize_scope,
};
use records::jobs::{Cancel, request_cancel};
use records::keys::JobKey;
use records::record::FlinkApplication;
use records::{Failure, JobId, Rejection, Scope, View};
use server_runtime::RoundReport;
use tls_kit::ApplicationCredential;

use crate::error::ApiError;
use crate::limits::RECONCILE_EVERY;
use crate::reconcilers::runner::skip_record;
use crate::state::AppState;
use crate::state::secret_keys::SecretKeys;

/// Every dispatcher runs it; transaction preconditions let one of them succeed.
pub(crate) struct ApplicationReconciler {
    app: AppState,
    /// True if applications get credentials, with which Flink's ports require a certificate.
    issues_credentials: bool,
    tracker: Tracker,
    /// When the capacity was last checked for each job that lacks slots. Each check reads all live jobs.
    checked_at: BTreeMap<JobId, Instant>,
}

impl ApplicationReconciler {
    pub(crate) fn new(app: AppState, is_secured: bool) -> Self {
        // Flink's RPC deserializes what it receives, so an open port runs code for every account of the host.
        let has_key = !app.options.secrets_key_file.as_os_str().is_empty();
        let issues_credentials = is_secured || (has_key && !app.options.insecure);
        Self { app, issues_credentials, tracker: Tracker::default(), checked_at: BTreeMap::new() }
    }

    fn credential(&self, id: &JobId) -> Result<Credential, Rejection> {
        let credential = ApplicationCredential::generate(id.as_str())
            .map_err(|error| Rejection::not_yet(error.to_string()))?;
        let keys = SecretKeys::read(&self.app.options.secrets_key_file);
        let secret = keys
            .encrypt(&FlinkApplication::secret_name(id), credential.as_bytes())
            .map_err(Rejection::not_yet)?;
        Ok(Credential::new(secret, credential.token()))
    }

    /// Returns true if it wrote.
    async fn step(&self, id: &JobId, due: &Due) -> Result<bool, Failure> {
        let (app, now_ms) = (&self.app, now_ms());
        Ok(match due {
            Due::Prepare => {
                let credential = self.issues_credentials.then(|| self.credential(id)).transpose()?;
                let inputs = Preparation::new(rand::random(), credential, now_ms);
                app.commit_plan(&prepare_scope(id), |view| prepare(view, id, &inputs)).await?.wrote
            }
            Due::Resize(numbers) => {
                app.commit_plan(&resize_scope(id, numbers), |view| resize(view, id, now_ms)).await?.wrote
            }
            Due::Cancel => {
                let (retention, reason) = (
                    app.retentions.job.lease(&*app.kv).await?,
                    "its application no longer needs it".to_owned(),
                );
                let request = Cancel { job: id.clone(), reason, retention, now_ms };
                app.commit_plan(&Scope::default().and_job(id).and_nodes(), |view| {
                    request_cancel(view, &request)
                })
                .await?
                .wrote
            }
            Due::CleanUp => app.commit_plan(&clean_up_scope(id), |view| clean_up(view, id)).await?.wrote,
        })
    }
}

impl Reconciler for ApplicationReconciler {
    const NAME: &'static str = records::nodes::failing::APPLICATIONS;
    type Error = ApiError;

    fn next_due(&self) -> Duration {
        RECONCILE_EVERY
    }

    async fn round(&mut self, view: &View, report: &mut RoundReport) -> Result<(), ApiError> {
        for id in self.tracker.releasable(view)? {
            let scope = Scope::default().and_key(&JobKey::new(&id));
            let done = self.app.commit_plan(&scope, |view| release(view, &id)).await;
            note(report, &id, done.map(|done| done.wrote))?;
        }
        for (id, due) in self.tracker.due(view)? {
            note(report, &id, self.step(&id, &due).await)?;
        }
        for (id, due) in self.tracker.replacements(view)? {
            let scope = Scope::default().and_key(&JobKey::new(&id));
            let done = self.app.commit_plan(&scope, |view| replace(view, &id, &due, now_ms())).await;
            note(report, &id, done.map(|done| done.wrote))?;
        }
        self.checked_at.retain(|_, at| at.elapsed() < RECONCILE_EVERY);
        for id in self.tracker.lacking_slots() {
            if !self.checked_at.contains_key(id) {
                let scope = Scope::default().and_key(&JobKey::new(id));
                let done =
                    self.app.commit_plan(&scope, |read| grant_graph_slots(read, id, view, now_ms())).await;
                note(report, id, done.map(|done| done.wrote))?;
                self.checked_at.insert(id.clone(), Instant::now());
            }
        }
        Ok(())
    }
}

/// Adds the outcome of a step, which is true if it wrote, to the report of its round.
fn note(report: &mut RoundReport, id: &JobId, outcome: Result<bool, Failure>) -> Result<(), ApiError> {
    match outcome {
        Ok(wrote) => report.add("steps", u64::from(wrote)),
        // The records have changed, which starts another round.
        Err(Failure::Contended) => {}
        Err(Failure::Rejected(rejection)) => skip_record(report, &JobKey::new(id), rejection.into())?,
        Err(Failure::Store(error)) => skip_record(report, &JobKey::new(id), error.into())?,
    }
    Ok(())
}
