//! Step 4: chooses the packages that hold a run's program and its class path, and uploads an attached JAR.
//!
//! | the request has | the program is in |
//! |---|---|
//! | a `jarId` | the package of that upload |
//! | an attached JAR that an earlier run of the same owner has stored | that run's package |
//! | another attached JAR | a new private package, which is removed when the last job that uses it ends |
//! | no JAR | one of the request's `packages` |

use client_runtime::body::SpooledFile;
use records::keys::PackageKey;
use records::ownership::Actor;
use records::packages::{resolve_for, sweep_private};
use records::record::{PackageRef, StatedRequest};
use records::runs::{self, Admitted, Submission};
use records::{Class, PackageId, Rejection, Scope};
use rest_types::ErrorCode;

use super::limits::is_limit_reached;
use super::package_class::class_program;
use super::preflight::Preflight;
use super::program::{Program, attached_program, uploaded_program};
use super::sharing::Submitter;
use crate::error::{ApiError, has_code};
use crate::services::jar_packages::{create_from_jar, find_shared};
use crate::state::AppState;

/// The stored packages that a run executes.
pub(super) struct ChosenProgram {
    pub program: Program,
    /// The request's packages, and then its files.
    pub class_path: Vec<PackageRef>,
    source: Source,
}

/// Where the package of a program comes from.
#[derive(PartialEq)]
enum Source {
    /// The request names it.
    Named,
    /// An earlier run has stored a JAR that equals the attached one.
    Shared,
    /// This request has uploaded it.
    Uploaded,
}

/// Returns the run's program and class path. Afterwards, the attached `jar` is in a package.
pub(super) async fn choose_program(
    app: &AppState,
    submission: &Submission,
    jar: Option<&SpooledFile>,
    preflight: &Preflight,
) -> Result<ChosenProgram, ApiError> {
    let Submission { stated, options, actor, .. } = submission;
    if jar.is_some() {
        // This only saves the upload of a JAR whose run would be rejected. The check of the commit is authoritative.
        Submitter::new(&preflight.view, actor).check_waiting(app).await?;
    }
    let class_path = resolve_packages(app, &options.packages_with(stated), actor).await?;
    // This fails for a JAR that cannot run, which is then not stored.
    let program = program_of(app, stated, jar, preflight, &class_path).await?;
    let mut chosen = ChosenProgram { program, class_path, source: Source::Named };
    let Some(jar) = jar else { return Ok(chosen) };
    match find_shared(app, jar, actor).await? {
        Some(package) => {
            chosen.program.package = package;
            chosen.source = Source::Shared;
        }
        None => chosen.upload(app, jar, actor).await?,
    }
    Ok(chosen)
}

/// Validates the program, and stores nothing. The package of an attached `jar` is a placeholder.
pub(super) async fn program_of(
    app: &AppState,
    stated: &StatedRequest,
    jar: Option<&SpooledFile>,
    preflight: &Preflight,
    class_path: &[PackageRef],
) -> Result<Program, ApiError> {
    match (jar, &stated.jar_id) {
        (Some(jar), _) => attached_program(stated, jar, None).await,
        (None, Some(_)) => Ok(uploaded_program(stated, preflight.jar.as_ref())?),
        (None, None) => Ok(class_program(app, stated, class_path).await?),
    }
}

impl ChosenProgram {
    /// Stores the attached JAR in a new private package, which becomes the program's.
    pub(super) async fn upload(
        &mut self,
        app: &AppState,
        jar: &SpooledFile,
        actor: &Actor,
    ) -> Result<(), ApiError> {
        self.program.package = create_from_jar(app, "private", jar, actor).await?.package;
        self.source = Source::Uploaded;
        Ok(())
    }

    /// True if the commit may have failed because the shared package was removed after it was chosen.
    pub(super) fn has_lost_shared_package(&self, admitted: &Result<Admitted, ApiError>) -> bool {
        self.source == Source::Shared
            && matches!(
                admitted,
                Err(ApiError::Rejected(Rejection { class: Class::NotFound | Class::PackageNotReady, .. }))
            )
    }

    /// Removes this request's upload if the request was rejected or an equal one won the race. After an unknown outcome the
    /// JAR stays, and the package reconciler removes it if the run was not admitted.
    pub(super) async fn remove_unused_upload(&self, app: &AppState, admitted: &Result<Admitted, ApiError>) {
        if self.source != Source::Uploaded {
            return;
        }
        let package = &self.program.package;
        let is_needed = match admitted {
            Ok(admitted) => admitted.program.as_ref() == Some(package),
            Err(ApiError::Rejected(_)) => false,
            // In these two cases, the transaction was not applied.
            Err(error) if is_limit_reached(error) => false,
            Err(ApiError::Rest(error)) if has_code(error, ErrorCode::Overloaded) => false,
            Err(_) => true,
        };
        if is_needed {
            return;
        }
        let removed =
            app.commit_plan(&Scope::version(&package.id), |view| sweep_private(view, &package.id)).await;
        if let Err(failure) = removed {
            tracing::warn!(package = %package.id, %failure, "failed to remove an unused upload; the package reconciler will remove it");
        }
    }
}

/// Resolves the packages that a request names, such as `lib` or `lib:1.2.0`, to stored versions.
pub(super) async fn resolve_packages(
    app: &AppState,
    names: &[String],
    actor: &Actor,
) -> Result<Vec<PackageRef>, ApiError> {
    if names.is_empty() {
        return Ok(Vec::new());
    }
    // This only bounds the size of the read. The planner checks the exact limit, after it has merged duplicates.
    if names.len() > runs::MAX_PACKAGES {
        runs::check_package_count(names.len())?;
    }
    let scope = names.iter().fold(Scope::default(), |scope, text| match text.parse::<PackageId>() {
        Ok(package_id) => scope.and_key(&PackageKey::new(&package_id)),
        Err(_) => scope.and_versions(text.split(':').next().unwrap_or(text)),
    });
    let (view, audience) = (app.fresh(scope).await?, actor.audience());
    let resolve = |text: &String| {
        let package = resolve_for(&view, text, &audience)?;
        if let Some(record) = view.get(&PackageKey::new(&package.id))? {
            app.check_package_readable(actor, &package.id, &record)?;
        }
        Ok(package)
    };
    names.iter().map(resolve).collect()
}
