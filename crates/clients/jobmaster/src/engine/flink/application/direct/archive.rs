//! Keeps a class data archive of each installation, from which a JVM maps Flink's classes instead of loading them.
//!
//! The JVM of the plugin's `Training` writes it when it exits. That class runs a small cluster and a job of its own.
//!
//! This takes about 30 s of CPU time, when the node starts and after Flink, Java or `config.yaml` has
//! changed.

use std::collections::{BTreeMap, HashMap};
use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use client_runtime::blocking::blocking;
use tls_kit::ApplicationCredential;
use tokio::time::sleep;

use super::Cache;
use super::command::Command;
use crate::config::NodeOptions;
use crate::engine::flink::application::helper::{FlinkHelper, Task};
use crate::engine::flink::application::{ApplicationSupport, Kind, settings};
use crate::engine::flink::conf;
use crate::engine::flink::submission::configuration;
use crate::engine::launch::ANY_PEER_NAME;
use crate::engine::process::find_program;
use crate::sandbox::java_paths;

const TRAINING: &str = "metastore.flink.Training";
const OUTPUT: &str = "classes.jsa";
/// The interval at which the installations are checked for changes.
const CHECK_EVERY: Duration = Duration::from_secs(60);
/// It runs at the lowest priority, so a busy host takes long.
const TIMEOUT: Duration = Duration::from_secs(900);
const RETRY_AFTER: Duration = Duration::from_secs(6 * 3600);
/// The disk space for the archive, its copy and the files of the training.
const NEEDED_BYTES: u64 = 512 << 20;

/// Returns the options with which a JVM uses an archive. It silently ignores one that does not suit it, or is damaged.
pub(super) fn jvm_options(archive: &Path) -> [String; 3] {
    let path = format!("-XX:SharedArchiveFile={}", archive.display());
    [path, "-XX:+VerifySharedSpaces".into(), "-Xlog:cds*=off".into()]
}

/// Makes the archives that are missing, for as long as the node runs.
pub(crate) async fn keep_archives(options: NodeOptions, support: Arc<ApplicationSupport>) {
    let mut tried: HashMap<PathBuf, Instant> = HashMap::new();
    if !options.config.flink_direct_start {
        return;
    }
    loop {
        tried.retain(|_, at| at.elapsed() < RETRY_AFTER);
        for line in support.installations.homes.keys() {
            let Ok(cache) = Cache::of(&options, &support, line).await else { continue };
            if cache.archive().exists() || tried.contains_key(&cache.dir) {
                continue;
            }
            match make(&options, &support, &cache).await {
                Ok(()) => tracing::info!(flink = line, "made a class data archive"),
                Err(reason) => {
                    tracing::info!(
                        flink = line,
                        reason,
                        "Flink's processes start without a class data archive"
                    );
                    tried.insert(cache.dir, Instant::now());
                }
            }
        }
        sleep(CHECK_EVERY).await;
    }
}

async fn make(options: &NodeOptions, support: &ApplicationSupport, cache: &Cache) -> Result<(), String> {
    check(options, support, cache)?;
    // Any size gives the same JVM and class path.
    let size = BTreeMap::from([("taskmanager.memory.process.size".into(), "4g".into())]);
    let command = cache.command(options, support, Kind::TaskManager, &size).await?;
    let helper = FlinkHelper::new(&support.work_dir, "flink-training", &cache.home);
    // Otherwise any user of the host could submit a job to the training, and so put code into the archive.
    let credential = ApplicationCredential::generate("training").map_err(|error| error.to_string())?;
    let (settings, files) = settings::security(support, Some(credential), &helper.dir().launch_dir())?;
    let (program, args) = (find_program("nice")?, training_arguments(&command, &helper)?);
    helper
        .run(options, Task { program, args, variables: BTreeMap::new(), settings, files, timeout: TIMEOUT })
        .await?;
    let (from, dir, to) = (helper.dir().current_dir().join(OUTPUT), cache.dir.clone(), cache.archive());
    if !from.symlink_metadata().is_ok_and(|found| found.is_file()) {
        return Err("it needs Java 13 or later, with its default archive".into());
    }
    blocking(move || super::create(&dir).and_then(|()| publish(&from, &to)))
        .await
        .map_err(|error| error.to_string())
}

/// Returns why no archive can be made.
fn check(options: &NodeOptions, support: &ApplicationSupport, cache: &Cache) -> Result<(), String> {
    // Such as a version manager's script, behind which the JVM can change unnoticed.
    let java = conf::java(&configuration(&Kind::TaskManager.script(&cache.home)));
    if let Some(java) = java.filter(|java| java_paths(java).len() < 2) {
        return Err(format!("{} is not in a Java installation: set JAVA_HOME", java.display()));
    }
    let disk = rustix::fs::statvfs(&support.work_dir).map_err(|error| error.to_string())?;
    let has_space =
        disk.f_bavail.saturating_mul(disk.f_frsize) >= options.config.min_free.0.saturating_add(NEEDED_BYTES);
    has_space.then_some(()).ok_or_else(|| "work-dir has too little free space".to_owned())
}

/// Takes only the modules and the JARs of a command. Its other options may open ports or load agents.
fn training_arguments(command: &Command, helper: &FlinkHelper) -> Result<Vec<String>, String> {
    let class_path =
        command.args.iter().skip_while(|arg| *arg != "-classpath").nth(1).ok_or("there is no class path")?;
    // An archive also serves a longer class path, and cannot be made of one with a directory.
    let jars = Vec::from_iter(class_path.split(':').take_while(|entry| entry.ends_with(".jar")));
    let is_module_option = |arg: &&String| {
        ["--add-exports=", "--add-opens=", "-Djava.security.manager="]
            .iter()
            .any(|start| arg.starts_with(start))
    };
    let conf = helper.configuration().display().to_string();
    let own = [
        "-XX:+IgnoreUnrecognizedVMOptions".to_owned(),
        "-XX:+UseG1GC".into(),
        "-XX:TieredStopAtLevel=1".into(),
        "-Xmx512m".into(),
        ANY_PEER_NAME.into(),
        format!("-XX:ArchiveClassesAtExit={OUTPUT}"),
        "-Xlog:cds*=off".into(),
        format!("-Djava.io.tmpdir={}", helper.dir().current_dir().display()),
        format!("-Dlog.file={}/training.log", helper.dir().current_dir().display()),
        format!("-Dlog4j.configurationFile=file:{conf}/log4j-console.properties"),
        "-classpath".into(),
        jars.join(":"),
        TRAINING.into(),
        conf,
    ];
    let start = ["-n", "19", &command.program].map(String::from);
    Ok(start.into_iter().chain(command.args.iter().filter(is_module_option).cloned()).chain(own).collect())
}

/// Copies the archive to a file that no job can write.
fn publish(from: &Path, to: &Path) -> io::Result<()> {
    atomic_file::replace_as_sole_writer(to, 0o600, |file| {
        io::copy(&mut File::open(from)?, file)?;
        file.set_permissions(Permissions::from_mode(0o644))
    })
}
