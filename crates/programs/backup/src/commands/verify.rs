//! Implements `metactl backup verify`: checks every byte of one backup, or that all backups can still be read.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read as _};

use clap::Args;
use ctl_client::{
    cli::Globals,
    exit::{CommandResult, Failure, OK},
    show,
};
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::Source;
use crate::{
    catalog,
    encryption::Identities,
    format::{ENCRYPTED, FILES, INDEX, Index, PACKAGE_LIST, SHARED, SNAPSHOT, blob_path},
    reader::Reader,
    storage::{Location, at, failure},
};

/// The flags of `backup verify`.
#[derive(Debug, Args)]
pub struct Verify {
    #[command(flatten)]
    source: Source,
    /// Only read the start of each file, but of every backup in the directory. This needs no identity, and finds files
    /// that are archived, or whose key or permissions are gone.
    #[arg(long)]
    readable: bool,
}

impl Verify {
    pub(crate) fn run(self, globals: &Globals) -> CommandResult {
        if self.readable {
            return check_readable(globals, &Location::parse(&self.source.backup, CancellationToken::new())?);
        }
        let backup = self.source.open()?;
        backup.verify(&mut io::sink())?;
        backup.index.print(globals, &backup.location, "is intact")?;
        Ok(OK)
    }
}

fn check_readable(globals: &Globals, location: &Location) -> CommandResult {
    let mut backups: Vec<_> = catalog::entries(location)?.into_iter().map(|entry| entry.location).collect();
    backups.extend(location.join(INDEX).exists()?.then(|| location.clone()));
    if backups.is_empty() {
        return Err(failure(location, "it contains no backup"));
    }
    let mut shared = BTreeMap::new();
    let problems: Vec<_> = backups
        .iter()
        .filter_map(|backup| Some((backup, probe_backup(backup, &mut shared).err()?)))
        .collect();
    for (backup, problem) in &problems {
        show::Progress::new().line(format!("{backup} cannot be restored: {problem}"));
    }
    if !problems.is_empty() {
        return Err(Failure::failed(format!(
            "{} of {} backups have a file that cannot be read",
            problems.len(),
            backups.len()
        )));
    }
    show::result(
        globals,
        &json!({ "readable": backups.len() }),
        format!("every file of {} backup(s) can be read", backups.len()),
    )
}

/// `shared` has the result for each file that backups in a bucket share.
fn probe_backup(backup: &Location, shared: &mut BTreeMap<String, Result<(), String>>) -> Result<(), Failure> {
    let index = Index::read(backup)?;
    let mut own = BTreeSet::from([SNAPSHOT.to_owned()]);
    if index.encrypted.is_some() {
        own = [SNAPSHOT, PACKAGE_LIST].map(|name| format!("{name}{ENCRYPTED}")).into();
    }
    if backup.in_bucket().is_none() {
        for part in backup.directories()? {
            let directory = backup.join(&part);
            let entries = std::fs::read_dir(&directory).and_then(Iterator::collect::<io::Result<Vec<_>>>);
            own.extend(
                entries
                    .map_err(at(&directory))?
                    .iter()
                    .map(|it| format!("{part}/{}", it.file_name().display())),
            );
        }
    }
    // A local backup has its own package files. If it is encrypted, their checksums show which it should have.
    own.extend(
        own.iter()
            .filter_map(|name| name.strip_suffix(".age.b3"))
            .map(|name| format!("{name}{ENCRYPTED}"))
            .collect::<Vec<_>>(),
    );
    if index.encrypted.is_none() && index.shared.is_none() {
        let reader = Reader::open(backup, Identities::default())?;
        for package in &index.packages {
            own.extend(
                reader.manifest(package)?.files().iter().map(|file| blob_path(FILES, &file.blake3, None)),
            );
        }
    }
    own.iter().try_for_each(|name| probe(backup, name))?;
    let blobs = backup.parent().join(SHARED);
    for name in catalog::shared_files(backup, &index)?.lines() {
        let result =
            shared.entry(name.to_owned()).or_insert_with(|| probe(&blobs, name).map_err(|it| it.to_string()));
        result.clone().map_err(Failure::failed)?;
    }
    Ok(())
}

fn probe(directory: &Location, name: &str) -> Result<(), Failure> {
    let location = directory.join(name);
    match (location.open()?, directory.in_bucket()) {
        ((_, 0), _) => Ok(()),
        (_, Some((bucket, prefix))) => bucket.probe(prefix, name),
        ((mut file, _), None) => file.read_exact(&mut [0]).map_err(at(&location)),
    }
}
