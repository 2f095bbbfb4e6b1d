//! Reads and validates the run of a deployment or a schedule as admission would, and makes it a template for later runs.

use axum::extract::Request;
use client_runtime::body::{SpooledFile, is_multipart};
use flink_api::RestError;
use flink_api::jar::Script;
use records::keys::JarKey;
use records::ownership::Actor;
use records::record::{PackageRef, RunOptions, RunTemplate, StatedRequest};
use records::runs::PinnedRuns;
use records::{PackageId, Rejection, Scope, quotas};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::choose_program::resolve_packages;
use super::package_class::class_program;
use super::parse::multipart::Parts;
use super::parse::template_run;
use super::program::{Program, attached_program, content_digest, uploaded_program};
use super::settings::{Settings, job_spec};
use super::sharing::{Submitter, user_of};
use crate::body::{json_body, typed_fields};
use crate::error::{ApiError, bad_request};
use crate::params::query_parameters;
use crate::services::jar_packages::{is_safely_stored, keep_stored};
use crate::state::AppState;

query_parameters! {
    /// The query parameter with which a client avoids an upload.
    struct JarParameters {
        /// In place of a JAR: the BLAKE3 digest of one that this deployment or schedule already has, or several
        /// candidates with commas between them. If it has none of them, the response is 404
        "jar-digest" => digests: String,
    }
}

/// The JAR of a request that has no `jarId`.
#[derive(Clone, Copy)]
pub(crate) struct SentJar<'a> {
    pub attached: Option<&'a SpooledFile>,
    pub digests: Option<&'a str>,
    pub stub_of: Option<&'a StubOf>,
}

/// The digests of the JAR that a preview stands for. The preview carries only its manifest, so that it is uploaded once.
pub(crate) struct StubOf {
    pub bytes: String,
    entries: Option<String>,
}

impl StubOf {
    pub(crate) fn parse(text: &str) -> Result<Self, RestError> {
        let digest = |hex: &str| match hex.parse::<package_files::Digest>() {
            Ok(hash) => Ok(hash.to_string()),
            Err(_) => Err(bad_request("stub-of: expected one or two BLAKE3 digests of 64 hex digits")),
        };
        let (bytes, entries) =
            text.split_once(',').map_or((text, None), |(bytes, entries)| (bytes, Some(entries)));
        Ok(Self { bytes: digest(bytes)?, entries: entries.map(digest).transpose()? })
    }
}

/// Returns the template, and true if the caller has yet to store the attached `jar` and to name its package there.
/// The packages in `to_upload` need not exist, so a template that has one is only good for a preview.
pub(crate) async fn run_template(
    app: &AppState,
    (mut stated, options): (StatedRequest, RunOptions),
    SentJar { attached: jar, digests, stub_of }: SentJar<'_>,
    known: Option<PinnedRuns<'_>>,
    to_upload: &[PackageId],
    actor: &Actor,
) -> Result<(RunTemplate, bool), ApiError> {
    let key = stated.jar_id.clone().map(|jar| JarKey { jar });
    let mut scope = key.iter().fold(quotas::and_user(Scope::default(), user_of(actor)), Scope::and_key);
    if let Some(runs) = &known {
        scope = runs.add_to(scope);
    }
    let view = app.fresh(scope).await?;
    let (settings, submitter) =
        (Settings::of(app, &stated, &options, jar).await?, Submitter::new(&view, actor));
    settings.check_program(jar.is_some() || digests.is_some() || stated.jar_id.is_some())?;
    submitter.check_resources(&options, &settings)?;
    submitter.check_secrets(app, &stated, &options, &settings).await?;
    let class_path = class_path(app, &options.packages_with(&stated), to_upload, actor).await?;

    let uploaded = key.map(|key| view.get(&key)).transpose()?.flatten().map(|jar| jar.value);
    let uploaded = uploaded.filter(|jar| actor.audience().shows(jar));
    let earlier = known.map(|runs| runs.intact(&view)).unwrap_or_default();
    let named = match digests {
        Some(digests) => Some(with_digest(app, &earlier, digests, &stated).await?),
        // The JAR's id may have been deleted while its package is still pinned.
        None => {
            earlier.iter().copied().rfind(|run| stated.jar_id.is_some() && run.stated.jar_id == stated.jar_id)
        }
    };
    let mut content = named.and_then(|run| run.jar_content.clone());
    let (program, digest) = match (jar, &uploaded, named) {
        (Some(file), ..) => {
            let digest = stub_of.map_or(&file.digest, |real| &real.bytes);
            content = match stub_of {
                Some(real) => real.entries.clone(),
                None => content_digest(file).await,
            };
            let digests = Vec::from_iter(content.as_deref().into_iter().chain([digest.as_str()]));
            // Another build of a stored JAR takes on that JAR's digest, and so is no change.
            let mut stored = find_jar(&earlier, &digests);
            if let Some(run) = stored {
                let has_same_bytes = run.stated.jar_digest.as_ref() == Some(&file.digest);
                if !Box::pin(keep_stored(app, &run.spec.program, has_same_bytes.then_some(file), actor))
                    .await?
                {
                    stored = None;
                }
            }
            (
                attached_program(&stated, file, stored.map(|run| run.spec.program.clone())).await?,
                stored.map_or_else(|| Some(digest.clone()), |run| run.stated.jar_digest.clone()),
            )
        }
        (None, None, Some(run)) => {
            let (package, file_name) = (run.spec.program.clone(), run.jar_name.clone());
            let entry_classes = run.spec.entry_class.iter().cloned().collect();
            (Program { package, file_name, entry_classes, is_new: false }, run.stated.jar_digest.clone())
        }
        (None, None, None) if stated.jar_id.is_none() => {
            (class_program(app, &stated, &class_path).await?, None)
        }
        (None, uploaded, _) => {
            (uploaded_program(&stated, uploaded.as_ref())?, uploaded.as_ref().map(|jar| jar.digest.clone()))
        }
    };
    stated.jar_digest = digest;
    let requires = settings.requirements();
    let (is_new, jar_name) = (program.is_new, program.file_name.clone());
    let spec = job_spec(&stated, program, class_path, settings);
    let mut template = RunTemplate::new(stated, options, spec, requires, jar_name);
    template.jar_content = content;
    Ok((template, is_new))
}

