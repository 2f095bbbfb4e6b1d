//! Lists and serves the files in an attempt's working directory. Only a dispatcher may ask, because it checks the user's
//! rights and withholds the job's secrets.

mod tree;

use std::fs::File;
use std::io::{self, Read as _};
use std::sync::Arc;

use axum::Json;
use axum::body::Body;
use axum::extract::{Path, Query, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use client_runtime::blocking::blocking;
use client_runtime::node_api::error::{ApiError, disk_failed, not_found};
use futures_util::stream::try_unfold;
use job_guard::spec::AttemptDir;
use kv_types::Revision;
use records::JobId;
use rest_types::{WorkFiles, WorkPath};
use rustix::io::Errno;
use serde::Deserialize;

use self::tree::{Tree, TreeError};
use super::logs::why_missing;
use crate::job::files::freed;
use crate::state::NodeState;

/// Bytes read from a file at a time.
const CHUNK_BYTES: u64 = 256 << 10;

#[derive(Debug, Deserialize)]
pub(super) struct FilesQuery {
    path: WorkPath,
    /// The create revision of the job's record. A directory with an older epoch is that of an earlier job with the same id.
    created: Revision,
    #[serde(default)]
    download: bool,
    #[serde(default)]
    cursor: i64,
    limit: Option<usize>,
}

pub(super) async fn read(
    State(node): State<Arc<NodeState>>,
    Path((job, attempt)): Path<(String, u32)>,
    Query(query): Query<FilesQuery>,
) -> Result<Response, ApiError> {
    let job: JobId = job.parse().map_err(ApiError::from)?;
    blocking(move || respond(&node, &job, attempt, &query)).await
}

fn respond(node: &NodeState, job: &JobId, attempt: u32, query: &FilesQuery) -> Result<Response, ApiError> {
    let dir = AttemptDir::at(node.jobs_dir.join(job.as_str()).join(attempt.to_string()));
    if !dir.path().exists() {
        return Err(not_found(why_missing(node, job, attempt, "working directory")));
    }
    if !dir.read_spec().is_ok_and(|spec| spec.epoch >= query.created) {
        let text =
            format!("attempt {attempt} of job {job} has no working directory: its program has not started");
        return Err(not_found(text));
    }
    let trimmed = freed::is_trimmed(&dir);
    let failed = |error| explain(error, &query.path, trimmed);
    let tree = Tree::open(&dir.current_dir()).map_err(failed)?;
    if query.download {
        let (file, size) = tree.file(&query.path).map_err(failed)?;
        return Ok(([(header::CONTENT_LENGTH, size)], content(file, size)).into_response());
    }
    let limit = query.limit.unwrap_or(usize::MAX).clamp(1, WorkFiles::MAX_ENTRIES);
    let page = tree.list(&query.path, query.cursor, limit).map_err(failed)?;
    let next = page.next.map(|position| position.to_string());
    Ok(Json(WorkFiles { attempt, node: node.options.name.clone(), entries: page.entries, next, trimmed })
        .into_response())
}

/// Streams the first `size` bytes. It ends with an error if the job truncates the file meanwhile.
fn content(file: File, size: u64) -> Body {
    Body::from_stream(try_unfold((file, size), |(mut file, left)| {
        blocking(move || {
            let bytes = left.min(CHUNK_BYTES);
            let mut chunk = vec![0; bytes as usize];
            file.read_exact(&mut chunk)?;
            Ok::<_, io::Error>((bytes > 0).then_some((chunk, (file, left - bytes))))
        })
    }))
}

fn explain(error: TreeError, path: &WorkPath, is_trimmed: bool) -> ApiError {
    let reason = match error {
        TreeError::Os(Errno::NOENT) if is_trimmed => {
            return not_found(format!(
                "the working directory has no {path}; its node has deleted files there to free disk space"
            ));
        }
        TreeError::Os(Errno::NOENT) if path.as_str().contains(char::REPLACEMENT_CHARACTER) => {
            return not_found(format!(
                "the working directory has no {path}; a name that is not UTF-8 cannot be requested"
            ));
        }
        TreeError::Os(Errno::NOENT | Errno::NAMETOOLONG) => {
            return not_found(format!("the working directory has no {path}"));
        }
        TreeError::WrongKind(name, kind) => format!("{name:?} is {}", kind.description()),
        TreeError::Os(Errno::ACCESS) => "its mode denies that to the node's user".to_owned(),
        TreeError::Os(Errno::INVAL) => "the cursor is not one of this directory".to_owned(),
        TreeError::Os(Errno::LOOP | Errno::NOTDIR | Errno::NXIO | Errno::WOULDBLOCK) => {
            "the job has replaced or locked it".to_owned()
        }
        TreeError::Os(errno) => return disk_failed(format!("failed to read {path}: {errno}")),
    };
    ApiError::new(StatusCode::CONFLICT, "WRONG_STATE", format!("cannot read {path}: {reason}"))
}
