//! Uploads, lists, plans and deletes JARs.
//!
//! A JAR is stored as a package on nodes. Its id is a record that every dispatcher can read.

use axum::extract::{Path, Request, State};
use axum::response::Response;
use client_runtime::body::{SpooledFile, form_error, is_multipart};
use client_runtime::now_ms;
use flink_api::answers::{JarEntry, JarFile, JarList, JarUploaded};
use flink_api::{RestError, respond, upload};
use http::StatusCode;
use kv_client::TypedKey as _;
use records::keys::{JarKey, PackageKey};
use records::packages::{AddJar, add_jar, delete_jar, jars, ready_package};
use records::record::Jar;
use records::{Failure, Plan, Rejection, Scope, TxnBuilder, View, damaged};
use rest_types::{ErrorCode, ErrorResponse};
use server_runtime::{Form, FormError};
use utoipa::ToSchema;

use crate::admission::parse::trigger_id::idempotency_key;
use crate::api::jars::errors::missing_jar;
use crate::body::json_body;
use crate::error::{ApiError, needs_flink, of_failure, with_code};
use crate::flink_proxy;
use crate::params::{actor_of, freshness_of, jar_id_in_path, raw_path};
use crate::public_url::PublicUrl;
use crate::services::created::with_created;
use crate::services::download::{Wanted, files_of};
use crate::services::holders::warn_if_under_replicated;
use crate::services::jar_packages;
use crate::services::jar_packages::JarPackage;
use crate::state::AppState;
use crate::state::capacity::Caller;

/// A JAR as a multipart form.
#[derive(ToSchema)]
#[expect(dead_code, reason = "the form is parsed as a stream")]
struct JarForm {
    /// The JAR. The part's file name must end with `.jar`.
    #[schema(value_type = String, format = Binary, content_media_type = "application/java-archive")]
    jarfile: Vec<u8>,
}

/// A JAR that was uploaded.
#[derive(ToSchema)]
#[expect(dead_code, reason = "describes `JarUploaded`, whose crate has no schemas")]
struct UploadedJar {
    /// A path whose last segment is the JAR's id. A run accepts either as its `jarId`.
    filename: String,
    /// Always `success`.
    status: String,
}

/// Uploads a JAR, which any number of runs can then use.
///
/// The response comes once the JAR is on enough hosts to survive as many failures as the store does, and on two at least.
/// It has a `Warning` header if only one node could store the JAR.
#[utoipa::path(post, path = "/jars/upload", tag = "runs", operation_id = "jar_upload",
    params(("Idempotency-Key" = Option<String>, Header, description = "A retry with the same key, user, team and file gets the id of the first upload, as long as that JAR exists")),
    request_body(content = JarForm, content_type = "multipart/form-data"),
    responses((status = 200, description = "The JAR is stored", body = UploadedJar),
        (status = 400, description = "The form does not consist of exactly one file whose name ends with `.jar`", body = ErrorResponse),
        (status = 413, description = "The JAR is too large", body = ErrorResponse)))]
pub(crate) async fn upload(State(app): State<AppState>, request: Request) -> Result<Response, ApiError> {
    app.check_submit_enabled()?;
    let actor = actor_of(&request);
    let key = idempotency_key(request.headers())?.filter(|key| !key.is_empty());
    let _permit = app.upload_permit(Caller::of(&request)).await?;
    let file = receive_jar(&app, request).await?;
    let stem = key.map(|key| jar_packages::upload_stem(&key, &file, &actor));
    if let Some(stem) = &stem
        && let Some(id) = earlier_upload(&app.fresh(Scope::default().and_all::<JarKey>()).await?, stem)?
    {
        return Ok(respond::ok(&JarUploaded::of(&id)));
    }
    let info = jar_packages::examine(&file).await?;
    let JarPackage { uuid, package, holders } =
        jar_packages::create_from_upload(&app, &file, &actor, stem.as_deref().unwrap_or_default()).await?;
    let id = format!("{uuid}_{}", file.name);
    let jar = Jar {
        package: package.id.clone(),
        op: package.op.clone(),
        file_name: file.name.clone(),
        digest: file.digest.clone(),
        uploaded_at_ms: now_ms(),
        entry_classes: info.entry_classes,
        ownership: actor.stamp(),
        extra: Default::default(),
    };
    let intent = AddJar { id, jar };
    let id = store_id(&app, &intent, stem.as_deref()).await?;
    app.metrics.uploads.inc();
    tracing::info!(jar = id, package = %package.id, bytes = file.bytes, "JAR uploaded");
    let response = warn_if_under_replicated(respond::ok(&JarUploaded::of(&id)), &id, &holders);
    Ok(with_created(response, format!("JAR {id}")))
}

