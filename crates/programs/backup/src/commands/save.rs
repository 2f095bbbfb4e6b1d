//! Implements `metactl backup save`: takes a snapshot, and adds the files of the packages that it names.
//!
//! Nothing prevents the removal of a package between the snapshot and its download. The backup then starts again from
//! a newer snapshot, and reuses the files that it has.
//!
//! Files are streamed, so a save needs no temporary file, and its memory does not grow with their size. A transfer fails
//! when it receives nothing for 60 s. That of a package file is first resumed, with five requests in all.

use std::io::{self, Read};

use bytes::{Buf as _, Bytes};
use clap::Args;
use ctl_client::{
    cli::Globals,
    client::{Dispatchers, Downloads, PackageFile},
    exit::{CommandResult, Failure},
    show,
    store::{
        Store,
        snapshot::{Download, Format},
    },
};
use etcd_api::snapshot::Summary;
use kv_client::TypedKey as _;
use kv_types::Revision;
use package_files::{FileEntry, Manifest};
use records::{
    Scope,
    keys::{FrozenKey, ManifestKey},
};

use super::{Target, write_one};
use crate::{
    format::{Index, Missing, PackageEntry},
    inventory::{self, Inventory, is_obsolete},
    reader::copy_snapshot,
    storage::Location,
    writer::{Draft, Writer},
};

const ABOUT: &str = "\
The backup is a new subdirectory, which is listed only once it is complete. It shares the package files that an earlier
backup has; the others are downloaded through a dispatcher. A secured cluster requires an admin.";

/// Maximum number of snapshots for one backup.
const MAX_ATTEMPTS: u32 = 5;

/// The flags of `backup save`, which `backup schedule` shares.
#[derive(Debug, Args)]
#[command(after_help = ABOUT)]
pub struct Save {
    #[command(flatten)]
    pub(super) target: Target,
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
    pub(crate) async fn run(self, globals: &Globals) -> CommandResult {
        write_one(globals, &self.target, async |writer| self.save(globals, writer, false).await).await
    }

    /// Saves one backup, and returns its location and its index.
    pub(super) async fn save(
        &self,
        globals: &Globals,
        writer: &mut Writer,
        scheduled: bool,
    ) -> Result<(Location, Index), Failure> {
        let mut number = 1;
        loop {
            let (earlier, store) = (writer.entries()?, Store::connect(globals).await?);
            globals.client().sync_clock().await;
            let created_ms = show::now_ms();
            let mut draft = writer.draft(created_ms)?;
            let attempt = Attempt {
                globals,
                store,
                allow_missing: self.allow_missing_packages,
                is_last: number == MAX_ATTEMPTS,
                dispatchers: None,
            };
            match Box::pin(attempt.run(&mut draft)).await? {
                Outcome::Complete(mut index) => {
                    index.follow(&earlier);
                    return draft.publish(Index { created_ms, scheduled, ..*index });
                }
                Outcome::Outdated(failure) if number == MAX_ATTEMPTS => {
                    return Err(failure.with_note(&format!("gave up after {MAX_ATTEMPTS} snapshots")));
                }
                Outcome::Outdated(failure) => {
                    eprintln!("{}; taking a new snapshot", show::one_line(&failure.to_string()));
                }
            }
            number += 1;
        }
    }
}

/// Builds a backup from one snapshot.
struct Attempt<'a> {
    globals: &'a Globals,
    store: Store,
    allow_missing: bool,
    is_last: bool,
    /// Looked up at the first download, because a backup without new files needs no dispatcher.
    dispatchers: Option<Dispatchers>,
}

