//! Reads an attached SQL script or PyFlink program, and spools it as a JAR.

use std::collections::BTreeMap;

use client_runtime::body::{Spool, SpooledFile, form_error};
use flink_api::jar::Script;
use flink_api::{RestError, upload};
use http::StatusCode;
use server_runtime::Part;
use syntax::text;

use super::placeholders;
use super::script_settings::SetStatements;
use crate::error::bad_request;

/// Stores the file part `name`, which is a JAR or a script.
pub(super) async fn spool_program(
    spool: &Spool,
    name: String,
    mut part: Part<'_>,
) -> Result<SpooledFile, RestError> {
    let Some(script) = Script::of_file(&name) else {
        return spool.store(upload::check_name(name)?, part).await;
    };
    upload::check_name(format!("{name}.jar"))?;
    let mut bytes = Vec::new();
    while let Some(chunk) = part.chunk().await.map_err(form_error)? {
        bytes.extend_from_slice(&chunk);
        if bytes.len() > Script::MAX_BYTES {
            let text = format!("{name} exceeds the limit of {} bytes for a script", Script::MAX_BYTES);
            return Err(RestError::new(StatusCode::PAYLOAD_TOO_LARGE, text));
        }
    }
    let text = text::decode(&bytes).map_err(|error| bad_request(format!("{name}: {error}")))?;
    if text.trim().is_empty() {
        return Err(bad_request(format!("{name} is empty")));
    }
    let jar = script.to_jar(&text).map_err(|error| RestError::internal(error.to_string()))?;
    spool.store_bytes(name, &jar).await
}

/// Returns the settings that the spooled file needs, which are none for a JAR.
pub(super) async fn settings_of(file: Option<&SpooledFile>) -> Result<BTreeMap<String, String>, RestError> {
    let Some((file, script)) = file.and_then(|file| Some((file, Script::of_file(&file.name)?))) else {
        return Ok(BTreeMap::new());
    };
    placeholders::settings_of(script, &read(file, script).await?)
        .map_err(|reason| bad_request(format!("{}: {reason}", file.name)))
}

/// Returns what the spooled file sets, if it is a SQL script.
pub(crate) async fn set_statements(file: Option<&SpooledFile>) -> Result<SetStatements, RestError> {
    match file.filter(|file| Script::of_file(&file.name) == Some(Script::Sql)) {
        Some(file) => Ok(SetStatements::of(&file.name, &read(file, Script::Sql).await?)),
        None => Ok(SetStatements::default()),
    }
}

async fn read(file: &SpooledFile, script: Script) -> Result<String, RestError> {
    let jar = file.open();
    let text = tokio::task::spawn_blocking(move || script.read(jar?)).await;
    text.unwrap_or_else(|error| Err(error.into())).map_err(|error| RestError::internal(error.to_string()))
}
