//! Finds the files that earlier deployments of a name have left, and their newest savepoint or checkpoint.
//!
//! Any file counts. A deployment that keeps its checkpoints elsewhere leaves only its index here.

use std::io;
use std::time::{Duration, Instant};

use cluster_member::node_api::{EarlierFiles, NewestSnapshot};
use records::pruning::{METADATA, Place};
use records::record::Deployment;

use super::storage::{Found, Storage, interrupted};

/// How long the search for the newest snapshot goes on, once it is known that there are files.
const SEARCH_TIME: Duration = Duration::from_secs(3);

/// Searches the storage, whose URL is `directory`.
pub(super) fn search(storage: &dyn Storage, directory: &str, name: &str) -> io::Result<EarlierFiles> {
    let deadline = Instant::now() + SEARCH_TIME;
    let (mut has_files, mut newest) = (false, None);
    let mut visit = |path: &str, found: Found| {
        has_files |= !matches!(found, Found::Directory { .. });
        match found {
            Found::Problem(problem) => return Err(io::Error::other(problem)),
            Found::File { modified_ms, .. } => {
                newest = newest.take().max(completed_by(path).map(|it| (modified_ms, it.to_owned())));
            }
            Found::Directory { .. } => {}
        }
        if has_files && deadline < Instant::now() { Err(interrupted()) } else { Ok(()) }
    };
    let all = storage.children("deployments")?;
    let mut own = all.iter().filter(|child| Deployment::name_in(child) == name);
    let walked = own.try_for_each(|child| storage.walk(&format!("deployments/{child}"), &mut visit));
    if !has_files {
        return walked.map(|()| EarlierFiles::Absent);
    }
    // The files that were not visited may hold a newer snapshot.
    let newest = if walked.is_ok() { newest } else { None };
    let snapshot =
        |(modified_ms, path)| NewestSnapshot { directory: directory.to_owned(), path, modified_ms };
    Ok(EarlierFiles::Found(newest.map(snapshot)))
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
