//! Admits the runs submitted through `/run-async` and `/jars/:jarid/run`.
//!
//! Admission looks up the run first, so a retry returns the earlier result. It then resolves the packages, stores an
//! attached JAR as a private package unless an earlier run of its owner has one, and creates the run, the job and the pins
//! in one transaction.

pub(crate) mod dry_run;
pub(crate) mod fields;
mod foreign_keys;
mod placeholders;
mod program;
mod repeats;
pub(crate) mod scheduled;
pub(crate) mod script;
mod script_settings;
pub(crate) mod settings;
pub(crate) mod sharing;
pub(crate) mod start_state;
pub(crate) mod submission;
pub(crate) mod template;
pub(crate) mod warnings;

use std::collections::BTreeSet;
use std::time::Duration;

use cluster_member::body::SpooledFile;
use cluster_member::now_ms;
use flink_rest::RestError;
use http::StatusCode;
use meta_client::{KvError, TypedKey};
use meta_types::KeyRange;
use process_kit::overload::Work;
use records::keys::{JarKey, NodeKey, RunOwnerKey, UnitKey};
use records::ownership::Actor;
use records::packages::{resolve_for, sweep_private};
use records::record::{Capabilities, Jar, JobSpec, PackageRef, RunOptions, StatedRequest};
use records::runs::{self, Admission, Admitted, Lookup, find_admitted};
use records::{Class, Failure, JobId, Rejection, Scope, TriggerId, UnitId, View, quotas};
use rest_model::ErrorCode;
use tokio::sync::OwnedMutexGuard;

use crate::admission::program::{Program, attached_program, uploaded_program};
use crate::admission::settings::{Settings, job_spec};
use crate::admission::sharing::{Submitter, user_of};
use crate::admission::start_state::{Directories, StateReader, start_path};
use crate::admission::submission::{AdmissionRequest, Submission};
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::adapters::admit_run;
use crate::error::{ApiError, has_code, not_owner, of_only_write, unavailable};
use crate::flink_proxy::owners::check_stated_id;
use crate::limits::{MAX_STATED_BYTES, WRITE_DEADLINE};
use crate::services::jar_deploy::{deploy_jar, find_shared};
use crate::state::AppState;
use crate::state::run_queue::{Permit, RunCount};

/// A run that this request or an earlier, equal one admitted.
#[derive(Debug, Clone)]
pub struct Accepted {
    /// The run's trigger id. It is generated if the client sent none.
    pub trigger: TriggerId,
    /// The run's job, and whether this request created it.
    pub admitted: Admitted,
}

/// How many times admission is attempted while this dispatcher keeps losing its session.
const SESSION_TRIES: usize = 3;
/// How long a run waits behind others with the same quota. The Python client gives up after 30 s.
const QUOTA_TURN_WAIT: Duration = Duration::from_secs(20);

/// Admits a run, even if the client disconnects. `permit` is held until then.
pub(crate) async fn admit_detached(
    app: &AppState,
    request: AdmissionRequest,
    permit: impl Send + 'static,
) -> Result<Accepted, ApiError> {
    let app = app.clone();
    detached(async move {
        let _permit = permit;
        admit(&app, request).await
    })
    .await
}

/// Admits a run, or finds the equal one that was admitted before.
pub(crate) async fn admit(app: &AppState, request: AdmissionRequest) -> Result<Accepted, ApiError> {
    let AdmissionRequest { submission, options, actor, hidden } = request;
    let accepted =
        admit_or_find(app, submission, &Origin { actor: &actor, options: &options, hidden }).await?;
    if !accepted.admitted.new {
        repeats::record(app, &accepted.trigger, &accepted.admitted.job, &actor).await;
    }
    Ok(accepted)
}

/// The parts of an [`AdmissionRequest`] that every step borrows.
struct Origin<'a> {
    actor: &'a Actor,
    options: &'a RunOptions,
    hidden: bool,
}

/// What a job needs of its nodes besides its specification.
struct Needs {
    capabilities: Capabilities,
    readable_state: Directories,
}

