//! Validates the JAR of a run, whether it is attached to the request or was uploaded before.

use client_runtime::body::SpooledFile;
use flink_api::RestError;
use http::StatusCode;
use records::record::{Jar, PackageRef, StatedRequest};
use rest_types::ErrorCode;

use crate::error::{ApiError, bad_request, with_code};
use crate::services::jar_packages;

/// The JAR that a run executes.
#[derive(Clone)]
pub(super) struct Program {
    pub package: PackageRef,
    pub file_name: String,
    pub entry_classes: Vec<String>,
    /// True if the JAR was attached to this request, and is not stored yet.
    pub is_new: bool,
}

/// Validates an attached JAR. Unless it is `stored` already, its package is a placeholder.
pub(super) async fn attached_program(
    stated: &StatedRequest,
    file: &SpooledFile,
    stored: Option<PackageRef>,
) -> Result<Program, ApiError> {
    let info = jar_packages::examine(file).await?;
    if !info.is_archive {
        return Err(bad_request(format!("{} is not a JAR", file.name)).into());
    }
    check_entry_class(stated, &file.name, &info.entry_classes)?;
    Ok(Program {
        is_new: stored.is_none(),
        package: stored.unwrap_or(PackageRef::new(jar_packages::jar_package("attached")?, String::new())),
        file_name: file.name.clone(),
        entry_classes: info.entry_classes,
    })
}

/// Returns the digest of an attached JAR's entries.
pub(super) async fn content_digest(file: &SpooledFile) -> Option<String> {
    let opened = file.open().ok()?;
    tokio::task::spawn_blocking(move || flink_api::jar::content_digest(opened)).await.ok()?
}

pub(super) fn uploaded_program(stated: &StatedRequest, jar: Option<&Jar>) -> Result<Program, RestError> {
    let Some(jar) = jar else {
        let id = stated.jar_id.as_deref().unwrap_or_default();
        let text = format!(
            "there is no JAR \"{id}\"; list JARs with metactl jar list (GET /jars), or upload one with \
             metactl jar upload (POST /jars/upload)"
        );
        return Err(RestError::new(StatusCode::NOT_FOUND, text));
    };
    check_entry_class(stated, &jar.file_name, &jar.entry_classes)?;
    Ok(Program {
        package: PackageRef::new(jar.package.clone(), jar.op.clone()),
        file_name: jar.file_name.clone(),
        entry_classes: jar.entry_classes.clone(),
        is_new: false,
    })
}

fn check_entry_class(stated: &StatedRequest, file: &str, found: &[String]) -> Result<(), RestError> {
    if stated.entry_class.is_some() || !found.is_empty() {
        return Ok(());
    }
    let text = format!(
        "{file} names no entry class: it is not a JAR, or its manifest has neither Main-Class nor \
         program-class; set entryClass"
    );
    Err(with_code(bad_request(text), ErrorCode::NoEntryClass.code()))
}