/// Returns the latest run whose JAR has one of these digests, of its bytes or of its entries.
fn find_jar<'a>(runs: &[&'a RunTemplate], digests: &[&str]) -> Option<&'a RunTemplate> {
    runs.iter().copied().rfind(|run| {
        run.stated.jar_digest.iter().chain(&run.jar_content).any(|digest| digests.contains(&digest.as_str()))
    })
}

/// Returns the run whose JAR the parameter `jar-digest` names, if the request can be validated without that JAR, and
/// the JAR has enough intact copies.
async fn with_digest<'a>(
    app: &AppState,
    runs: &[&'a RunTemplate],
    digests: &str,
    stated: &StatedRequest,
) -> Result<&'a RunTemplate, ApiError> {
    let is_sufficient = |run: &&RunTemplate| {
        let needs_manifest = stated.entry_class.is_none() && run.stated.entry_class.is_some();
        !needs_manifest && Script::of_file(&run.jar_name).is_none()
    };
    let digests = Vec::from_iter(digests.split(',').map(str::trim));
    match find_jar(runs, &digests).filter(is_sufficient) {
        Some(run) if Box::pin(is_safely_stored(app, &run.spec.program)).await? => Ok(run),
        _ => Err(Rejection::not_found("jar-digest: no such JAR can be reused; attach the JAR").into()),
    }
}

/// Parses a list of packages that do not exist yet.
pub(crate) fn parse_to_upload(list: &str) -> Result<Vec<PackageId>, RestError> {
    let parse = |text: &str| text.trim().parse().map_err(|error| bad_request(format!("to-upload: {error}")));
    list.split(',').map(parse).collect()
}

/// Resolves the packages, with a placeholder for each of `to_upload`.
pub(super) async fn class_path(
    app: &AppState,
    stated: &[String],
    to_upload: &[PackageId],
    actor: &Actor,
) -> Result<Vec<PackageRef>, ApiError> {
    let placeholder = |text: &String| {
        let package = text.parse().ok().filter(|package| to_upload.contains(package))?;
        Some(PackageRef::new(package, String::new()))
    };
    let stored: Vec<_> = stated.iter().filter(|text| placeholder(text).is_none()).cloned().collect();
    let mut stored = resolve_packages(app, &stored, actor).await?.into_iter();
    Ok(stated.iter().filter_map(|text| placeholder(text).or_else(|| stored.next())).collect())
}

type Body<P> = (P, (StatedRequest, RunOptions), Option<SpooledFile>);

/// Reads the settings, the run and the attached JAR of a deployment or a schedule, whichever `kind` says.
pub(crate) async fn read_body<P: utoipa::PartialSchema + DeserializeOwned>(
    app: &AppState,
    request: Request,
    kind: &str,
    jar_digests: Option<&str>,
) -> Result<Body<P>, RestError> {
    let (json, jar) = if is_multipart(&request) {
        let parts = Parts::read(&app.spool, request).await?;
        let json = parts.json.filter(|_| parts.pairs.is_empty());
        (
            json.ok_or_else(|| {
                bad_request("the form must have two parts: the JSON as request, and the JAR")
            })?
            .into(),
            parts.jar,
        )
    } else {
        (json_body(request).await?, None)
    };
    let parsed = serde_json::from_slice(&json);
    let mut fields: Map<String, Value> =
        parsed.map_err(|error| bad_request(format!("the body is not a {kind}: {error}")))?;
    let run = fields
        .remove("run")
        .filter(Value::is_object)
        .ok_or_else(|| bad_request("run: expected the fields of a run"))?;
    let run = template_run(kind, &run.to_string(), jar.as_ref(), jar_digests)?;
    Ok((typed_fields(fields)?, run, jar))
}
