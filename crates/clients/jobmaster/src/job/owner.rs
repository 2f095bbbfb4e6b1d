//! Gives the parts of a JobMaster fenced access to the job's records, and to its secrets.

use std::sync::{Arc, OnceLock};

use client_runtime::session::ActiveSession;
use job_guard::extras::Secrets;
use kv_types::Revision;
use records::keys::{JobCancelKey, JobKey, JobOwnerKey, SealedSecretsKey};
use records::record::{ExitClass, Job};
use records::secrets::sealing_context;
use records::{Class, JobId, Plan, Rejection, Scope, View};
use retry_policy::Policy;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::config::limits::CANCELLING_WRITE;
use crate::engine::failure;
use crate::engine::hidden::Hidden;
use crate::engine::process::LaunchError;
use crate::job::stop_reason::StopReason;
use crate::state::NodeState;

/// This node as the owner of one job, in one epoch.
pub(crate) struct Owner {
    pub node: Arc<NodeState>,
    /// The session under which the job was claimed.
    pub session: ActiveSession,
    pub id: JobId,
    pub epoch: Revision,
    /// Cancelled when the node releases all of its jobs.
    pub stop: CancellationToken,
    /// The values of the job's secrets, once they have been read.
    secrets: OnceLock<Secrets>,
}

impl Owner {
    pub(crate) fn new(
        node: Arc<NodeState>,
        session: ActiveSession,
        id: JobId,
        epoch: Revision,
        stop: CancellationToken,
    ) -> Self {
        Self { node, session, id, epoch, stop, secrets: OnceLock::new() }
    }

    pub(crate) fn scope(&self) -> Scope {
        Scope::default().and_job(&self.id)
    }

    /// Returns the job's record from the watch cache, which may be stale.
    pub(crate) fn cached(&self) -> Option<Job> {
        Some(self.node.views.borrow().readable(&JobKey::new(&self.id)).ok()??.value)
    }

    /// Reads the job's record from the store and checks the epoch. The watch cache may be stale, and a job that has
    /// ended or moved must not start again. Waits for an unreadable record to be repaired, because no other process can
    /// claim or end the job meanwhile.
    pub(crate) async fn read(&self) -> Result<Job, StopReason> {
        let mut is_logged = false;
        let mut backoff = Policy::BACKGROUND.start();
        loop {
            match self.read_once().await {
                Ok(Ok(job)) => return Ok(job),
                Ok(Err(rejection)) if !std::mem::replace(&mut is_logged, true) => {
                    tracing::error!(%rejection, "the job's record is unreadable; waiting for it to be repaired");
                }
                Ok(Err(_)) => {}
                Err(halt) => return Err(halt),
            }
            tokio::select! {
                () = self.session.lost.cancelled() => return Err(StopReason::Fenced("registration lost".into())),
                () = self.stop.cancelled() => return Err(StopReason::Fenced("the job's record is unreadable".into())),
                () = sleep(backoff.next_delay()) => {}
            }
        }
    }

    /// The inner error means that the record is unreadable.
    async fn read_once(&self) -> Result<Result<Job, Rejection>, StopReason> {
        let mut backoff = Policy::UNAVAILABLE.start();
        let view = loop {
            match View::load(&*self.node.kv, self.scope()).await {
                Ok(view) => break view,
                Err(_) if self.session.lost.is_cancelled() => {
                    return Err(StopReason::Fenced("registration lost".into()));
                }
                Err(_) => sleep(backoff.next_delay()).await,
            }
        };
        if view.created_at(&JobOwnerKey::new(&self.id))? != Some(self.epoch) {
            return Err(StopReason::Fenced(format!("epoch {} is over", self.epoch)));
        }
        match view.get(&JobKey::new(&self.id)) {
            Ok(Some(job)) => Ok(Ok(job.value)),
            Ok(None) => Err(StopReason::Fenced("the job's record was deleted".into())),
            Err(rejection) => Ok(Err(rejection)),
        }
    }