async fn admit_or_find(
    app: &AppState,
    submission: Submission,
    origin: &Origin<'_>,
) -> Result<Accepted, ApiError> {
    let actor = origin.actor;
    let Submission { trigger, mut stated, jar } = submission;
    let trigger = trigger.unwrap_or_else(|| TriggerId::from_random(rand::random()));
    let (preflight, earlier) = look_up(app, &trigger, &mut stated, jar.as_ref(), origin).await?;
    if let Some(admitted) = earlier {
        app.metrics.run("repeated");
        return Ok(Accepted { trigger, admitted });
    }
    let submitter = Submitter::new(&preflight.view, actor);
    let (settings, readable_state) = validate(app, &stated, jar.as_ref(), &preflight, origin).await?;
    if jar.is_some()
        && let Some(admitted) = check_waiting(app, &submitter, &trigger, &stated, origin).await?
    {
        return Ok(Accepted { trigger, admitted });
    }
    let class_path = resolve_packages(app, &origin.options.packages_with(&stated), actor).await?;
    let admit_on = async |program: Program| {
        let capabilities = settings.requirements(&program);
        let needs = Needs { capabilities, readable_state: readable_state.clone() };
        let spec = job_spec(&stated, program, class_path.clone(), settings.clone());
        let _turn = if submitter.has_waiting_cap() { Some(quota_turn(app, actor).await?) } else { None };
        if let Some(earlier) = check_waiting(app, &submitter, &trigger, &stated, origin).await? {
            return Ok(earlier);
        }
        match acquire_permit(app, &trigger, &stated, &preflight.counted, origin).await? {
            Queued::Permit(_permit) => commit_admission(app, &trigger, &stated, spec, &needs, origin).await,
            Queued::Earlier(earlier) => Ok(earlier),
        }
    };
    let admitted = 'admitted: {
        let Some(file) = &jar else {
            break 'admitted admit_on(uploaded_program(&stated, preflight.jar.as_ref())?).await?;
        };
        // A JAR that cannot run is not stored.
        let program = attached_program(&stated, file, None).await?;
        if let Some(package) = find_shared(app, file, actor).await? {
            match admit_on(Program { package, ..program.clone() }).await {
                // The package was removed meanwhile.
                Err(ApiError::Refused(Rejection {
                    class: Class::NotFound | Class::UnitNotReady, ..
                })) => {}
                admitted => break 'admitted admitted?,
            }
        }
        let package = deploy_jar(app, "private", file, actor).await?.package;
        let admitted = admit_on(Program { package: package.clone(), ..program }).await;
        remove_unused_upload(app, &package, &admitted).await;
        admitted?
    };
    app.metrics.run(if admitted.new { "accepted" } else { "repeated" });
    let node = &app.options.node_name;
    tracing::info!(%trigger, job = %admitted.job, node, new = admitted.new, "run accepted");
    Ok(Accepted { trigger, admitted })
}

/// Waits until no other run of the submitter is being counted against the quota.
async fn quota_turn(app: &AppState, actor: &Actor) -> Result<OwnedMutexGuard<()>, RestError> {
    tokio::time::timeout(QUOTA_TURN_WAIT, app.queue.turn_of(user_of(actor))).await.map_err(|_| {
        app.metrics.run("limited");
        let cause = "too many submissions are waiting to be counted against the same quota";
        app.reject(Work::Submission, &actor.name().unwrap_or("anonymous"), cause)
    })
}

/// Fails if [`admit`] would, once the packages of `to_upload` exist. It stores nothing.
pub(crate) async fn preview(
    app: &AppState,
    request: AdmissionRequest,
    to_upload: &[UnitId],
) -> Result<(), ApiError> {
    let AdmissionRequest { submission: Submission { trigger, mut stated, jar }, options, actor, hidden } =
        request;
    let origin = Origin { actor: &actor, options: &options, hidden };
    let trigger = trigger.unwrap_or_else(|| TriggerId::from_random(rand::random()));
    let (preflight, None) = look_up(app, &trigger, &mut stated, jar.as_ref(), &origin).await? else {
        return Ok(());
    };
    validate(app, &stated, jar.as_ref(), &preflight, &origin).await?;
    let class_path =
        template::class_path(app, &origin.options.packages_with(&stated), to_upload, &actor).await?;
    runs::check_package_count(BTreeSet::from_iter(class_path.iter().map(|package| &package.unit)).len())?;
    match &jar {
        Some(file) => attached_program(&stated, file, None).await?,
        None => uploaded_program(&stated, preflight.jar.as_ref())?,
    };
    Submitter::new(&preflight.view, &actor).check_waiting(app).await
}

