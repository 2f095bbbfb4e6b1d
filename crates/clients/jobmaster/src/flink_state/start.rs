//! Checks that an application on this node could start from a savepoint or checkpoint on a file system, and finds the
//! directories that its sandbox would have to show. A dispatcher decides whether the job's owner may read them.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use client_runtime::node_api::{StartProblem, StartReport};
use job_guard::sandbox::open_without_links;
use records::pruning::METADATA;
use rustix::io::Errno;
use tokio_util::sync::CancellationToken;

use super::directory::{Directory, pinned};
use super::references::References;
use super::storage::Storage as _;
use crate::engine::flink::installations::Installations;
use crate::sandbox::state::StateAccess;

/// The record of every process of the application has all of them.
const MAX_DIRECTORIES: usize = 64;

/// Inspects a path that has the scheme `file` or none. It blocks, and stops soon after `end` is cancelled.
pub(crate) fn inspect(
    installations: &Installations,
    access: &StateAccess<'_>,
    text: &str,
    end: CancellationToken,
) -> StartReport {
    let mut report = StartReport::default();
    let default_scheme = installations.settings().unwrap_or_default().remove("fs.default-scheme");
    if text.starts_with("file:") || default_scheme.is_none_or(|scheme| scheme.starts_with("file:")) {
        report.problem = fill(&mut report, access, text, end).err();
    }
    report
}

fn fill(
    report: &mut StartReport,
    access: &StateAccess<'_>,
    text: &str,
    end: CancellationToken,
) -> Result<(), StartProblem> {
    let named = parse(text)?;
    let is_file = named.ends_with(METADATA) || (access.is_shared(&named) && named.is_file());
    let metadata = if is_file { named } else { named.join(METADATA) };
    let snapshot = metadata.parent().unwrap_or(&metadata);
    let readable = if access.is_shared(&metadata) {
        metadata.canonicalize().map_err(|error| problem(&metadata, &error))?
    } else {
        report.directory = Some(access.name(snapshot));
        grantable(access, snapshot)?.join(METADATA)
    };
    let references = read(access, &readable, References::new(snapshot), end)?;
    for (directory, is_needed) in references.into_iter().filter(|(other, _)| !other.starts_with(snapshot)) {
        let is_shared = access.is_shared(&directory);
        let path = match is_shared {
            true => directory.canonicalize().map_err(|error| problem(&directory, &error)),
            false => grantable(access, &directory),
        };
        match path.and_then(|path| open(access, &path)) {
            Ok(_) if is_shared => {}
            Ok(_) => drop(report.references.insert(access.name(&directory))),
            Err(StartProblem::Missing(_)) if !is_needed => {}
            Err(StartProblem::Missing(path)) => {
                return Err(StartProblem::Unusable(format!(
                    "it refers to files in {path}, which does not exist: a checkpoint cannot be moved, so put the files \
                     back or start from a savepoint"
                )));
            }
            Err(unusable) => return Err(unusable),
        }
    }
    if report.references.len() > MAX_DIRECTORIES {
        report.references.clear();
        let text = format!("it refers to more than {MAX_DIRECTORIES} directories: start from a savepoint");
        return Err(StartProblem::Unusable(text));
    }
    Ok(())
}

/// Parses a path as Flink does: `..` is resolved without the file system, and `%` is an ordinary character.
fn parse(text: &str) -> Result<PathBuf, StartProblem> {
    let text = text.strip_prefix("file:").unwrap_or(text);
    let text = text.strip_prefix("//").unwrap_or(text).replace('\\', "/");
    if !text.starts_with('/') {
        let text = "it is not an absolute path: write /PATH, file:///PATH or a URL such as s3://bucket/PATH";
        return Err(StartProblem::Unusable(text.into()));
    }
    let mut path = PathBuf::from("/");
    for part in text.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(path.pop()),
            name => path.push(name),
        }
    }
    Ok(path)
}

/// Returns the path under which the sandbox would show a directory.
fn grantable(access: &StateAccess<'_>, directory: &Path) -> Result<PathBuf, StartProblem> {
    access.grantable_path(&access.name(directory)).ok_or_else(|| {
        StartProblem::Unusable(format!(
            "the sandbox cannot show {}, which overlaps the node's own files or the state of other jobs: name the \
             directory of one savepoint or checkpoint, outside of job.sandbox.hidden-paths",
            directory.display()
        ))
    })
}

fn open(access: &StateAccess<'_>, directory: &Path) -> Result<OwnedFd, StartProblem> {
    let opened = open_without_links(directory).map_err(|error| problem(directory, &error.into()))?;
    check_mode(access, &pinned(&opened), directory)?;
    Ok(opened)
}

fn read(
    access: &StateAccess<'_>,
    metadata: &Path,
    mut references: References,
    end: CancellationToken,
) -> Result<BTreeMap<PathBuf, bool>, StartProblem> {
    let opened = open(access, metadata.parent().unwrap_or(metadata))?;
    let (directory, name) = (pinned(&opened), metadata.file_name().unwrap_or_default().to_string_lossy());
    let read =
        Directory::open(&directory, end).and_then(|it| it.read(&name, &mut |chunk| references.feed(chunk)));
    let found = read.and_then(|()| references.finish()).map_err(|error| problem(metadata, &error))?;
    check_mode(access, &directory.join(&*name), metadata)?;
    Ok(found)
}

fn check_mode(access: &StateAccess<'_>, opened: &Path, shown: &Path) -> Result<(), StartProblem> {
    let Some(user) = access.denied_user(opened) else { return Ok(()) };
    let text =
        format!("jobs run as user {user}, who may not read {}: change its owner or mode", shown.display());
    Err(StartProblem::Unusable(text))
}

fn problem(path: &Path, error: &io::Error) -> StartProblem {
    let path = path.display();
    match Errno::from_io_error(error) {
        _ if error.kind() == ErrorKind::NotFound => StartProblem::Missing(path.to_string()),
        Some(Errno::LOOP | Errno::NOTDIR) => StartProblem::Unusable(format!(
            "{path} is reached through a symbolic link or a file, which the sandbox does not follow: name the real \
             directory, or share it with job.sandbox.read-paths"
        )),
        _ => StartProblem::Unusable(format!("failed to read {path}: {error}")),
    }
}