    /// Commits a plan, and converts a rejection to a stop reason. A pending cancellation is the reason if the job was in
    /// the wrong state.
    pub(crate) async fn commit<T: Send>(
        &self,
        scope: &Scope,
        planner: impl Fn(&View) -> Result<Plan<T>, Rejection> + Send + Sync,
    ) -> Result<T, StopReason> {
        let rejection = match self.session.commit(&*self.node.kv, scope, planner).await {
            Ok(done) => return Ok(done),
            Err(rejection) => rejection,
        };
        let view = View::load(&*self.node.kv, self.scope()).await.ok();
        Err(match view.and_then(|view| view.get(&JobCancelKey::new(&self.id)).ok().flatten()) {
            Some(intent) if rejection.class == Class::WrongState => {
                StopReason::Cancelled(intent.value.reason)
            }
            _ => rejection.into(),
        })
    }

    /// Writes status information. A rejection means that ownership was lost, which `until_stop_reason` detects.
    pub(crate) async fn note(&self, planner: impl Fn(&View) -> Result<Plan<()>, Rejection> + Send + Sync) {
        if let Err(rejection) = self.session.commit(&*self.node.kv, &self.scope(), planner).await {
            tracing::debug!(%rejection, "job status update rejected");
        }
    }

    /// Writes the CANCELLING state. It is only informational, so the write does not delay the signal for long.
    pub(crate) async fn write_cancelling(&self) {
        let scope = self.scope();
        let write = self
            .session
            .commit(&*self.node.kv, &scope, |view| records::jobs::cancelling(view, &self.id, self.epoch));
        let _ = timeout(CANCELLING_WRITE, write).await;
    }

    /// Decrypts the secrets that a dispatcher has sealed for this placement. After an error the job is placed again.
    pub(crate) async fn secrets(&self, job: &Job) -> Result<Secrets, LaunchError> {
        if job.secret_names().is_empty() {
            return Ok(Secrets::new());
        }
        if let Some(known) = self.secrets.get() {
            return Ok(known.clone());
        }
        let failed = |reason: String| {
            let text = format!("node {} failed to read the job's secrets: {reason}", self.node.options.name);
            LaunchError::Secrets(failure(ExitClass::CannotStart, text))
        };
        let key = SealedSecretsKey::new(&self.id);
        let view = self.session.load(&*self.node.kv, Scope::default().and_key(&key)).await;
        let sealed = view.and_then(|view| view.get(&key)).map_err(|rejection| failed(rejection.text))?;
        let sealed = sealed.ok_or_else(|| failed("the placement has none".to_owned()))?;
        let open = |(name, value): (&String, &String)| {
            let value = self.node.recipient.open(&sealing_context(&self.id, name), value);
            Ok((name.clone(), value.map_err(|error| failed(error.to_string()))?))
        };
        let values = sealed.values.iter().map(open).collect::<Result<Secrets, LaunchError>>()?;
        Ok(self.secrets.get_or_init(|| values).clone())
    }

    /// Returns the values that have been read or inherited so far.
    pub(crate) fn known_secrets(&self) -> Secrets {
        self.secrets.get().cloned().unwrap_or_default()
    }

    /// Takes the values with which an earlier JobMaster has started the running attempt.
    pub(crate) fn inherit_secrets(&self, secrets: &Secrets) {
        self.secrets.get_or_init(|| secrets.clone());
    }

    /// Returns a text of Flink, such as an exception, without the values of the job's secrets.
    pub(crate) async fn masked(&self, text: &str) -> String {
        let job = match self.cached() {
            Some(job) => Some(job),
            None => self.read().await.ok(),
        };
        let secrets = match &job {
            Some(job) if text.is_empty() || !job.has_secrets_to_hide() => return text.to_owned(),
            Some(job) => self.secrets(job).await.ok(),
            None => None,
        };
        match job.zip(secrets) {
            Some((job, secrets)) => Hidden::of(&job, &secrets).mask().apply(text),
            None => "the cause is withheld, because this node cannot hide the job's secrets in it".to_owned(),
        }
    }
}