/// Adds the JAR's digest to the request, and finds the equal run that was admitted before.
async fn look_up(
    app: &AppState,
    trigger: &TriggerId,
    stated: &mut StatedRequest,
    jar: Option<&SpooledFile>,
    &Origin { actor, options, .. }: &Origin<'_>,
) -> Result<(Preflight, Option<Admitted>), ApiError> {
    let preflight = Preflight::read(app, trigger, stated.jar_id.as_deref(), actor).await?;
    stated.jar_digest = match jar {
        Some(file) => Some(file.digest.clone()),
        None => preflight.jar.as_ref().map(|jar| jar.digest.clone()),
    };
    // Check ownership before the lookup, whose error would confirm guesses about another user's arguments.
    actor.check_run(&preflight.view, trigger).map_err(not_owner)?;
    let earlier = find_admitted(&preflight.view, Lookup::new(trigger, stated, options, actor))?;
    Ok((preflight, earlier))
}

/// Makes the checks that come before an attached JAR is stored. Also returns the state that the job may read.
async fn validate(
    app: &AppState,
    stated: &StatedRequest,
    jar: Option<&SpooledFile>,
    preflight: &Preflight,
    &Origin { actor, options, .. }: &Origin<'_>,
) -> Result<(Settings, Directories), ApiError> {
    check_size(stated)?;
    app.check_queue(preflight.counted.in_progress)?;
    app.queue.quota.check(&*app.kv).await.inspect_err(|_| app.metrics.run("limited"))?;
    let settings = Settings::of(app, stated, options, jar).await?;
    let submitter = Submitter::new(&preflight.view, actor);
    submitter.check_resources(options, &settings)?;
    submitter.check_secrets(app, stated, options, &settings).await?;
    let reader = StateReader::new(app, actor, options, &settings.configuration);
    if let Some(job) = &stated.job_id {
        check_stated_id(app, actor, job).await?;
        reader.check_unused(job).await?;
    }
    let readable_state = match start_path(stated.savepoint_path.as_deref(), &settings.configuration) {
        Some(path) => reader.check(path).await?,
        None => Directories::new(),
    };
    Ok((settings, readable_state))
}

/// Fails if the submitter's quota of waiting runs is full, unless an equal run was admitted in the meantime.
async fn check_waiting(
    app: &AppState,
    submitter: &Submitter<'_>,
    trigger: &TriggerId,
    stated: &StatedRequest,
    origin: &Origin<'_>,
) -> Result<Option<Admitted>, ApiError> {
    let Err(error) = submitter.check_waiting(app).await else { return Ok(None) };
    let view = app.fresh(Scope::run(trigger)).await?;
    find_admitted(&view, Lookup::new(trigger, stated, origin.options, origin.actor))?.map(Some).ok_or(error)
}

/// Rejects with 413 a request that could be admitted but never start, because a later transaction would be too large.
fn check_size(stated: &StatedRequest) -> Result<(), RestError> {
    let bytes = serde_json::to_vec(stated).map_or(usize::MAX, |text| text.len());
    if bytes <= MAX_STATED_BYTES {
        return Ok(());
    }
    Err(RestError::new(
        StatusCode::PAYLOAD_TOO_LARGE,
        format!(
            "the run request has {bytes} bytes, which exceeds the limit of {MAX_STATED_BYTES}; put large \
             arguments into a file or a package (packages) and name it in programArgs"
        ),
    ))
}

