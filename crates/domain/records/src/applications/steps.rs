//! Plans the writes of an application's steps.

use kv_client::{Stored, TypedKey as _};
use kv_types::Revision;

use crate::jobs::task_manager::{create_task_manager, new_task_manager, task_managers_per_transaction};
use crate::jobs::{store_cancel_request, update};
use crate::keys::{
    FlinkApplicationKey, FlinkLeaderKey, FlinkTokenKey, JobKey, JobStartKey, SecretGrantKey, SecretKey,
};
use crate::kinds;
use crate::names::JobId;
use crate::plan::{Plan, TxnBuilder};
use crate::record::{
    Application, Encrypted, FlinkApplication, Hold, IndexEntry, Job, JobStart, JobState, Secret, SecretGrant,
    TaskManager,
};
use crate::rejection::Rejection;
use crate::view::{Scope, View};

/// The credentials of an application in a secured cluster.
#[derive(Debug, Clone)]
pub struct Credential {
    secret: Encrypted,
    token_hash: String,
}

impl Credential {
    /// `secret` is encrypted under [`FlinkApplication::secret_name`], and contains `token`.
    pub fn new(secret: Encrypted, token: &str) -> Self {
        Self { secret, token_hash: blake3::hash(token.as_bytes()).to_hex().to_string() }
    }
}

/// The random inputs of [`prepare`].
#[derive(Debug, Clone)]
pub struct Preparation {
    ui_key: String,
    credential: Option<Credential>,
    now_ms: u64,
}

impl Preparation {
    /// Creates the inputs.
    pub fn new(ui_key: u128, credential: Option<Credential>, now_ms: u64) -> Self {
        Self { ui_key: format!("{ui_key:032x}"), credential, now_ms }
    }
}

pub(super) fn live(view: &View, id: &JobId) -> Result<Option<(Stored<Job>, Application)>, Rejection> {
    let job = view.get(&JobKey::new(id))?.filter(|job| !job.state.is_terminal());
    Ok(job.and_then(|job| job.application().cloned().map(|application| (job, application))))
}

/// Selects the records that [`prepare`] reads.
pub fn prepare_scope(id: &JobId) -> Scope {
    Scope::default().and_key(&JobKey::new(id)).and_key(&SecretGrantKey::new(id))
}

/// Writes the application's record and credentials, and lets its job be placed.
pub fn prepare(view: &View, id: &JobId, inputs: &Preparation) -> Result<Plan<()>, Rejection> {
    let Some((found, mut application)) = live(view, id)?.filter(|(_, application)| !application.prepared)
    else {
        return Ok(Plan::already(()));
    };
    let (key, record) = (
        FlinkApplicationKey::new(id),
        FlinkApplication { ui_key: inputs.ui_key.clone(), extra: Default::default() },
    );
    let mut txn = TxnBuilder::new().if_unchanged(&JobKey::new(id), &found).put(&key, &record);
    if let Some(Credential { secret, token_hash }) = &inputs.credential {
        let (name, grant_key) = (FlinkApplication::secret_name(id), SecretGrantKey::new(id));
        let none = SecretGrant { names: Default::default(), restricted_to: None, extra: Default::default() };
        let mut grant = view.get(&grant_key)?.map_or(none, |grant| grant.value);
        grant.names.insert(name.clone());
        let allowed = grant.restricted_to.iter().cloned().collect();
        let secret = Secret {
            value: secret.clone(),
            allowed,
            updated_at_ms: inputs.now_ms,
            ownership: Default::default(),
            extra: Default::default(),
        };
        txn = txn.put(&grant_key, &grant).put(&SecretKey::new(&name), &secret);
        txn = txn.put(&FlinkTokenKey::new(id, token_hash), &IndexEntry::default());
        application.credential = Some(name);
    }
    let mut job = found.value.clone();
    job.update_application(Application { prepared: true, ..application });
    Ok(txn.put_job(id, Some(&found.value), &job).returning(()))
}

/// Lets a JobManager start the job that it holds back. Scope: the job's key.
pub fn release(view: &View, id: &JobId) -> Result<Plan<()>, Rejection> {
    let Some((found, _)) = live(view, id)?.filter(|(_, application)| application.hold == Some(Hold::Due))
    else {
        return Ok(Plan::already(()));
    };
    let mut job = found.value.clone();
    job.set_hold(None);
    let start = JobStart { path: job.spec.savepoint_path.clone(), extra: Default::default() };
    let txn = TxnBuilder::new().if_unchanged(&JobKey::new(id), &found).put(&JobStartKey(id.clone()), &start);
    Ok(txn.put_job(id, Some(&found.value), &job).returning(()))
}

