//! Validates a run that has no JAR, and starts a class of one of its packages.
//!
//! Only nodes have the files, so one that holds each package is asked. If none responds in time, the run is accepted, and
//! the node that starts its job makes the same check.

use std::time::Duration;

use client_runtime::node_api::{ClassQuery, class_not_found, sole_holder, sources};
use flink_api::RestError;
use records::Scope;
use records::keys::PackageKey;
use records::record::{PackageRef, StatedRequest};
use rest_types::ErrorCode;

use super::program::Program;
use crate::error::{bad_request, with_code};
use crate::state::AppState;

/// The limit of the whole search. A node that hangs must not fail a submission.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the program of a request without a JAR. `class_path` has the request's packages, and then its files.
pub(super) async fn class_program(
    app: &AppState,
    stated: &StatedRequest,
    class_path: &[PackageRef],
) -> Result<Program, RestError> {
    let libraries = class_path.get(..stated.packages.as_ref().map_or(0, Vec::len)).unwrap_or_default();
    let (Some(class), Some(first)) = (&stated.entry_class, libraries.first()) else {
        return Err(bad_request("a run without a JAR needs entryClass and packages"));
    };
    if let Ok(Err(text)) = tokio::time::timeout(SEARCH_TIMEOUT, Box::pin(search(app, class, libraries))).await
    {
        return Err(with_code(bad_request(text), ErrorCode::NoEntryClass.code()));
    }
    Ok(Program { package: first.clone(), file_name: class.clone(), entry_classes: Vec::new(), is_new: false })
}

/// Fails only if the job certainly cannot start.
async fn search(app: &AppState, class: &str, libraries: &[PackageRef]) -> Result<(), String> {
    for package in libraries {
        let Some(holders) = holders(app, class, package).await else { return Ok(()) };
        if sole_holder(class, &package.id, &holders)?.is_some() {
            return Ok(());
        }
    }
    Err(class_not_found(class, libraries))
}

/// Returns the package's files that have the class, or `None` if no node can tell, as for one that is yet to be uploaded.
async fn holders(app: &AppState, class: &str, package: &PackageRef) -> Option<Vec<String>> {
    let (package_id, key) = (&package.id, PackageKey::new(&package.id));
    let view = app.fresh(Scope::nodes().and_key(&key).and_copies(package_id)).await.ok()?;
    let record = view.get(&key).ok()??;
    let query = serde_json::to_vec(&ClassQuery { package: package.clone(), class: class.to_owned() }).ok()?;
    for address in sources(&view, package_id, &record, "").ok()? {
        if let Ok(response) = app.nodes.post_json(&address, "/classes/find", query.clone().into()).await
            && response.status.is_success()
        {
            return serde_json::from_value(response.body).ok();
        }
    }
    None
}