/// The records that admission reads first, at one revision.
struct Preflight {
    /// The run, its token and the submitter's quota.
    view: View,
    /// The JAR that the request names.
    jar: Option<Jar>,
    /// The number of runs in progress.
    counted: RunCount,
}

impl Preflight {
    async fn read(
        app: &AppState,
        trigger: &TriggerId,
        jar_id: Option<&str>,
        actor: &Actor,
    ) -> Result<Self, ApiError> {
        let key = jar_id.map(|id| JarKey { jar: id.to_owned() });
        let scope = quotas::and_user(Scope::run(trigger), user_of(actor));
        let scope = key.iter().fold(scope, |scope, key| scope.and_key(key));
        let owners = KeyRange::prefix(RunOwnerKey::PREFIX);
        let returned = app.queue.returned();
        let (view, in_progress) = app.view_and_count(scope, owners).await?;
        let counted = RunCount { in_progress: u64::try_from(in_progress).unwrap_or(0), returned };
        let jar = key.map(|key| view.get(&key)).transpose()?.flatten().map(|jar| jar.value);
        let jar = jar.filter(|jar| actor.audience().shows(jar));
        Ok(Self { view, jar, counted })
    }
}

/// The outcome of waiting for capacity in the run queue.
enum Queued<'a> {
    /// A permit to store the run.
    Permit(Permit<'a>),
    /// An equal request was admitted in the meantime.
    Earlier(Admitted),
}

/// Acquires a permit of the run queue. If only admissions in flight fill the queue, it waits for them, because they may
/// fail or be retries of this run.
async fn acquire_permit<'a>(
    app: &'a AppState,
    trigger: &TriggerId,
    stated: &StatedRequest,
    counted: &RunCount,
    origin: &Origin<'_>,
) -> Result<Queued<'a>, ApiError> {
    if let Some(permit) = app.queue.enter(counted) {
        return Ok(Queued::Permit(permit));
    }
    let count_again = async {
        let _turn = app.queue.turn().await;
        loop {
            let preflight = Preflight::read(app, trigger, None, origin.actor).await?;
            origin.actor.check_run(&preflight.view, trigger).map_err(not_owner)?;
            let lookup = Lookup::new(trigger, stated, origin.options, origin.actor);
            if let Some(earlier) = find_admitted(&preflight.view, lookup)? {
                return Ok(Queued::Earlier(earlier));
            }
            app.check_queue(preflight.counted.in_progress)?;
            if let Some(permit) = app.queue.enter(&preflight.counted) {
                return Ok(Queued::Permit(permit));
            }
            app.queue.returned_after(&preflight.counted).await;
        }
    };
    match tokio::time::timeout(WRITE_DEADLINE, count_again).await {
        Ok(queued) => queued,
        Err(_) => Err(app.queue_is_full("too many runs are being admitted").into()),
    }
}

async fn resolve_packages(
    app: &AppState,
    stated: &[String],
    actor: &Actor,
) -> Result<Vec<PackageRef>, ApiError> {
    if stated.is_empty() {
        return Ok(Vec::new());
    }
    if stated.len() > runs::MAX_PACKAGES {
        runs::check_package_count(stated.len())?;
    }
    let scope = stated.iter().fold(Scope::default(), |scope, text| match text.parse::<UnitId>() {
        Ok(unit) => scope.and_key(&UnitKey::new(&unit)),
        Err(_) => scope.and_versions(text.split(':').next().unwrap_or(text)),
    });
    let (view, audience) = (app.fresh(scope).await?, actor.audience());
    let packages = stated.iter().map(|text| resolve_for(&view, text, &audience));
    Ok(packages.collect::<Result<_, _>>()?)
}

