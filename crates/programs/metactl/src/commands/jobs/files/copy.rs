//! Copies a file or a tree of a working directory into a local directory.
//!
//! The names come from the job, so each becomes exactly one component of a local path, and no existing link is followed.
//! A file gets its name only once it is complete.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use ctl_client::{
    cli::Globals,
    client::WorkDir,
    exit::{CONFLICT, CommandResult, Failure, NOT_FOUND, USAGE},
    show,
};
use rest_types::{WorkFile, WorkFileKind, WorkPath};
use serde::Serialize;

use super::{FileOptions, TRIMMED, child_of, shown};

/// The result of a copy.
#[derive(Debug, Default, Serialize)]
struct Copied {
    files: u64,
    bytes: u64,
    /// The entries that have no data of the job, such as links.
    skipped: u64,
    #[serde(skip)]
    failed: u64,
}

struct Copier<'a> {
    dir: WorkDir,
    options: &'a FileOptions,
    /// The directories that are still to be copied, each with the local one that gets its entries.
    waiting: Vec<(WorkPath, PathBuf)>,
    copied: Copied,
}

/// Copies `path` into `to`, as `cp -r` does. It continues after an entry that cannot be copied, and fails at the end.
pub(super) async fn run(
    globals: &Globals,
    mut dir: WorkDir,
    path: &WorkPath,
    to: &Path,
    options: &FileOptions,
) -> CommandResult {
    let listing = dir.list(path).await?;
    fs::create_dir_all(to).map_err(|error| Failure::of_file(to, error))?;
    let mut copier = Copier { dir, options, waiting: Vec::new(), copied: Copied::default() };
    if matches!(&listing.entries[..], [entry] if entry.path == path.as_str()) {
        copier.file(path, to).await?;
    } else {
        let to = if path.as_str().is_empty() { to.to_owned() } else { create_directory(to, path)? };
        copier.entries(path, &listing.entries, &to).await?;
        while let Some((path, to)) = copier.waiting.pop() {
            match copier.dir.list(&path).await {
                Ok(listing) => copier.entries(&path, &listing.entries, &to).await?,
                Err(failure) => copier.note(failure)?,
            }
        }
        if copier.dir.is_trimmed {
            copier.note(Failure::not_found(TRIMMED))?;
        }
    }
    let Copied { files, bytes, failed, .. } = copier.copied;
    let plural = if files == 1 { "" } else { "s" };
    let summary = format!("copied {files} file{plural} ({}) to {}", show::size(bytes), to.display());
    if failed > 0 {
        return Err(Failure::failed(format!("the copy is incomplete: {summary}")));
    }
    show::result(globals, &copier.copied, summary)
}

impl Copier<'_> {
    async fn entries(&mut self, parent: &WorkPath, entries: &[WorkFile], to: &Path) -> Result<(), Failure> {
        for entry in entries {
            if let Err(failure) = self.entry(parent, entry, to).await {
                self.note(failure)?;
            }
        }
        Ok(())
    }

    async fn entry(&mut self, parent: &WorkPath, entry: &WorkFile, to: &Path) -> Result<(), Failure> {
        let (name, description) = (shown(&entry.path), entry.kind.description());
        match entry.kind {
            WorkFileKind::File => self.file(&child_of(parent, entry)?, to).await?,
            WorkFileKind::Directory => {
                let path = child_of(parent, entry)?;
                let local = create_directory(to, &path)?;
                self.waiting.push((path, local));
            }
            WorkFileKind::Link | WorkFileKind::Special | WorkFileKind::Foreign | WorkFileKind::Secret => {
                eprintln!("metactl: skipped {name}: it is {description}");
                self.copied.skipped += 1;
            }
            WorkFileKind::MaskedName | WorkFileKind::InvalidName => {
                return Err(Failure::new(CONFLICT, format!("cannot copy {name}: it is {description}")));
            }
        }
        Ok(())
    }

    /// Reports a failure that concerns one entry, and returns any other.
    fn note(&mut self, failure: Failure) -> Result<(), Failure> {
        if !matches!(failure.code, CONFLICT | NOT_FOUND | USAGE) {
            return Err(failure);
        }
        eprintln!("metactl: {}", show::one_line(&failure.to_string()));
        self.copied.failed += 1;
        Ok(())
    }

    async fn file(&mut self, path: &WorkPath, to: &Path) -> Result<(), Failure> {
        let target = to.join(path.split().1);
        let exists = || Failure::new(CONFLICT, format!("{target:?} exists: pass --overwrite to replace it"));
        if !self.options.overwrite && target.symlink_metadata().is_ok() {
            return Err(exists());
        }
        let partial = tempfile::Builder::new().prefix(".metactl-").suffix(".part").tempfile_in(to);
        let mut partial = partial.map_err(|error| Failure::of_file(to, error))?;
        self.dir.download(path, self.options.masked, &mut partial).await?;
        let kept = if self.options.overwrite {
            partial.persist(&target)
        } else {
            partial.persist_noclobber(&target)
        };
        let file = kept.map_err(|failed| match failed.error.kind() {
            ErrorKind::AlreadyExists => exists(),
            _ => Failure::of_file(&target, failed.error),
        })?;
        self.copied.files += 1;
        self.copied.bytes += file.metadata()?.len();
        Ok(())
    }
}

/// Returns the directory in `to` that has the last name of `path`.
fn create_directory(to: &Path, path: &WorkPath) -> Result<PathBuf, Failure> {
    let local = to.join(path.split().1);
    match fs::DirBuilder::new().mode(0o700).create(&local) {
        Ok(()) => Ok(local),
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(Failure::of_file(&local, error)),
        Err(_) if local.symlink_metadata().is_ok_and(|found| found.is_dir()) => Ok(local),
        Err(_) => Err(Failure::new(CONFLICT, format!("{local:?} exists, and is a link or not a directory"))),
    }
}
