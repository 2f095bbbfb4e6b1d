//! Finds the files that earlier deployments of a name have left, and their newest savepoint or checkpoint.
//!
//! Any file counts, except for those that a job leaves although it has never had state. A deployment that keeps its
//! checkpoints elsewhere leaves only its index here.

use std::io::{self, Write as _};
use std::time::{Duration, Instant};

use client_runtime::node_api::{EarlierFiles, NewestSnapshot};
use records::pruning::{METADATA, Place};
use records::record::Deployment;

use super::storage::{Found, Storage, interrupted};

/// How long the search for the newest snapshot goes on, once it is known that there are files.
const SEARCH_TIME: Duration = Duration::from_secs(3);

/// The reason in the index entry of a job that has started empty, as the plugin's `DeploymentState` writes it.
const NO_CHECKPOINT: &str = "has completed no checkpoint";
/// The index entries that are read. A deployment leaves one, and any further ones count as state.
const MAX_INDEX_ENTRIES: usize = 32;
/// The size above which an index entry is not read, because it has a path.
const MAX_ENTRY_BYTES: u64 = 1024;

/// Searches the storage, whose URL is `directory`.
pub(super) fn search(storage: &dyn Storage, directory: &str, name: &str) -> io::Result<EarlierFiles> {
    let deadline = Instant::now() + SEARCH_TIME;
    let (mut has_files, mut newest, mut entries) = (false, None, Vec::new());
    let mut visit = |path: &str, found: Found| {
        match found {
            Found::Problem(problem) => {
                has_files = true;
                return Err(io::Error::other(problem));
            }
            Found::File { .. } if is_job_result(path) => {}
            Found::File { bytes, .. }
                if is_index_entry(path) && bytes <= MAX_ENTRY_BYTES && entries.len() < MAX_INDEX_ENTRIES =>
            {
                entries.push(path.to_owned());
            }
            Found::File { modified_ms, .. } => {
                has_files = true;
                newest = newest.take().max(completed_by(path).map(|it| (modified_ms, it.to_owned())));
            }
            Found::Directory { .. } => {}
        }
        if has_files && deadline < Instant::now() { Err(interrupted()) } else { Ok(()) }
    };
    let all = storage.children("deployments")?;
    let mut own = all.iter().filter(|child| Deployment::name_in(child) == name);
    let walked = own.try_for_each(|child| storage.walk(&format!("deployments/{child}"), &mut visit));
    if !has_files && entries.iter().all(|path| records_empty_start(storage, path)) {
        return walked.map(|()| EarlierFiles::Absent);
    }
    // The files that were not visited may hold a newer snapshot.
    let newest = if walked.is_ok() { newest } else { None };
    let snapshot =
        |(modified_ms, path)| NewestSnapshot { directory: directory.to_owned(), path, modified_ms };
    Ok(EarlierFiles::Found(newest.map(snapshot)))
}

/// True for the file in which Flink records that a job has ended.
fn is_job_result(path: &str) -> bool {
    matches!(Vec::from_iter(path.split('/'))[..], [_, _, "ha", .., file] if file.starts_with("result-"))
}

fn is_index_entry(path: &str) -> bool {
    path.split('/').nth(2) == Some("index")
}

/// True if an index entry can be read, and says that its job has had no state.
fn records_empty_start(storage: &dyn Storage, path: &str) -> bool {
    let mut content = Vec::new();
    storage.read(path, &mut |chunk| content.write_all(chunk)).is_ok()
        && serde_json::from_slice(&content)
            .is_ok_and(|entry: serde_json::Value| entry["unknown"] == NO_CHECKPOINT)
}

/// Returns the savepoint or checkpoint whose metadata is the file at `path`.
fn completed_by(path: &str) -> Option<&str> {
    let (snapshot, METADATA) = path.rsplit_once('/')? else { return None };
    let place = Place::of(snapshot).filter(Place::is_known)?;
    let is_snapshot = if place.holds_checkpoints() {
        snapshot[place.path().len()..].strip_prefix("/chk-").is_some_and(|id| id.parse::<u64>().is_ok())
    } else {
        place.path() == snapshot
    };
    is_snapshot.then_some(snapshot)
}