/// Commits the admission transaction. If this dispatcher loses its session, it waits for a new one and retries.
async fn commit_admission(
    app: &AppState,
    trigger: &TriggerId,
    stated: &StatedRequest,
    spec: JobSpec,
    needs: &Needs,
    origin: &Origin<'_>,
) -> Result<Admitted, ApiError> {
    let job = stated.job_id.clone().unwrap_or_else(|| JobId::from_random(rand::random()));
    let mut scope = Scope::run(trigger)
        .and_job(&job)
        .and_key(&NodeKey::new(&app.options.node_name))
        .and_key(&UnitKey::new(&spec.program.unit));
    for package in &spec.class_path {
        scope = scope.and_key(&UnitKey::new(&package.unit));
    }
    let mut tries = 0;
    loop {
        tries += 1;
        let session = app.session_soon().await?;
        let (me, lease) = (session.me.clone(), session.lease);
        let mut intent =
            Admission::new(trigger.clone(), stated.clone(), job.clone(), spec.clone(), me, lease);
        (intent.hidden, intent.now_ms) = (origin.hidden, now_ms());
        intent.requires = needs.capabilities.clone();
        intent.readable_state = needs.readable_state.clone();
        (intent.actor, intent.options) = (origin.actor.clone(), origin.options.clone());
        match app.commit_from_cache(&scope, |view| runs::admit_run(view, &intent)).await {
            // After a lost response, replanning finds the run already stored. If it has this request's random job id,
            // this request created it.
            Ok(done) => {
                let is_ours = stated.job_id.is_none() && done.result.job == job;
                return Ok(Admitted { new: done.result.new || is_ours, ..done.result });
            }
            Err(failure) if tries < SESSION_TRIES && is_session_lost(&failure) => {
                app.session_changed(&session).await;
            }
            Err(failure) if is_session_lost(&failure) => {
                app.metrics.run("refused");
                let text = "the run was not accepted: this dispatcher is shutting down or lost its lease; retry on \
                     another dispatcher";
                return Err(unavailable(text).into());
            }
            Err(failure) => {
                let status_route =
                    format!("GET /run-async/{}", records::keys::encode_segment(trigger.as_str()));
                let outcome = if is_unknown(&failure) { "unknown" } else { "refused" };
                app.metrics.run(outcome);
                return Err(of_only_write(failure, &status_route));
            }
        }
    }
}

fn is_unknown(failure: &Failure) -> bool {
    matches!(failure, Failure::Store(KvError::Unknown(_)))
}

/// Returns true if the write was rejected because this dispatcher's registration or lease is gone.
fn is_session_lost(failure: &Failure) -> bool {
    match failure {
        Failure::Refused(rejection) => rejection.class == Class::Fenced,
        Failure::Store(KvError::Rejected { code, .. }) => *code == cluster_member::session::LEASE_NOT_FOUND,
        Failure::Store(_) | Failure::Contended => false,
    }
}

/// Removes an attached JAR if the request was rejected or an equal one won the race. After an unknown outcome the JAR
/// stays, and the package reconciler removes it if the run was not admitted.
async fn remove_unused_upload(app: &AppState, package: &PackageRef, admitted: &Result<Admitted, ApiError>) {
    let is_needed = match admitted {
        Ok(admitted) => admitted.program.as_ref() == Some(package),
        Err(ApiError::Refused(_)) => false,
        // The queue was full, so no transaction was sent.
        Err(ApiError::Rest(error)) if error.status() == StatusCode::TOO_MANY_REQUESTS => false,
        Err(ApiError::Rest(error)) if has_code(error, ErrorCode::Overloaded) => false,
        Err(_) => true,
    };
    if is_needed {
        return;
    }
    let dropped =
        app.commit_plan(&Scope::version(&package.unit), |view| sweep_private(view, &package.unit)).await;
    if let Err(failure) = dropped {
        tracing::warn!(package = %package.unit, %failure, "failed to remove an unused upload; the package reconciler will remove it");
    }
}

/// Runs `work` to completion even if the client disconnects.
pub async fn detached<T: Send + 'static>(
    work: impl Future<Output = Result<T, ApiError>> + Send + 'static,
) -> Result<T, ApiError> {
    match tokio::spawn(work).await {
        Ok(done) => done,
        Err(error) => {
            tracing::error!(%error, "request task failed");
            let text = "internal error: the request handler failed; the request may have been accepted";
            Err(RestError::new(StatusCode::INTERNAL_SERVER_ERROR, text).into())
        }
    }
}
