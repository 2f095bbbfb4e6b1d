//! Validates the run of a deployment as admission would, and makes it a template for later runs.

use cluster_member::body::SpooledFile;
use records::deployments::intact_runs;
use records::keys::{JarKey, PinKey};
use records::ownership::Actor;
use records::record::{Deployment, RunOptions, RunTemplate, StatedRequest};
use records::{Scope, quotas};

use super::program::{Program, attached_program, uploaded_program};
use super::resolve_packages;
use super::settings::{Settings, job_spec};
use super::sharing::{Submitter, user_of};
use crate::error::ApiError;
use crate::state::AppState;

/// Returns the template, and true if the caller has yet to store the attached `jar` and to name its package there.
pub(crate) async fn run_template(
    app: &AppState,
    (mut stated, options): (StatedRequest, RunOptions),
    jar: Option<&SpooledFile>,
    known: Option<&Deployment>,
    actor: &Actor,
) -> Result<(RunTemplate, bool), ApiError> {
    let key = stated.jar_id.clone().map(|jar| JarKey { jar });
    let mut scope = key.iter().fold(quotas::and_user(Scope::default(), user_of(actor)), Scope::and_key);
    if let Some(record) = known {
        let pins =
            record.generations.iter().map(|it| PinKey::new(&it.run.spec.program.unit, &record.pin_holder()));
        scope = pins.fold(scope, |scope, pin| scope.and_key(&pin));
    }
    let view = app.fresh(scope).await?;
    let (settings, submitter) = (Settings::of(app, &stated, &options, jar)?, Submitter::new(&view, actor));
    submitter.check_resources(&options, &settings)?;
    submitter.check_secrets(app, &options, stated.flink_configuration.as_ref(), settings.engine).await?;
    let class_path = resolve_packages(app, stated.packages.as_deref().unwrap_or_default()).await?;

    let uploaded = key.map(|key| view.get(&key)).transpose()?.flatten().map(|jar| jar.value);
    let earlier = known.map(|record| intact_runs(&view, record)).unwrap_or_default();
    let named = earlier.iter().rfind(|run| stated.jar_id.is_some() && run.stated.jar_id == stated.jar_id);
    let (program, digest) = match (jar, &uploaded, named) {
        (Some(file), ..) => {
            let stored = earlier.iter().rfind(|run| run.stated.jar_digest.as_ref() == Some(&file.digest));
            (
                attached_program(&stated, file, stored.map(|run| run.spec.program.clone())).await?,
                Some(file.digest.clone()),
            )
        }
        // The JAR's id was deleted, and the deployment still pins its package.
        (None, None, Some(run)) => {
            let (package, file_name, requires) =
                (run.spec.program.clone(), run.jar_name.clone(), run.requires.clone());
            let entry_classes = run.spec.entry_class.iter().cloned().collect();
            (
                Program { package, file_name, entry_classes, private: false, requires },
                run.stated.jar_digest.clone(),
            )
        }
        (None, uploaded, _) => {
            (uploaded_program(&stated, uploaded.as_ref())?, uploaded.as_ref().map(|jar| jar.digest.clone()))
        }
    };
    stated.jar_digest = digest;
    let requires = settings.requirements(&program);
    let (is_new, jar_name) = (program.private, program.file_name.clone());
    let spec = job_spec(&stated, program, class_path, settings);
    Ok((RunTemplate::new(stated, options, spec, requires, jar_name), is_new))
}
