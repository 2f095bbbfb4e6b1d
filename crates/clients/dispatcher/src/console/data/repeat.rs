//! Finds what is left of an earlier run: its request, its code, and the schedule that has started it.

use std::collections::BTreeSet;

use flink_api::jar::Script;
use records::deployments::run_fields;
use records::keys::{JarKey, PackageKey};
use records::ownership::Owned as _;
use records::packages::is_content_named;
use records::record::{Job, Package, PackageRef, PackageState, RunTemplate, Schedule, StatedRequest};
use records::schedules::{DueState, PLACEHOLDERS, check_name, due_time_of, run_at};
use records::time::rfc3339;
use records::{Rejection, View};

use super::run_details::RunDetails;
use crate::console::context::Context;
use crate::error::ApiError;
use crate::services::{schedules, scripts};

/// An earlier run, and what repeating it takes.
pub(in crate::console) struct Repeat {
    pub job: Job,
    /// Its request, with the values that its schedule has filled in.
    pub stated: StatedRequest,
    pub jar: JarSource,
    /// Its packages that are gone or have changed, each as a sentence.
    pub missing: Vec<String>,
    pub due: Option<Due>,
}

/// Where the JAR or script of an earlier run is now.
pub(in crate::console) enum JarSource {
    /// The run has started a class of a package.
    Package,
    Uploaded(JarKey),
    /// It was attached to a request, and a job or a schedule still holds its package.
    Attached {
        name: String,
        digest: String,
    },
    Script {
        name: String,
        text: String,
    },
    /// Has the cause, as a sentence.
    Missing(String),
}

/// The due time that a schedule has started a run for.
pub(in crate::console) struct Due {
    pub schedule: String,
    pub due_ms: u64,
    /// `None` if the run's owner no longer has this schedule.
    pub current: Option<CurrentSchedule>,
}

/// What a schedule would do with a due time now.
pub(in crate::console) struct CurrentSchedule {
    /// The fields in which its run would differ from the earlier one, as its file names them.
    pub changed: Vec<String>,
    /// `None` for a time that is not a due time.
    pub state: Option<DueState>,
}

/// `view` has the packages and the JARs that the user may see.
pub(in crate::console) async fn read(
    context: &Context,
    run: RunDetails,
    view: &View,
) -> Result<Repeat, ApiError> {
    let job = run.job.job.value.clone();
    let mut stated = run.stated.unwrap_or_else(|| request_of(&job));
    let mut missing = Vec::new();
    for package in &job.spec.class_path {
        missing.extend(why_missing(context, view, &job, package)?);
    }
    let due = match started_for(&job) {
        Some((name, due_ms)) => {
            let record = schedules::read(&context.app, name).await?;
            let record = record.filter(|record| record.owned_by() == job.owned_by());
            let current =
                record.map(|record| compare(context, view, (name, &record), (&job, &stated), due_ms));
            Some(Due { schedule: name.to_owned(), due_ms, current: current.transpose()? })
        }
        None => None,
    };
    let jar = jar_source(context, view, &job, &stated).await?;
    if due.is_some() {
        // The request lacks these, and without its schedule a script would get the placeholders themselves.
        let keys = PLACEHOLDERS.map(|name| format!("{}{name}", Script::SETTINGS_PREFIX));
        let filled_in = job.spec.configuration.clone().into_iter().filter(|(key, _)| keys.contains(key));
        stated.flink_configuration.get_or_insert_default().extend(filled_in);
    }
    Ok(Repeat { job, stated, jar, missing, due })
}

/// Returns the schedule that has started a job, and the due time. A copy of such a run has its variables, but not its trigger id.
fn started_for(job: &Job) -> Option<(&str, u64)> {
    let (name, due_ms) = due_time_of(&job.spec)?;
    let first_id = format!("{name}-{}", rfc3339(due_ms).replace(['-', ':'], ""));
    (check_name(name).is_ok() && job.trigger.as_str().starts_with(&first_id)).then_some((name, due_ms))
}

/// After the trigger id has expired, the job still has the request with its defaults applied.
fn request_of(job: &Job) -> StatedRequest {
    let spec = job.spec.clone();
    StatedRequest {
        jar_digest: job.code.as_ref().and_then(|code| code.jar.as_ref()).map(|jar| jar.digest.clone()),
        entry_class: spec.entry_class.filter(|class| Script::of_class(class).is_none()),
        program_args: Some(spec.args),
        parallelism: job.parallelism(),
        savepoint_path: spec.savepoint_path,
        restore_mode: spec.restore_mode,
        allow_non_restored_state: Some(spec.allow_non_restored_state),
        flink_configuration: Some(spec.configuration),
        packages: Some(job.libraries().iter().map(|package| package.id.to_string()).collect()),
        ..StatedRequest::default()
    }
}

