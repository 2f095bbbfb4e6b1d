//! Inspects an uploaded JAR and creates its package through a live node, which replicates it and reports READY.

use std::collections::HashSet;
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use client_runtime::body::SpooledFile;
use client_runtime::node_api::{CreateQuery, NodeError, NodeResponse};
use flink_api::{RestError, jar};
use http::StatusCode;
use package_files::{FileEntry, Manifest};
use records::keys::ManifestKey;
use records::ownership::Actor;
use records::packages::{JAR_PACKAGE_PREFIX, package_status, ready_package, shared_jar, stalled};
use records::record::PackageRef;
use records::{Class, PackageId, Scope};
use serde_json::Value;
use tokio::time::Instant;

use crate::error;
use crate::error::ApiError;
use crate::services::confirm_copies::has_confirmed_copies;
use crate::services::holders::copies_for_submission;
use crate::state::{AppState, Freshness};

/// The path of the JAR in its package. It is fixed, because a user's file name may not be valid in a class path.
pub(crate) const JAR_PATH: &str = "job.jar";
/// The version of every package that is created from a JAR.
pub(crate) const JAR_VERSION: &str = "1";
/// The first four groups of a UUID, which have 74 variable bits. The last group has 48.
const STEM_CHARS: usize = 24;
/// How long to poll the store for the outcome of a create whose node did not respond, before the next node is tried.
const LOST_NODE_WAIT: Duration = Duration::from_secs(2);
/// The interval between two polls.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The package that stores an uploaded JAR.
#[derive(Debug, Clone)]
pub(crate) struct JarPackage {
    /// The random part of the package name and of the JAR id.
    pub uuid: String,
    /// The package's name, version and operation id.
    pub package: PackageRef,
    /// The live nodes that held the package when it became READY.
    pub holders: Vec<String>,
}

/// Returns a random (version 4) UUID.
pub(crate) fn random_uuid() -> String {
    format_uuid(rand::random())
}

fn format_uuid(bits: u128) -> String {
    let bits = (bits & !(0xf << 76) & !(0x3 << 62)) | (0x4 << 76) | (0x2 << 62);
    let hex = format!("{bits:032x}");
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
}

/// Returns the start of the UUID that all attempts of one upload share. The rest is random, so that each attempt has its own
/// package and need not wait for the rollback of another.
pub(crate) fn upload_stem(key: &str, file: &SpooledFile, actor: &Actor) -> String {
    let upload = serde_json::json!([key, actor.name(), actor.team(), file.name, file.digest]);
    let hash = digest(&SHA256, upload.to_string().as_bytes());
    let mut uuid = format_uuid(hash.as_ref().iter().fold(0, |bits, byte| (bits << 8) | u128::from(*byte)));
    uuid.truncate(STEM_CHARS);
    uuid
}

/// Returns the id of the package that stores a JAR.
pub(crate) fn jar_package(uuid: &str) -> Result<PackageId, ApiError> {
    Ok(PackageId::new(&format!("{JAR_PACKAGE_PREFIX}{uuid}"), JAR_VERSION)?)
}

/// True if a deployment or a schedule can rely on its stored JAR, or if no node could take the JAR anyway.
pub(crate) async fn is_safely_stored(app: &AppState, package: &PackageRef) -> Result<bool, ApiError> {
    let view = app.fresh(Scope::operation(&package.id)).await?;
    if records::nodes::live_nodes(&view)?.is_empty() {
        return Ok(true);
    }
    has_confirmed_copies(app, &view, package, copies_for_submission(app).await?).await
}

/// Returns false if the JAR of a deployment or a schedule needs a new package. If it lacks copies and the request has brought its
/// exact bytes, they are sent to the same package, so that no job is replaced.
pub(crate) async fn keep_stored(
    app: &AppState,
    package: &PackageRef,
    same_bytes: Option<&SpooledFile>,
    actor: &Actor,
) -> Result<bool, ApiError> {
    if is_safely_stored(app, package).await? {
        return Ok(true);
    }
    let package_id = &package.id;
    let view = app.fresh(Scope::version(package_id)).await?;
    if let (Some(file), Some(uuid)) = (same_bytes, package_id.name.strip_prefix(JAR_PACKAGE_PREFIX))
        && ready_package(&view, package_id).is_ok()
    {
        // A damaged copy is not replaced under a running job. A new package then lets an upgrade proceed.
        let sent = Box::pin(send_jar(app, "private", file, actor, Target::Stored(uuid))).await;
        if let Err(error) = &sent {
            tracing::warn!(package = %package_id, %error, "failed to restore the copies of a JAR; storing it again");
        }
        return Ok(sent.is_ok());
    }
    Ok(!package_status(&view, package_id)?.holders().is_empty())
}

/// Returns a package of the actor's earlier runs that has this JAR, if enough nodes confirm their copies.
pub(crate) async fn find_shared(
    app: &AppState,
    file: &SpooledFile,
    actor: &Actor,
) -> Result<Option<PackageRef>, ApiError> {
    let entry =
        file.digest.parse().map(|blake3| FileEntry { path: JAR_PATH.into(), size: file.bytes, blake3 });
    let Ok(Ok(manifest)) = entry.map(|entry| Manifest::new(vec![entry])) else { return Ok(None) };
    let key = ManifestKey { digest: manifest.digest().to_string() };
    // A JAR that is new costs no read of the store.
    if !matches!(app.mirror.views().borrow().created_at(&key), Ok(Some(_))) {
        return Ok(None);
    }
    let copies = copies_for_submission(app).await?;
    let Some(view) = app.cached(Freshness::Linearizable).await? else { return Ok(None) };
    let Some(package) = shared_jar(&view, &key.digest, actor, copies)? else { return Ok(None) };
    Ok(has_confirmed_copies(app, &view, &package, copies).await?.then_some(package))
}

