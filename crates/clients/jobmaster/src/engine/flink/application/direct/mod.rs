//! Starts the JVM of an application's process without Flink's scripts, which would first run four other JVMs.
//!
//! The node runs the scripts once for each installation and size of process, up to the point where they would start the
//! JVM, and keeps that [`command`]. It also keeps a class data [`archive`] of each installation. Later jobs of any user
//! execute both, so neither is made with a run's code, options or variables.
//!
//! ```text
//! <work-dir>/flink-cache/<line>/<fingerprint of the installation>/
//!   <hash of the size>.json   a command
//!   classes.jsa               the archive
//! ```
//! Whenever the result might differ from that of the scripts ([`inputs`]), or cannot be had, the scripts start the process.

mod archive;
mod command;
mod inputs;

use std::collections::{BTreeMap, HashMap};
use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use client_runtime::blocking::blocking;
use job_guard::remove::remove_tree;
use job_guard::spec::Spec;
use records::JobId;
use records::record::Job;

pub(crate) use self::archive::keep_archives;
use self::command::Command;
pub(super) use self::inputs::files_below;
use super::{ApplicationSupport, Kind, Member};
use crate::config::NodeOptions;

const CACHE: &str = "flink-cache";
/// The most commands that are kept for one installation.
const MAX_COMMANDS: usize = 256;
/// How long the scripts start a process whose command could not be recorded. They report its cause.
const RETRY_AFTER: Duration = Duration::from_secs(300);

/// Serializes the recording of commands, so that processes that start together share one.
#[derive(Debug, Default)]
pub(crate) struct Launcher {
    /// For each [`Kind`], when the recording of a command has failed.
    failures: [tokio::sync::Mutex<HashMap<PathBuf, Instant>>; 2],
}

/// How to start one process.
pub(crate) struct DirectStart {
    command: Command,
    pub(super) archive: Option<PathBuf>,
}

impl DirectStart {
    /// Changes the spec of a script to that of the JVM which it would start.
    pub(super) fn replace_script(&self, spec: &mut Spec, options: &NodeOptions) {
        self.command.replace_script(spec, options);
        // First, so that the options of the run and of the installation win.
        spec.args.splice(..0, self.archive.iter().flat_map(|path| archive::jvm_options(path)));
    }

    /// Returns how many of the recorded arguments are the main class and its own. The script's arguments follow them.
    pub(super) fn main_words(&self) -> usize {
        self.command.args.iter().skip_while(|argument| *argument != "-classpath").skip(2).count()
    }
}

/// Returns how to start the process of a job directly, or `None` if the scripts must start it.
pub(crate) async fn prepare(
    options: &NodeOptions,
    support: &ApplicationSupport,
    id: &JobId,
    job: &Job,
) -> Option<DirectStart> {
    if !options.config.flink_direct_start {
        return None;
    }
    let found = async {
        let (kind, size) = (Kind::of(job), inputs::size_of(job)?);
        let cache = Cache::of(options, support, &Member::of(id, job).version).await?;
        let command = cache.command(options, support, kind, &size).await?;
        Ok::<_, String>(DirectStart { command, archive: Some(cache.archive()).filter(|path| path.is_file()) })
    };
    found.await.inspect_err(|reason| tracing::info!(reason, "starting the process with Flink's scripts")).ok()
}

/// The files of one installation in its present state.
struct Cache {
    home: PathBuf,
    dir: PathBuf,
}

impl Cache {
    async fn of(options: &NodeOptions, support: &ApplicationSupport, line: &str) -> Result<Self, String> {
        let home = support.installations.homes.get(line).ok_or("the node has no such installation")?.clone();
        let (options, lines) = (options.clone(), support.work_dir.join(CACHE).join(line));
        blocking(move || Ok(Self { dir: lines.join(inputs::fingerprint(&options, &home)?), home })).await
    }

    fn archive(&self) -> PathBuf {
        self.dir.join("classes.jsa")
    }

    /// Reads a command, or else records it.
    async fn command(
        &self,
        options: &NodeOptions,
        support: &ApplicationSupport,
        kind: Kind,
        size: &BTreeMap<String, String>,
    ) -> Result<Command, String> {
        let name = format!("{}.json", &blake3::hash(format!("{kind:?}{size:?}").as_bytes()).to_hex()[..32]);
        let path = self.dir.join(&name);
        let read = || {
            let path = path.clone();
            blocking(move || serde_json::from_slice::<Command>(&fs::read(path).ok()?).ok())
        };
        if let Some(command) = read().await {
            return Ok(command);
        }
        let mut failures = support.launcher.failures[kind as usize].lock().await;
        failures.retain(|_, at| at.elapsed() < RETRY_AFTER);
        if failures.contains_key(&path) {
            return Err("they have failed for the same settings before".into());
        }
        if let Some(command) = read().await {
            return Ok(command);
        }
        let recorded = Command::record(options, support, &self.home, kind, size).await;
        let command = recorded.inspect_err(|_| _ = failures.insert(path.clone(), Instant::now()))?;
        let (dir, text) = (self.dir.clone(), serde_json::json!(command).to_string());
        if let Err(error) = blocking(move || store_command(&dir, &name, &text)).await {
            tracing::warn!(path = %path.display(), %error, "failed to store the command of a Flink process");
        }
        Ok(command)
    }
}

/// Creates the directory of a fingerprint, and deletes those of the installation's earlier states.
fn create(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    // A job of another user opens the archive.
    dir.ancestors().take(3).try_for_each(|path| fs::set_permissions(path, Permissions::from_mode(0o711)))?;
    let all = fs::read_dir(dir.parent().unwrap_or(dir))?.flatten().map(|entry| entry.path());
    all.filter(|other| other != dir).try_for_each(|other| remove_tree(&other))
}

fn store_command(dir: &Path, name: &str, text: &str) -> io::Result<()> {
    create(dir)?;
    let entries =
        fs::read_dir(dir)?.flatten().filter(|entry| entry.path().extension().is_some_and(|it| it == "json"));
    let mut commands: Vec<_> =
        entries.filter_map(|entry| Some((entry.metadata().ok()?.modified().ok()?, entry.path()))).collect();
    commands.sort();
    commands.iter().rev().skip(MAX_COMMANDS - 1).try_for_each(|(_, path)| fs::remove_file(path))?;
    // The installation's JVM options may have a password.
    atomic_file::replace(&dir.join(name), 0o600, |file| io::Write::write_all(file, text.as_bytes()))
}
