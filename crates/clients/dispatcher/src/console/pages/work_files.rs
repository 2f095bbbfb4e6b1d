//! Renders the card of a run's page that lists an attempt's working directory.

use std::time::Duration;

use flink_api::RestError;
use maud::{Html, html};
use records::JobId;
use records::ownership::Owned as _;
use records::record::{Job, JobKind};
use rest_types::{WorkFileKind, WorkFiles, WorkPath};
use tokio::time::timeout;

use crate::console::context::Context;
use crate::console::html::format::{ago, bytes, printable};
use crate::console::html::{card, empty, table};
use crate::services::work_files::WorkDir;

const MAX_ROWS: usize = 100;
/// A slow node must not hold up the rest of the page.
const LIST_TIMEOUT: Duration = Duration::from_secs(1);

/// Lists the directory that the parameter `files` names, for a user who may read it.
pub(super) async fn render(context: &Context, id: &JobId, job: &Job, attempt: u32) -> Html {
    // During an outage, the user's rights may be stale.
    let is_online = context.app.online.is_none() && context.app.contact.outage_ms().is_none();
    if !is_online || job.kind != JobKind::Process || !context.may_see_inputs(job.owned_by()) {
        return html! {};
    }
    let path = String::from_utf8_lossy(context.params.bytes("files").unwrap_or_default());
    let path: WorkPath = path.parse().unwrap_or_default();
    let listing = async {
        let dir = WorkDir::locate(&context.app, &context.actor, id, &attempt.to_string()).await?;
        dir.list(&path, 0, MAX_ROWS).await
    };
    let content = match timeout(LIST_TIMEOUT, listing).await {
        Ok(Ok(files)) => entries(context, id, &path, &files),
        Ok(Err(error)) => empty(&RestError::from(error).errors().concat(), ""),
        Err(_) => empty("The node has not responded in time.", ""),
    };
    let aside = html! { @if !path.as_str().is_empty() {
        a href=(directory_url(context, path.split().0.as_str())) { "Parent directory" }
    } };
    card("files", &format!("Files of attempt {attempt}"), aside, content)
}

fn directory_url(context: &Context, path: &str) -> String {
    context.here_with("files", path) + "#files"
}

fn entries(context: &Context, id: &JobId, path: &WorkPath, files: &WorkFiles) -> Html {
    let route = format!("/jobs/{id}/attempts/{}/files", files.attempt);
    let rows = html! { @for entry in &files.entries {
        @let name = html! { bdi { (printable(entry.path.as_bytes(), &[])) } };
        tr {
            @match entry.kind {
                WorkFileKind::File => {
                    td.name { a href=(context.url_with(&route, &[("path", &entry.path), ("download", "exact")])) { (name) } }
                    td.nowrap { (bytes(entry.size)) }
                }
                WorkFileKind::Directory => {
                    td.name { a href=(directory_url(context, &entry.path)) { (name) "/" } }
                    td {}
                }
                kind => {
                    td.name { (name) }
                    td.muted { (kind.description()) }
                }
            }
            td.wide.nowrap { (ago(entry.modified_at_ms, context.now_ms)) }
        }
    } };
    html! {
        @if files.entries.is_empty() {
            (empty(if path.as_str().is_empty() { "The working directory is empty." } else { "This directory is empty." }, ""))
        } @else {
            (table("Files", &["Path", "Size", "~Modified"], rows))
        }
        @if files.next.is_some() {
            (empty(&format!("Only {MAX_ROWS} entries are shown. To list all:"), &format!("metactl job files {id} --attempt {} --recursive", files.attempt)))
        }
        @if files.trimmed { (empty("The node has deleted some files to free disk space.", "")) }
    }
}
