//! Implements `metactl backup restore`: verifies a backup, and restores its snapshot, its packages or both.
//!
//! Packages are written into work directories instead of uploaded, because no node can register in a frozen cluster.
//! They are therefore in place before the first restored job starts.

use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args};

use super::{
    directory,
    format::{self, SNAPSHOT},
    work_dir,
};
use crate::{
    cli::Globals,
    commands::snapshot::ReplicaFlags,
    exit::{CommandResult, FAILED, Failure, OK},
    show,
};

const ABOUT: &str = "\
Stop the cluster first. Restore the store on one replica with --config or --set, and the packages on at least one node
with --work-dir. If these are different hosts, run the command on each with the same backup. The other replicas start
with empty data directories, and the other nodes fetch the packages.

For a cluster that start-cluster.sh runs, use start-cluster.sh --restore BACKUP.";

/// The flags of `backup restore`.
#[derive(Debug, Args)]
#[command(after_help = ABOUT)]
#[command(group = ArgGroup::new("target").required(true).multiple(true).args(["config", "sets", "work_dirs"]))]
pub struct Restore {
    /// A backup, or a directory of backups to restore the newest.
    backup: PathBuf,
    #[command(flatten)]
    replica: ReplicaFlags,
    /// The work-dir of a stopped node, which receives all packages. May be repeated.
    #[arg(long = "work-dir", value_name = "DIR")]
    work_dirs: Vec<PathBuf>,
}

impl Restore {
    pub fn run(self, globals: &Globals) -> CommandResult {
        let backup = directory::resolve(&self.backup)?;
        self.work_dirs.iter().try_for_each(|dir| work_dir::check_stopped(dir))?;
        let index = format::verify(&backup)?;
        // The store comes first: if its directory is not empty, this may be the wrong host.
        let has_store = self.replica.names_a_replica();
        let (summary, next_steps) = if has_store { self.restore_store(&backup)? } else { Default::default() };
        for dir in &self.work_dirs {
            work_dir::restore(&backup, &index.packages, dir).map_err(|failure| match has_store {
                true => failure.with_note("the store is restored: repeat the command with only --work-dir"),
                false => failure,
            })?;
        }
        index.print(globals, &backup, "is intact")?;
        if !globals.json() {
            summary.lines().try_for_each(show::line)?;
            for dir in &self.work_dirs {
                show::line(format_args!("restored {} packages to {}", index.packages.len(), dir.display()))?;
            }
        }
        if self.work_dirs.is_empty() && !index.packages.is_empty() {
            eprintln!(
                "this command restored no packages; unless that is done, run on one node's host: metactl backup \
                 restore {} --work-dir DIR",
                backup.display()
            );
        }
        eprint!("{next_steps}");
        Ok(OK)
    }

    /// Runs `metastored restore`, and returns its stdout and stderr. Its next steps apply only after the packages.
    fn restore_store(&self, backup: &Path) -> Result<(String, String), Failure> {
        let output = self.replica.restore(&backup.join(SNAPSHOT), std::process::Command::output)?;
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