/// Returns the id that an attempt of the upload with this stem has stored. Scope: all JARs.
fn earlier_upload(view: &View, stem: &str) -> Result<Option<String>, Rejection> {
    let found = view.under::<JarKey>(&format!("{}{stem}", JarKey::PREFIX))?;
    Ok(found.into_iter().next().map(|(key, _)| key.jar))
}

/// Stores the JAR's id and returns it. If a concurrent attempt with the same stem has won, it returns the id of that one, and
/// the package reconciler removes this attempt's package.
async fn store_id(app: &AppState, intent: &AddJar, stem: Option<&str>) -> Result<String, ApiError> {
    let (key, scope) = (JarKey { jar: intent.id.clone() }, Scope::version(&intent.jar.package));
    let Some(stem) = stem else {
        app.commit_only_write(&scope.and_key(&key), "GET /jars", |view| add_jar(view, intent)).await?;
        return Ok(key.jar);
    };
    let planner = |view: &View| {
        if let Some(id) = earlier_upload(view, stem)? {
            return Ok(Plan::already(id));
        }
        ready_package(view, &intent.jar.package)?;
        Ok(TxnBuilder::new()
            .if_prefix_empty(&format!("{}{stem}", JarKey::PREFIX))
            .if_unchanged_since(view, &PackageKey::new(&intent.jar.package))
            .put(&key, &intent.jar)
            .returning(intent.id.clone()))
    };
    app.commit_only_write(&scope.and_all::<JarKey>(), "GET /jars", planner).await
}

async fn receive_jar(app: &AppState, request: Request) -> Result<SpooledFile, RestError> {
    app.spool.check_declared(request.headers())?;
    if !is_multipart(&request) {
        let body = json_body(request).await.map_err(|_| upload::unexpected_body())?;
        let is_json = body.is_empty() || serde_json::from_slice::<serde_json::Value>(&body).is_ok();
        return Err(if is_json { upload::wrong_count(0) } else { upload::unexpected_body() });
    }
    let Ok(mut form) = Form::of(request).await else { return Err(upload::unexpected_body()) };
    let mut rules = upload::UploadRules::default();
    let mut stored = None;
    while let Some(part) = form.next_part().await.map_err(upload_error)? {
        let (field, file_name) = (part.name().map(str::to_owned), part.file_name().map(str::to_owned));
        if rules.part(field.as_deref(), file_name.as_deref())? {
            let name = upload::base_name(file_name.as_deref().unwrap_or_default()).to_owned();
            stored = Some(app.spool.store(name, part).await.map_err(|error| match error.status() {
                StatusCode::BAD_REQUEST => upload::wrong_count(0),
                _ => error,
            })?);
        } else {
            part.skip().await.map_err(upload_error)?;
        }
    }
    let name = rules.finish()?;
    let mut file = stored.ok_or_else(|| upload::wrong_count(0))?;
    file.name = name;
    Ok(file)
}

/// Maps a form error to Flink's response. A truncated body counts as zero files.
fn upload_error(error: FormError) -> RestError {
    match error {
        FormError::TooSlow => form_error(error),
        FormError::NoForm(_) | FormError::Broken(_) | FormError::Head | FormError::FileName => {
            upload::wrong_count(0)
        }
    }
}