/// Stores a JAR as a package of its own; `origin` is `jar` or `private`.
pub(crate) async fn create_from_jar(
    app: &AppState,
    origin: &'static str,
    file: &SpooledFile,
    actor: &Actor,
) -> Result<JarPackage, ApiError> {
    send_jar(app, origin, file, actor, Target::New { stem: "" }).await
}

/// Stores an uploaded JAR as a package whose UUID starts with `stem`.
pub(crate) async fn create_from_upload(
    app: &AppState,
    file: &SpooledFile,
    actor: &Actor,
    stem: &str,
) -> Result<JarPackage, ApiError> {
    send_jar(app, "jar", file, actor, Target::New { stem }).await
}

/// The package that a JAR is sent to.
#[derive(Clone, Copy)]
enum Target<'a> {
    /// A new one, whose UUID is random after `stem`.
    New { stem: &'a str },
    /// The one with this UUID, whose copies the node then repairs and completes.
    Stored(&'a str),
}

/// Sends a JAR to a package. Nodes are tried in random order.
async fn send_jar(
    app: &AppState,
    origin: &'static str,
    file: &SpooledFile,
    actor: &Actor,
    target: Target<'_>,
) -> Result<JarPackage, ApiError> {
    let (mut last, mut tried) = (error::no_live_node(), HashSet::new());
    loop {
        // A failed try can take as long as a lease, so the nodes are read again.
        let nodes = app.live_nodes().await?;
        let query = CreateQuery { origin, copies: copies_for_submission(app).await? as usize };
        let Some((name, node)) = nodes.into_iter().find(|(name, _)| tried.insert(name.clone())) else {
            return Err(last.into());
        };
        let Some(address) = node.value.node_address.as_deref() else { continue };
        let uuid = match target {
            Target::New { stem } => format!("{stem}{}", &random_uuid()[stem.len()..]),
            Target::Stored(uuid) => uuid.to_owned(),
        };
        let package = jar_package(&uuid)?;
        match app.nodes.put_file_as(address, &package, &query, file, JAR_PATH, actor).await {
            Ok(response) if response.status.is_success() => {
                return find_ready(app, &uuid, &package).await;
            }
            Ok(response) => {
                let rejection = node_error(&name, &response);
                if !response.status.is_server_error() {
                    return Err(rejection.into());
                }
                last = rejection;
            }
            Err(error @ NodeError::NotReached { .. }) => last = error.into(),
            Err(error @ NodeError::Lost { .. }) => {
                // A stored package is READY whatever has become of this request.
                if matches!(target, Target::New { .. })
                    && let Some(jar) = await_ready(app, &uuid, &package).await
                {
                    return Ok(jar);
                }
                last = error.into();
            }
        }
        tracing::warn!(node = name, error = %last, "failed to upload a JAR to a node; trying the next one");
    }
}

async fn find_ready(app: &AppState, uuid: &str, package_id: &PackageId) -> Result<JarPackage, ApiError> {
    let view = app.fresh(Scope::version(package_id)).await?;
    let package = ready_package(&view, package_id)?;
    Ok(JarPackage { uuid: uuid.to_owned(), package, holders: package_status(&view, package_id)?.holders() })
}

/// Polls the package's record after the connection to its coordinator was lost, because the create may still complete.
async fn await_ready(app: &AppState, uuid: &str, package: &PackageId) -> Option<JarPackage> {
    let deadline = Instant::now() + LOST_NODE_WAIT;
    loop {
        match find_ready(app, uuid, package).await {
            Ok(jar) => return Some(jar),
            Err(ApiError::Rejected(rejection)) if rejection.class == Class::NotFound => return None,
            Err(_) if Instant::now() >= deadline || is_stalled(app, package).await => return None,
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Returns true if the coordinator is lost and no other node has the JAR.
async fn is_stalled(app: &AppState, package: &PackageId) -> bool {
    app.fresh(Scope::version(package)).await.is_ok_and(|view| matches!(stalled(&view, package), Ok(Some(_))))
}

/// Converts a node's error response to the error for the client.
fn node_error(name: &str, response: &NodeResponse) -> RestError {
    let status = match response.status {
        status if status.is_client_error() || status.is_server_error() => status,
        _ => StatusCode::BAD_GATEWAY,
    };
    RestError::new(status, format!("node {name}: {}", text_of(&response.body)))
}

/// Extracts the error message from a node's response.
pub(crate) fn text_of(body: &Value) -> String {
    let first = body.get("errors").and_then(|errors| errors.get(0));
    match first.unwrap_or(body) {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Reads the entry classes of a JAR. Fails if this dispatcher cannot open its own copy, which says nothing about the JAR.
pub(crate) async fn examine(file: &SpooledFile) -> Result<jar::JarInfo, RestError> {
    let failed = |error: &dyn std::fmt::Display| {
        RestError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            format!("failed to read the received {}: {error}", file.name),
        )
    };
    let opened = file.open().map_err(|error| failed(&error))?;
    tokio::task::spawn_blocking(move || jar::inspect(opened)).await.map_err(|error| failed(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_uuid_is_spelled_as_usual_and_makes_a_package_name() {
        let uuid = random_uuid();
        assert_eq!(uuid.len(), 36);
        assert_eq!(uuid.as_bytes()[14], b'4');
        assert!(matches!(uuid.as_bytes()[19], b'8' | b'9' | b'a' | b'b'));
        assert!(jar_package(&uuid).is_ok());
        assert_ne!(random_uuid(), uuid);
    }
}
