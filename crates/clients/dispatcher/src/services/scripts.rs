//! Reads the SQL or Python script of a run from its package, and compares two scripts.

use std::io::Cursor;
use std::time::Duration;

use client_runtime::body::SpooledFile;
use flink_api::jar::Script;
use records::deployments::Difference;
use records::record::JobSpec;
use similar::TextDiff;
use tokio::task::spawn_blocking;

use super::download;
use crate::state::AppState;

/// A page or a description is still useful without the script, so a node that hangs must not fail it.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// After this time the comparison settles for a diff that is correct, but longer than necessary.
const DIFF_TIMEOUT: Duration = Duration::from_secs(1);
/// The unchanged lines before and after each change.
const CONTEXT_LINES: usize = 3;

/// Returns the run's script, or why it cannot be read. Returns `None` for a JAR.
pub(crate) async fn shown(app: &AppState, spec: &JobSpec) -> Option<Result<String, String>> {
    kind(spec)?;
    Some(read(app, spec, None).await)
}

/// Adds the changed lines to the difference in `run.jar`. `attached` is the JAR of `new`, unless that is stored.
/// Returns a warning if a script cannot be read.
pub(crate) async fn add_diff(
    app: &AppState,
    differences: &mut [Difference],
    old: Option<&JobSpec>,
    (new, attached): (&JobSpec, Option<&SpooledFile>),
) -> Option<String> {
    let difference = differences.iter_mut().find(|difference| difference.field == "run.jar")?;
    let compared = async {
        let old = match old {
            Some(old) => read(app, old, None).await?,
            None => String::new(),
        };
        let new = read(app, new, attached).await?;
        spawn_blocking(move || unified_diff(&old, &new)).await.map_err(|error| error.to_string())
    };
    match compared.await {
        Ok(diff) => difference.diff = Some(diff).filter(|diff| !diff.is_empty()),
        Err(cause) => return Some(format!("cannot show the changed lines of the script: {cause}")),
    }
    None
}

fn kind(spec: &JobSpec) -> Option<Script> {
    Script::of_class(spec.entry_class.as_deref()?)
}

/// Returns the text of the script, which is empty for a JAR.
async fn read(app: &AppState, spec: &JobSpec, attached: Option<&SpooledFile>) -> Result<String, String> {
    let Some(script) = kind(spec) else { return Ok(String::new()) };
    let reading = match attached.map(SpooledFile::open) {
        Some(file) => spawn_blocking(move || script.read(file?)),
        None => {
            let jar = tokio::time::timeout(READ_TIMEOUT, fetch(app, spec)).await;
            let jar = jar.map_err(|_| format!("no node sent its package within {READ_TIMEOUT:?}"))??;
            spawn_blocking(move || script.read(Cursor::new(jar)))
        }
    };
    reading.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}

async fn fetch(app: &AppState, spec: &JobSpec) -> Result<bytes::Bytes, String> {
    let response = download::file_at(app, &spec.program, &spec.jar_file).await;
    let body = response.map_err(|error| error.to_string())?.into_body();
    let jar = axum::body::to_bytes(body, Script::MAX_JAR_BYTES).await;
    jar.map_err(|error| format!("failed to download package {}: {error}", spec.program.id))
}

fn unified_diff(old: &str, new: &str) -> String {
    let diff = TextDiff::configure().timeout(DIFF_TIMEOUT).diff_lines(old, new);
    diff.unified_diff().context_radius(CONTEXT_LINES).missing_newline_hint(false).to_string()
}
