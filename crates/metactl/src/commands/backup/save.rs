//! Implements `metactl backup save`: takes a snapshot, and adds the files of the packages that it names.
//!
//! Nothing prevents the removal of a package between the snapshot and its download. The backup then starts again from
//! a newer snapshot, and reuses the files that it has.

use std::{
    collections::HashMap,
    fs, io,
    path::{Path, PathBuf},
};

use clap::Args;
use icp_store::{Digest, FileEntry};
use process_kit::{Shutdown, shutdown::GRACE};
use records::{Scope, keys::FrozenKey};

use super::{
    directory::Writer,
    format::{self, Index, Missing, Package, SNAPSHOT, at, create_file, file_path, sync, verify_file},
    inventory::{Inventory, is_obsolete},
};
use crate::{
    cli::Globals,
    client::{Dispatchers, PackageFile},
    commands::snapshot,
    exit::{CONFLICT, CommandResult, Failure, OK},
    show,
    store::Store,
};

const ABOUT: &str = "\
The backup is a new subdirectory, which appears only once it is complete. Package files that an earlier backup in the
directory has are hard-linked; the others are downloaded through a dispatcher. A secured cluster requires an admin.";

/// Maximum number of snapshots for one backup.
const MAX_ATTEMPTS: u32 = 5;

/// The flags of `backup save`, which `backup schedule` shares.
#[derive(Debug, Args)]
#[command(after_help = ABOUT)]
pub struct Save {
    /// Directory of backups. It is created if necessary.
    pub directory: PathBuf,
    /// Leave out packages whose files are unavailable, such as LOST ones, instead of failing. The backup lists them.
    #[arg(long)]
    allow_missing_packages: bool,
}

/// The outcome of one attempt.
enum Outcome {
    Complete(Box<Index>),
    /// The cluster has changed since the snapshot, so a newer snapshot may succeed.
    Outdated(Failure),
}

impl Save {
    pub async fn run(self, globals: &Globals) -> CommandResult {
        let shutdown = Shutdown::on_signals(GRACE)?;
        let writer = Writer::lock(&self.directory)?;
        let (path, index) = tokio::select! {
            saved = Box::pin(self.save(globals, &writer, false)) => saved?,
            () = shutdown.begun() => return Err(Failure::failed("interrupted; no backup was saved")),
        };
        index.print(globals, &path, "saved")?;
        Ok(OK)
    }

    /// Saves one backup, and returns its path and its index.
    pub async fn save(
        &self,
        globals: &Globals,
        writer: &Writer,
        scheduled: bool,
    ) -> Result<(PathBuf, Index), Failure> {
        let (mut earlier, mut number) = (writer.backups()?, 1);
        loop {
            let staged = writer.stage(number)?;
            let attempt = Attempt {
                globals,
                store: Store::connect(globals).await?,
                staged: &staged,
                earlier: &earlier,
                allow_missing: self.allow_missing_packages,
                is_last: number == MAX_ATTEMPTS,
                dispatchers: None,
                present: HashMap::new(),
            };
            match attempt.run(scheduled).await? {
                Outcome::Complete(index) => return Ok((writer.publish(&staged, &index)?, *index)),
                Outcome::Outdated(failure) if number == MAX_ATTEMPTS => {
                    return Err(failure.with_note(&format!("gave up after {MAX_ATTEMPTS} snapshots")));
                }
                Outcome::Outdated(failure) => {
                    eprintln!("{}; taking a new snapshot", show::one_line(&failure.to_string()));
                }
            }
            let outdated = staged.join(SNAPSHOT);
            fs::remove_file(&outdated).map_err(at(&outdated))?;
            earlier.insert(0, staged);
            number += 1;
        }
    }
}

/// Builds a backup from one snapshot.
struct Attempt<'a> {
    globals: &'a Globals,
    store: Store,
    staged: &'a Path,
    /// The backups and earlier attempts whose files may be reused.
    earlier: &'a [PathBuf],
    allow_missing: bool,
    is_last: bool,
    /// Looked up at the first download, because a backup without new files needs no dispatcher.
    dispatchers: Option<Dispatchers>,
    /// The sizes of the verified files in `staged`.
    present: HashMap<Digest, u64>,
}

