//! Implements `metactl backup`. Each subcommand has a module with its flags; this one has the arguments that they share.

mod copy;
mod restore;
mod save;
mod schedule;
mod verify;

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use ctl_client::{
    cli::Globals,
    exit::{CommandResult, Failure, OK},
    show,
};
use futures_util::future::LocalBoxFuture;
use server_runtime::Shutdown;
use tokio_util::sync::CancellationToken;

use self::{copy::CopyBackup, restore::Restore, save::Save, schedule::Schedule, verify::Verify};
use crate::{
    catalog::{self, Entry},
    encryption::{IdentityFlags, RecipientFlags, Recipients},
    format,
    reader::Reader,
    storage::Location,
    writer::Writer,
};

const EXAMPLES: &str = "Examples:
  metactl backup save /var/backups/metastore
  metactl backup schedule /var/backups/metastore --every 1h --keep 24 --keep-daily 7 --listen-metrics 127.0.0.1:9479
  metactl backup list /var/backups/metastore
  metactl backup verify /var/backups/metastore              the newest backup in the directory
  metactl backup restore /var/backups/metastore --config replica.toml --work-dir /var/lib/metastore/jobmaster-1/work
  metactl backup save s3://backups/metastore --recipient age1...
  metactl backup verify s3://backups/metastore --identity backup.key

A backup contains every value, password hash and package file. It is encrypted only if it has a recipient.
S3 is configured by the AWS_* variables, such as AWS_ACCESS_KEY_ID, AWS_REGION and AWS_ENDPOINT_URL, or by AWS_PROFILE.";

/// Save, verify and restore backups of the store and its packages.
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub enum Backup {
    /// Add a backup to a directory or a bucket while the cluster keeps serving.
    Save(Save),
    /// Save backups at an interval and delete the oldest, until stopped.
    Schedule(Schedule),
    /// List the backups in a directory or a bucket, without verifying their content. Needs no identity.
    List {
        /// Directory of backups, or s3://BUCKET/PREFIX.
        directory: PathBuf,
    },
    /// Verify every byte of a backup. Needs no cluster.
    Verify(Verify),
    /// Restore a backup into the directories of a stopped replica and of stopped nodes.
    Restore(Restore),
    /// Copy a backup to another directory or bucket, and decrypt or encrypt it on the way. Needs no cluster.
    Copy(CopyBackup),
}

/// The arguments that select a backup to read.
#[derive(Debug, Args)]
pub struct Source {
    /// A backup, or a directory of backups to use the newest. Either may be an s3:// URL.
    backup: PathBuf,
    #[command(flatten)]
    identities: IdentityFlags,
}

impl Source {
    fn open(&self) -> Result<Reader, Failure> {
        self.open_at(&self.backup)
    }

    /// Opens the backup at a path or a URL with these identities.
    pub fn open_at(&self, backup: &Path) -> Result<Reader, Failure> {
        Reader::open(&Location::parse(backup, CancellationToken::new())?, self.identities.load()?)
    }

    /// The argument in a form that does not depend on the working directory. Fails for an invalid URL.
    pub fn absolute(&self) -> Result<PathBuf, Failure> {
        let location = Location::parse(&self.backup, CancellationToken::new())?;
        match location.in_bucket() {
            Some(_) => Ok(location.to_string().into()),
            None => std::path::absolute(&self.backup).map_err(|error| Failure::of_file(&self.backup, error)),
        }
    }
}

/// The arguments that say where to write backups, and for whom.
#[derive(Debug, Args)]
struct Target {
    /// Directory of backups, which is created if necessary, or s3://BUCKET/PREFIX.
    directory: PathBuf,
    #[command(flatten)]
    recipients: RecipientFlags,
}

impl Target {
    fn load(&self, shutdown: &Shutdown) -> Result<(Location, Option<Recipients>), Failure> {
        Ok((Location::parse(&self.directory, shutdown.token())?, self.recipients.load()?))
    }
}

/// Writes one backup with `write`, and prints it. A signal abandons it.
async fn write_one(
    globals: &Globals,
    target: &Target,
    write: impl AsyncFnOnce(&mut Writer) -> Result<(Location, format::Index), Failure>,
) -> CommandResult {
    let shutdown = Shutdown::on_signals(server_runtime::shutdown::GRACE)?;
    let (location, recipients) = target.load(&shutdown)?;
    let mut writer = Writer::open(&location, recipients)?;
    let (backup, index) = match shutdown.token().run_until_cancelled(Box::pin(write(&mut writer))).await {
        Some(Ok(written)) => written,
        Some(Err(failure)) if !shutdown.token().is_cancelled() => return Err(failure),
        _ => return Err(Failure::failed("interrupted; no backup was saved")),
    };
    index.print(globals, &backup, "saved")?;
    if let Err(failure) = writer.sweep() {
        eprintln!("warning: failed to delete unused files: {failure}");
    }
    Ok(OK)
}

impl Backup {
    /// False for the commands that work on stored backups only.
    pub fn needs_cluster(&self) -> bool {
        matches!(self, Self::Save(_) | Self::Schedule(_))
    }

    /// Runs the command. It blocks on storage, so the runtime needs a worker thread for connections and signals.
    pub fn run(self, globals: &Globals) -> LocalBoxFuture<'_, CommandResult> {
        // A boxed future is compiled in this crate, and not in the one that awaits it.
        Box::pin(self.execute(globals))
    }

    async fn execute(self, globals: &Globals) -> CommandResult {
        match self {
            Self::Save(save) => save.run(globals).await,
            Self::Schedule(schedule) => schedule.run(globals).await,
            Self::List { directory } => {
                list(globals, &Location::parse(&directory, CancellationToken::new())?)
            }
            Self::Verify(verify) => verify.run(globals),
            Self::Restore(restore) => restore.run(globals),
            Self::Copy(copy) => copy.run(globals).await,
        }
    }
}

fn list(globals: &Globals, directory: &Location) -> CommandResult {
    let (mut objects, mut rows) = (Vec::new(), Vec::new());
    for Entry { location, name, index } in catalog::entries(directory)? {
        let index = match index {
            Ok(index) => index,
            Err(failure) => {
                eprintln!("warning: {}", show::one_line(&failure.to_string()));
                continue;
            }
        };
        objects.push(index.to_json(&location));
        rows.push(vec![
            name,
            index.age_ms(show::now_ms()).map_or_else(|| "future".to_owned(), |_| show::age(index.created_ms)),
            if index.scheduled { "schedule" } else { "save" }.to_owned(),
            index.store.cluster_id.clone(),
            index.store.revision.to_string(),
            index.package_count().to_string(),
            index.missing_count().to_string(),
            show::size(index.snapshot_bytes.saturating_add(index.package_bytes)),
            if index.encrypted.is_some() { "yes" } else { "no" }.to_owned(),
        ]);
    }
    let columns = ["backup", "age", "by", "cluster", "revision", "packages", "missing", "size", "encrypted"];
    show::rows(globals, &objects, &columns, &rows)
}
