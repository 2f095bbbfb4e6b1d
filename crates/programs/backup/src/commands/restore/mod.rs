//! Implements `metactl backup restore`: verifies a backup, and restores its snapshot, its packages or both.
//!
//! Packages are written into work directories instead of uploaded, because no node can register in a frozen cluster.
//! They are therefore in place before the first restored job starts.

mod local_nodes;
mod work_dir;

use std::{
    fs::File,
    io::{self, BufWriter, Seek as _},
    path::{Path, PathBuf},
};

use clap::{ArgGroup, Args};
use ctl_client::{
    cli::Globals,
    exit::{CommandResult, FAILED, Failure, OK},
    local::metastored::ReplicaFlags,
    show,
};

use self::local_nodes::LocalNodes;
use super::Source;
use crate::{
    reader::{Named, Reader},
    storage::at,
};

const ABOUT: &str = "\
For a cluster that metactl cluster install has set up, use metactl cluster restore instead.

Stop the cluster first. Restore the store on one replica with --config or --set, and the packages on at least one node
with --work-dir. If these are different hosts, run the command on each with the same backup. The other replicas start
with empty data directories, and the other nodes fetch the packages.

The snapshot of a backup that is encrypted or in S3 needs space in TMPDIR while the store is restored.

For a cluster that start-cluster.sh runs, use start-cluster.sh --restore BACKUP. It takes a local backup that is not
encrypted, which metactl backup copy makes from any other.";

/// The flags of `backup restore`.
#[derive(Debug, Args)]
#[command(after_help = ABOUT)]
#[command(group = ArgGroup::new("target").required(true).multiple(true).args(["config", "sets", "work_dirs"]))]
pub struct Restore {
    #[command(flatten)]
    source: Source,
    #[command(flatten)]
    replica: ReplicaFlags,
    /// The work-dir of a stopped node, which receives all packages. May be repeated.
    #[arg(long = "work-dir", value_name = "DIR")]
    work_dirs: Vec<PathBuf>,
    /// Accept a --work-dir although the configs on this host give their nodes other directories.
    #[arg(long)]
    force: bool,
}

impl Restore {
    pub(crate) fn run(self, globals: &Globals) -> CommandResult {
        let backup = self.source.open()?;
        let mut warnings = Vec::new();
        if !self.force && !self.work_dirs.is_empty() {
            let nodes = LocalNodes::find(&self.replica);
            for dir in &self.work_dirs {
                warnings.extend(nodes.check(dir)?);
            }
        }
        self.work_dirs.iter().try_for_each(|dir| work_dir::check_stopped(dir))?;
        let (index, has_store) = (&backup.index, self.replica.names_a_replica());
        let snapshot = verify(&backup, has_store)?;
        // The store comes first: if its directory is not empty, this may be the wrong host.
        let (summary, next_steps) =
            snapshot.map(|it| self.restore_store(it)).transpose()?.unwrap_or_default();
        for dir in &self.work_dirs {
            work_dir::restore(&backup, dir).map_err(|failure| match has_store {
                true => failure.with_note("the store is restored: repeat the command with only --work-dir"),
                false => failure,
            })?;
        }
        index.print(globals, &backup.location, "is intact")?;
        if !globals.json() {
            summary.lines().try_for_each(show::line)?;
            for dir in &self.work_dirs {
                show::line(format_args!("restored {} packages to {}", index.packages.len(), dir.display()))?;
            }
        }
        if self.work_dirs.is_empty() && !index.packages.is_empty() {
            eprintln!(
                "this command restored no packages; unless that is done, run on one node's host: metactl backup \
                 restore {} --work-dir DIR{}",
                backup.location,
                if index.encrypted.is_some() { " --identity FILE" } else { "" }
            );
        }
        warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
        eprint!("{next_steps}");
        Ok(OK)
    }

    /// Runs `metastored restore`, and returns its stdout and stderr. Its next steps apply only after the packages.
    fn restore_store(&self, snapshot: Snapshot) -> Result<(String, String), Failure> {
        let output = match snapshot {
            Snapshot::Stored(path) => self.replica.restore(&path, std::process::Command::output)?,
            Snapshot::Temporary(file) => {
                self.replica.restore(Path::new("/proc/self/fd/0"), |command| command.stdin(file).output())?
            }
        };
        let [out, err] =
            [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        if output.status.success() {
            return Ok((out, err));
        }
        let code = output.status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(FAILED);
        Err(Failure::new(
            code,
            match err.trim().trim_start_matches("metastored: ") {
                "" => format!("metastored restore failed: {}", output.status),
                cause => show::one_line(cause),
            },
        ))
    }
}

/// The snapshot as a file that `metastored restore` can read.
enum Snapshot {
    Stored(PathBuf),
    /// A file without a name, so that not even SIGKILL leaves decrypted data behind.
    Temporary(File),
}

/// Verifies the whole backup, and returns its snapshot if it is `needed`.
fn verify(backup: &Reader, needed: bool) -> Result<Option<Snapshot>, Failure> {
    let stored = backup.plain_snapshot();
    if !needed || stored.is_some() {
        backup.verify(&mut io::sink())?;
        return Ok(stored.filter(|_| needed).map(|path| Snapshot::Stored(path.as_ref().to_owned())));
    }
    let name = PathBuf::from(format!("a temporary file in {} (TMPDIR)", std::env::temp_dir().display()));
    let mut copy = Named(BufWriter::new(tempfile::tempfile().map_err(at(&name))?), &name);
    backup.verify(&mut copy)?;
    let mut file = copy.0.into_inner().map_err(at(&name))?;
    file.rewind().map_err(at(&name))?;
    Ok(Some(Snapshot::Temporary(file)))
}