/// Handles `GET /jars`, which lists the uploaded JARs.
pub(crate) async fn list(State(app): State<AppState>, request: Request) -> Result<Response, ApiError> {
    let app = app.visible_to(request.extensions());
    let view = app.view(Scope::default().and_all::<JarKey>(), freshness_of(&request)?).await?;
    let files = jars(&view)?.into_iter().map(|(id, jar)| JarFile {
        id,
        name: jar.value.file_name,
        uploaded: jar.value.uploaded_at_ms,
        entry: jar.value.entry_classes.into_iter().map(|name| JarEntry { name, description: None }).collect(),
    });
    Ok(respond::ok(&JarList { address: PublicUrl::of(&request).absolute(), files: files.collect() }))
}

/// Handles `DELETE /jars/:jarid`. The id is deleted immediately, and the package once no job uses it.
pub(crate) async fn delete(
    State(app): State<AppState>,
    path: Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    app.check_submit_enabled()?;
    let id = jar_id_in_path(path, &raw_path(&request), request.method())?;
    let key = JarKey { jar: id.clone() };
    let actor = actor_of(&request);
    let view = app.fresh(Scope::default().and_key(&key)).await?;
    if view.is_damaged(&key)? {
        // The package reconciler removes a JAR's package once no id refers to it.
        let discard = |view: &View| actor.check(view, &key).and_then(|()| damaged::discard(view, &key));
        app.commit(&Scope::default().and_key(&key), "GET /jars", discard).await?;
        return Ok(respond::empty(StatusCode::OK));
    }
    let Some(jar) = view.get(&key)? else {
        let text = format!("File {id} does not exist in flink-web-upload.");
        return Err(with_code(
            RestError::handler(StatusCode::BAD_REQUEST, text),
            ErrorCode::NoSuchJar.code(),
        )
        .into());
    };
    let scope = Scope::version(&jar.package).and_key(&key);
    match app.commit_plan(&scope, |view| actor.check(view, &key).and_then(|()| delete_jar(view, &id))).await {
        Ok(_) => {
            flink_proxy::jars::delete_copies(&app, &id);
            Ok(respond::empty(StatusCode::OK))
        }
        // A concurrent request has already deleted it.
        Err(Failure::Rejected(rejection)) if rejection.class == records::Class::NotFound => {
            Ok(respond::empty(StatusCode::OK))
        }
        Err(failure) => Err(of_failure(failure, "GET /jars")),
    }
}

/// Handles `GET` and `POST /jars/:jarid/plan`. Building the plan runs main(), which needs a Flink cluster. The JAR is
/// uploaded there for the duration of the request.
pub(crate) async fn plan(
    State(app): State<AppState>,
    path: Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    app.check_submit_enabled()?;
    let raw = raw_path(&request);
    let id = jar_id_in_path(path, &raw, request.method())?;
    let key = JarKey { jar: id.clone() };
    let view = app.view(Scope::default().and_key(&key), freshness_of(&request)?).await?;
    let jar = view.get(&key)?.ok_or_else(|| missing_jar(&id))?;
    let flink = app.flink.clone().ok_or_else(|| needs_flink(request.method(), &raw))?;
    let _permit = app.upload_permit(Caller::of(&request)).await?;
    let (actor, query) = (actor_of(&request), request.uri().query().unwrap_or_default().to_owned());
    let request = json_body(request).await?;
    let file = files_of(&app, &actor, &jar.package, None, Wanted::file(&jar.digest)).await?;
    if !file.status().is_success() {
        return Ok(file);
    }
    let planned = flink.plan(file.into_body(), &query, request).await;
    Ok(planned
        .map_or_else(|error| flink_proxy::rejection_response(&raw.0, &error), |plan| respond::ok(&plan)))
}