/// Returns the package with this name and version, if the user can put it into a run.
fn usable(context: &Context, view: &View, package: &PackageRef) -> Result<Option<Package>, Rejection> {
    let found = view.get(&PackageKey::new(&package.id))?.map(|found| found.value);
    Ok(found.filter(|found| {
        found.state == PackageState::Ready
            && context.app.check_package_readable(&context.actor, &package.id, found).is_ok()
    }))
}

fn is_stored(context: &Context, view: &View, package: &PackageRef) -> Result<bool, Rejection> {
    Ok(usable(context, view, package)?.is_some_and(|found| found.op == package.op))
}

fn why_missing(
    context: &Context,
    view: &View,
    job: &Job,
    package: &PackageRef,
) -> Result<Option<String>, Rejection> {
    let package_id = &package.id;
    let Some(found) = usable(context, view, package)? else {
        return Ok(Some(if is_content_named(package_id) {
            format!(
                "The local files {package_id} were sent with the run, and are no longer stored. Create a package of them and name it \
                 below, or use metactl run submit."
            )
        } else {
            format!(
                "The package {package_id} was removed, or you may not use it. Create it again, or name another version below."
            )
        }));
    };
    let mut recorded = job.code.clone().unwrap_or_default().packages.into_iter();
    let digest = recorded
        .find(|it| it.name == package_id.name && it.version == package_id.version)
        .and_then(|it| it.digest);
    Ok(match digest {
        _ if found.op == package.op => None,
        Some(digest) if found.manifest.as_ref() == Some(&digest) => None,
        Some(_) => Some(format!("The package {package_id} was created again with other files.")),
        None => Some(format!("The package {package_id} was created again, and may have other files.")),
    })
}

async fn jar_source(
    context: &Context,
    view: &View,
    job: &Job,
    stated: &StatedRequest,
) -> Result<JarSource, Rejection> {
    let Some(package) = job.spec.jar_package() else { return Ok(JarSource::Package) };
    let jars = view.all::<JarKey>()?;
    if let Some((key, _)) = jars.iter().find(|(_, jar)| jar.package == package.id) {
        return Ok(JarSource::Uploaded(key.clone()));
    }
    let name = job.jar_name().to_owned();
    let is_script = Script::of_file(&name).is_some();
    if is_stored(context, view, package)? {
        if is_script && let Some(text) = scripts::shown(&context.app, &job.spec).await {
            return Ok(match text {
                Ok(text) => JarSource::Script { name, text },
                Err(cause) => JarSource::Missing(format!("The script {name} cannot be read: {cause}.")),
            });
        }
        if let Some(digest) = stated.jar_digest.clone() {
            // The form uploads the stored JAR under this name, which is accepted only with the suffix.
            let name = if name.ends_with(".jar") { name } else { format!("{name}.jar") };
            return Ok(JarSource::Attached { name, digest });
        }
    }
    if let Some((key, _)) = jars.iter().find(|(_, jar)| Some(&jar.digest) == stated.jar_digest.as_ref()) {
        return Ok(JarSource::Uploaded(key.clone()));
    }
    // The digest of a script is that of the JAR around it, which the user cannot compare.
    Ok(JarSource::Missing(match stated.jar_digest.as_ref().filter(|_| !is_script) {
        Some(digest) => format!(
            "The JAR {name} is no longer stored. Choose its file again; b3sum printed {digest} for it."
        ),
        None => format!("The file {name} is no longer stored. Choose it again."),
    }))
}

fn compare(
    context: &Context,
    view: &View,
    (name, record): (&str, &Schedule),
    (job, stated): (&Job, &StatedRequest),
    due_ms: u64,
) -> Result<CurrentSchedule, Rejection> {
    let next = run_at(name, record, due_ms)?;
    // A job requires more than its template, so the requirements cannot be compared.
    let requires = next.requires.clone();
    let earlier =
        RunTemplate::new(stated.clone(), job.options.clone(), job.spec.clone(), requires, String::new());
    let (old, new) = (run_fields(&earlier), run_fields(&next));
    let mut changed: BTreeSet<_> =
        old.keys().chain(new.keys()).filter(|field| old.get(*field) != new.get(*field)).cloned().collect();
    // The fields have a package's version, which may have been removed, or created again.
    for package in &next.spec.class_path {
        let ran = job.spec.class_path.iter().find(|ran| ran.id == package.id);
        let has_changed =
            ran.map(|ran| why_missing(context, view, job, ran)).transpose()?.flatten().is_some();
        if has_changed || !is_stored(context, view, package)? {
            changed.insert(format!("package {}", package.id));
        }
    }
    if let Some(jar) = next.spec.jar_package()
        && !is_stored(context, view, jar)?
    {
        changed.insert("run.jar".to_owned());
    }
    let due = rfc3339(due_ms);
    let state = record.due_times(&due, &due, context.now_ms)?.first().map(|it| it.state);
    Ok(CurrentSchedule { changed: Vec::from_iter(changed), state })
}