impl Attempt<'_> {
    async fn run(mut self, scheduled: bool) -> Result<Outcome, Failure> {
        let created_ms = show::now_ms();
        // A replica serves snapshots from its local state. This linearizable read ensures that the state is current.
        crate::client::load_from(&self.store, Scope::default().and_all::<FrozenKey>()).await?;
        let path = self.staged.join(SNAPSHOT);
        let mut file = create_file(&path)?;
        snapshot::receive(&self.store, Some(snapshot::Format::Native), &mut file, &path).await?;
        file.sync_all().map_err(at(&path))?;
        let snapshot_bytes = file.metadata().map_err(at(&path))?.len();
        let store = snapshot::read(&path)?;
        let inventory = match Inventory::collect(&self.store, store.revision, self.staged).await {
            Err(failure) if failure.is_compacted() => return Ok(Outcome::Outdated(failure)),
            collected => collected?,
        };
        let (mut packages, mut missing, mut outdated) = (Vec::new(), inventory.unreadable, None);
        if let Some(Missing { package, reason }) = missing.first().filter(|_| !self.allow_missing) {
            return Err(incomplete(package, Failure::failed(reason)));
        }
        let mut progress = show::Progress::new();
        for package in inventory.packages {
            let name = package.unit.to_string();
            if progress.is_live() {
                progress.status(format!("saving {name}"));
            }
            let Err(failure) = self.add_package(&package).await else {
                packages.push(package);
                continue;
            };
            if failure.is_about_access() || failure.is_about_file() {
                return Err(failure.with_context(&format!("failed to back up package {name}")));
            }
            // Continue with the other packages, so that the next attempt has little left to download.
            if !self.is_last && is_obsolete(&self.store, &package).await? {
                outdated = Some(Failure::failed(format!("package {name} was removed during the backup")));
            } else if self.allow_missing {
                missing.push(Missing { package: name, reason: failure.to_string() });
            } else {
                return Err(incomplete(&name, failure));
            }
        }
        let package_bytes = self.present.values().sum();
        let index = Index { created_ms, scheduled, store, snapshot_bytes, package_bytes, packages, missing };
        Ok(outdated.map_or_else(|| Outcome::Complete(Box::new(index)), Outcome::Outdated))
    }

    async fn add_package(&mut self, package: &Package) -> Result<(), Failure> {
        for file in package.read_manifest(self.staged)?.files() {
            if self.present.contains_key(&file.blake3) {
                continue;
            }
            let path = file_path(self.staged, file);
            if !self.reuse(file)
                && let Err(failure) = self.download(package, file, &path).await
            {
                // Another package may have the same file.
                let _ = fs::remove_file(&path);
                return Err(failure);
            }
            sync(&path)?;
            self.present.insert(file.blake3, file.size);
            // Hashing blocks, so let a signal be handled between files.
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Links an intact file from an earlier backup, or copies it on a file system without hard links.
    fn reuse(&self, file: &FileEntry) -> bool {
        let to = file_path(self.staged, file);
        self.earlier.iter().any(|backup| {
            let from = file_path(backup, file);
            let copy = || -> Result<u64, Failure> {
                Ok(io::copy(&mut format::open(&from)?, &mut create_file(&to)?)?)
            };
            let is_taken = fs::hard_link(&from, &to).is_ok() || copy().is_ok();
            let is_intact = is_taken && verify_file(self.staged, file).is_ok();
            if !is_intact {
                let _ = fs::remove_file(&to);
            }
            is_intact
        })
    }

    async fn download(&mut self, package: &Package, file: &FileEntry, to: &Path) -> Result<(), Failure> {
        let dispatchers = match &self.dispatchers {
            Some(dispatchers) => dispatchers,
            None => self.dispatchers.insert(self.globals.client().dispatchers().await?),
        };
        create_file(to)?;
        let hash = file.blake3.to_string();
        let wanted =
            PackageFile { unit: &package.unit, op: None, path: &file.path, size: file.size, hash: &hash };
        match dispatchers.download(&wanted, to).await {
            // The package is being removed. Earlier releases reject `op`, so it is sent only now.
            Err(failure) if failure.code == CONFLICT => {
                dispatchers.download(&PackageFile { op: Some(&package.op), ..wanted }, to).await
            }
            downloaded => downloaded,
        }
    }
}

fn incomplete(package: &str, failure: Failure) -> Failure {
    failure
        .with_context(&format!("failed to back up package {package}"))
        .with_note("no backup was saved; --allow-missing-packages saves one without this package")
}