/// Selects the records that [`resize`] reads, if the application still has these TaskManagers.
pub fn resize_scope(id: &JobId, numbers: &[u32]) -> Scope {
    let own = Scope::default().and_job(id);
    numbers.iter().fold(own, |scope, number| scope.and_key(&JobKey { job: TaskManager::job_id(id, *number) }))
}

/// Gives a placed application as many TaskManagers as its parallelism needs. Unless its owner removes the surplus
/// ones ([`Application::slots`]), they leave its list and are then cancelled. A TaskManager that has failed for good cancels the application.
pub fn resize(view: &View, id: &JobId, now_ms: u64) -> Result<Plan<()>, Rejection> {
    let Some((found, mut application)) = live(view, id)?
        .filter(|(_, application)| application.last_number > 0 && application.outcome.is_none())
    else {
        return Ok(Plan::already(()));
    };
    let mut txn = TxnBuilder::new().if_unchanged(&JobKey::new(id), &found);
    let mut kept = Vec::new();
    for (number, job) in found.task_manager_jobs(id) {
        let key = JobKey { job };
        // The list has changed since the scope was chosen.
        if !view.knows(&key) {
            return Ok(Plan::already(()));
        }
        match view.get(&key)? {
            Some(job) if !job.state.is_terminal() => kept.push(number),
            Some(job) if job.state == JobState::Failed => return abandon(view, id, &found, &job, now_ms),
            _ => {}
        }
    }
    application.retain_task_managers(|number| kept.contains(&number));
    if application.slots == 0 {
        kept.truncate(found.wanted_task_managers(&application));
        application.retain_task_managers(|number| kept.contains(&number));
    }
    let wanted = found.wanted_task_managers(&application);
    for _ in (kept.len()..wanted).take(task_managers_per_transaction(&found)) {
        application.last_number += 1;
        application.task_managers.push(application.last_number);
        let (new_id, job) = new_task_manager((id, &found), &application, application.last_number, now_ms)?;
        txn = txn.and(create_task_manager(&new_id, &job));
    }
    if found.application() == Some(&application) {
        return Ok(Plan::already(()));
    }
    let mut job = found.value.clone();
    job.update_application(application);
    Ok(txn.put_job(id, Some(&found.value), &job).returning(()))
}

fn abandon(
    view: &View,
    id: &JobId,
    found: &Stored<Job>,
    failed: &Job,
    now_ms: u64,
) -> Result<Plan<()>, Rejection> {
    let reason = format!("{} failed: {}", failed.spec.name, failed.exit.clone().unwrap_or_default().text);
    Ok(store_cancel_request(view, id, found, reason, now_ms)?.returning(()))
}

/// Records what the owner of an application's job has observed. Scope: the job ([`Scope::and_job`]).
pub fn report(
    view: &View,
    id: &JobId,
    epoch: Revision,
    change: impl FnOnce(&mut Application),
) -> Result<Plan<()>, Rejection> {
    update(view, id, epoch, 0, |job| {
        if let Some(application) = job.application_mut() {
            change(application);
        }
    })
}

/// Records the size of a TaskManager's local state. Scope: its job ([`Scope::and_job`]).
pub fn report_local_state(
    view: &View,
    id: &JobId,
    epoch: Revision,
    bytes: u64,
) -> Result<Plan<()>, Rejection> {
    update(view, id, epoch, 0, |job| {
        if let Some(own) = job.task_manager_mut() {
            own.local_state_bytes = bytes;
        }
    })
}

/// Selects the records that [`clean_up`] reads.
pub fn clean_up_scope(id: &JobId) -> Scope {
    Scope::default().and_key(&JobKey::new(id)).and_key(&FlinkApplicationKey::new(id))
}

/// Deletes what is left of an application whose jobs have all ended. Scope: [`clean_up_scope`].
pub fn clean_up(view: &View, id: &JobId) -> Result<Plan<()>, Rejection> {
    let key = FlinkApplicationKey::new(id);
    if live(view, id)?.is_some() || view.created_at(&key)?.is_none() {
        return Ok(Plan::already(()));
    }
    let txn = TxnBuilder::new()
        .if_unchanged_since(view, &JobKey::new(id))
        .if_unchanged_since(view, &key)
        .delete(&key);
    let txn = txn.delete(&SecretKey { name: FlinkApplication::secret_name(id) });
    let txn = txn.delete_prefix(&format!("{}{id}/", FlinkTokenKey::PREFIX));
    // The lease of a JobManager that was killed would keep its address for as long as `node.outage-timeout`.
    let txn = txn.delete(&FlinkLeaderKey { cluster: id.to_string() });
    Ok(txn.delete_prefix(&format!("{}{id}/", kinds::FLINK_HA)).returning(()))
}