impl Attempt<'_> {
    async fn run(mut self, draft: &mut Draft<'_>) -> Result<Outcome, Failure> {
        let (store, snapshot_bytes) = self.add_snapshot(draft).await?;
        // The upload of the snapshot may have outlasted the login.
        self.store = Store::connect(self.globals).await?;
        let inventory = match Inventory::collect(&self.store, store.revision).await {
            Err(failure) if failure.is_compacted() => return Ok(Outcome::Outdated(failure)),
            collected => collected?,
        };
        let (mut packages, mut missing, mut outdated) = (Vec::new(), inventory.unreadable, None);
        if let Some(Missing { package, reason }) = missing.first().filter(|_| !self.allow_missing) {
            return Err(incomplete(package, Failure::failed(reason)));
        }
        let mut progress = show::Progress::new();
        for package in inventory.packages {
            let name = package.id.to_string();
            if progress.is_live() {
                progress.status(format!("saving {name}"));
            }
            let manifest = self.manifest(&package, store.revision).await?;
            let Err(failure) = self.add_package(draft, &package, manifest).await else {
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
        let index = Index { store, snapshot_bytes, packages, missing, ..Index::default() };
        Ok(outdated.map_or_else(|| Outcome::Complete(Box::new(index)), Outcome::Outdated))
    }

    /// Streams a snapshot into the draft, and returns its summary and its size.
    async fn add_snapshot(&self, draft: &Draft<'_>) -> Result<(Summary, u64), Failure> {
        // A replica serves snapshots from its local state. This linearizable read ensures that the state is current.
        ctl_client::client::load_from(&self.store, Scope::default().and_all::<FrozenKey>()).await?;
        let mut download = Download::start(&self.store, Some(Format::Native)).await?;
        let (chunk, size) = (download.next().await?.unwrap_or_default(), download.size);
        let mut output = draft.snapshot(size);
        let location = output.location.clone();
        let summary =
            copy_snapshot(&location, Chunks { download, chunk, location: &location }, size, &mut output)?;
        output.finish()?;
        Ok((summary, size))
    }

    /// Reads a manifest, and reconnects once: a long transfer may have outlasted the login or the replica.
    async fn manifest(
        &mut self,
        package: &PackageEntry,
        revision: Revision,
    ) -> Result<Option<Manifest>, Failure> {
        if let Ok(manifest) = inventory::manifest(&self.store, package, revision).await {
            return Ok(manifest);
        }
        self.store = Store::connect(self.globals).await?;
        inventory::manifest(&self.store, package, revision).await
    }

    async fn add_package(
        &mut self,
        draft: &mut Draft<'_>,
        package: &PackageEntry,
        manifest: Option<Manifest>,
    ) -> Result<(), Failure> {
        let key = ManifestKey { digest: package.manifest.to_string() }.encode();
        let manifest = manifest.ok_or_else(|| Failure::failed(format!("{key} is missing or damaged")))?;
        let lacking = draft.reuse_files(&manifest).await?;
        if !lacking.is_empty() {
            self.download(draft, package, &lacking).await?;
        }
        draft.add_manifest(&manifest).await
    }

    async fn download(
        &mut self,
        draft: &mut Draft<'_>,
        package: &PackageEntry,
        files: &[&FileEntry],
    ) -> Result<(), Failure> {
        let dispatchers = match &self.dispatchers {
            Some(dispatchers) => dispatchers,
            None => self.dispatchers.insert(self.globals.client().dispatchers().await?),
        };
        let hashes: Vec<_> = files.iter().map(|file| file.blake3.to_string()).collect();
        // With `op`, a package that is being removed is served too.
        let (package, op) = (&package.id, Some(package.op.as_str()));
        let wanted: Vec<_> = (files.iter().zip(&hashes))
            .map(|(file, hash)| PackageFile { package, op, path: &file.path, size: file.size, hash })
            .collect();
        let mut downloads = Downloads::new(dispatchers, &wanted);
        for file in files {
            draft.add_file(file, async |output| downloads.next_into(output).await).await?;
        }
        Ok(())
    }
}

/// A snapshot's stream as a blocking reader.
struct Chunks<'a> {
    download: Download<'a>,
    /// The unread bytes of the last chunk.
    chunk: Bytes,
    location: &'a Location,
}

impl Read for Chunks<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            match self.location.wait(self.download.next()).flatten().map_err(io::Error::other)? {
                Some(chunk) => self.chunk = chunk,
                None => return Ok(0),
            }
        }
        (&mut self.chunk).reader().read(buffer)
    }
}

fn incomplete(package: &str, failure: Failure) -> Failure {
    failure
        .with_context(&format!("failed to back up package {package}"))
        .with_note("no backup was saved; --allow-missing-packages saves one without this package")
}
