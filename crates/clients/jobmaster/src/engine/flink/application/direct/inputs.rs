//! Lists what the command of Flink's scripts depends on, and recognizes the cases in which only they can compute it.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use records::jobs::LaunchSettings;
use records::record::Job;

use crate::config::NodeOptions;
use crate::engine::flink::application::{Kind, settings};
use crate::engine::flink::conf;
use crate::engine::flink::submission::configuration;
use crate::sandbox::{inherited_variables, java_paths};

/// Changes whenever a cached file of an earlier release must not be used.
const FORMAT: u32 = 2;

const SCRIPTS: [&str; 5] =
    ["config.sh", "bash-java-utils.sh", "flink-console.sh", "standalone-job.sh", "taskmanager.sh"];
/// The results of [`scripts_hash`] for Flink 1.19 and 1.20, 2.0 and 2.1, and 2.2 and 2.3. Other scripts may read anything,
/// or do more than compute a command.
const KNOWN_SCRIPTS: [&str; 3] = ["d4f1c643ecae2cfc", "4fdf492420129187", "07116c7d0109aa32"];

/// The starts of the variables that change what the scripts do.
const VARIABLES: [&str; 15] = [
    "BASH",
    "DYNAMIC_PARAMETERS",
    "FLINK_",
    "HADOOP_",
    "HBASE_",
    "HOSTNAME",
    "JAVA_HOME",
    "MAX_LOG_FILE_NUMBER",
    "PATH",
    "ROOT_LOG_LEVEL",
    "SQL_GATEWAY_CLASSPATH",
    "STD_REDIRECT_TO_FILE",
    "USER",
    "YARN_",
    "_FLINK_",
];
/// The scripts put these on the class path if they exist.
const PROBED_PATHS: [&str; 2] = ["/etc/hadoop/conf", "/etc/hbase/conf"];

/// The starts of the keys from which Flink computes the size of a process.
const JOB_MANAGER_KEYS: [&str; 2] = ["jobmanager.heap.", "jobmanager.memory."];
const TASK_MANAGER_KEYS: [&str; 5] = [
    "external-resource",
    "taskmanager.cpu.",
    "taskmanager.heap.",
    "taskmanager.memory.",
    "taskmanager.network.",
];

/// True for a variable that the scripts read.
pub(super) fn is_read(variable: &str) -> bool {
    VARIABLES.iter().any(|start| variable.starts_with(start))
}

/// Returns the settings of a run on which the command of its process depends, or why the scripts must see the whole run.
pub(super) fn size_of(job: &Job) -> Result<BTreeMap<String, String>, String> {
    let (kind, configuration) = (Kind::of(job), &job.spec.configuration);
    let process = kind.process(job);
    let variables = process
        .spec
        .configuration
        .keys()
        .filter_map(|key| LaunchSettings::variable_of(key, process.spec.engine));
    let secrets = &job.options.secret_env;
    if let Some(name) = variables.chain(secrets.keys().map(String::as_str)).find(|name| is_read(name)) {
        return Err(format!("the run sets the variable {name}"));
    }
    if let Some(key) =
        configuration.keys().find(|key| key.starts_with("env.") && !LaunchSettings::is_key(key))
    {
        return Err(format!("the run sets {key}"));
    }
    let starts: &[&str] = if kind == Kind::JobManager { &JOB_MANAGER_KEYS } else { &TASK_MANAGER_KEYS };
    let mut size = configuration.clone();
    size.retain(|key, _| starts.iter().any(|start| key.starts_with(start)));
    size.extend(settings::size(job));
    // The scripts expand their values, and the result is shared with other users.
    let is_plain = |text: &str| text.chars().all(|it| it.is_ascii_alphanumeric() || " .-_".contains(it));
    match size.iter().find(|(key, value)| !is_plain(key) || !is_plain(value)) {
        Some((key, _)) => Err(format!("{key} has special characters")),
        None => Ok(size),
    }
}

/// Returns a hash of everything besides the run that a command or an archive depends on, or why none can be kept.
pub(super) fn fingerprint(options: &NodeOptions, home: &Path) -> Result<String, String> {
    let scripts = scripts_hash(home)?;
    if !KNOWN_SCRIPTS.contains(&scripts.as_str()) {
        return Err(format!(
            "the scripts in {} were changed, or are of an unknown version",
            home.join("bin").display()
        ));
    }
    let installation = conf::read(&configuration(&Kind::TaskManager.script(home)))?;
    let mut variables: Vec<_> =
        inherited_variables(options).filter(|(name, _)| is_read(&name.to_string_lossy())).collect();
    variables.sort();
    let inherited = variables.iter().map(|(name, value)| (name.to_string_lossy(), value.to_string_lossy()));
    let mut all = installation.iter().map(|(key, value)| (key.into(), value.into())).chain(inherited);
    let is_evaluated = |name: &str| name.starts_with("env.java.") || name.starts_with("FLINK_ENV_JAVA_");
    if let Some((name, _)) = all.find(|(name, value)| is_evaluated(name) && is_computed(value)) {
        return Err(format!("the shell computes a part of {name}"));
    }
    let lib = variables
        .iter()
        .find(|(name, _)| name == "FLINK_LIB_DIR")
        .map_or(home.join("lib"), |(_, dir)| dir.into());
    let conf = configuration(&Kind::TaskManager.script(home));
    let java = conf::java(&conf).into_iter().flat_map(|java| java_paths(&java));
    let mut files: Vec<PathBuf> =
        java.map(|path| if path.is_dir() { path.join("lib/modules") } else { path }).collect();
    files.extend(
        files_below(&lib).into_iter().chain(["config.yaml", "flink-conf.yaml"].map(|name| conf.join(name))),
    );
    let files = Vec::from_iter(files.iter().map(|path| {
        let found = path.metadata().map(|it| (it.len(), it.mtime(), it.mtime_nsec())).ok();
        (path, path.canonicalize().ok(), found)
    }));
    let probed = PROBED_PATHS.map(|path| Path::new(path).exists());
    let (host, sandbox) = (rustix::system::uname().nodename().to_owned(), &options.config.sandbox);
    let user = options.sandbox.level.as_ref().map(|level| (&level.account.name, level.has_own_root));
    let text = format!("{:?}", (FORMAT, scripts, variables, files, probed, host, user, &sandbox.read_paths));
    Ok(blake3::hash(text.as_bytes()).to_hex()[..32].to_owned())
}

/// True if the shell would put anything but the path of the log into these JVM options.
fn is_computed(options: &str) -> bool {
    let known = ["${FLINK_LOG_PREFIX}", "$FLINK_LOG_PREFIX", "${FLINK_LOG_DIR}", "$FLINK_LOG_DIR"];
    known.iter().fold(options.to_owned(), |rest, variable| rest.replace(variable, "")).contains(['$', '`'])
}

/// Hashes the code of the scripts, without their comments.
fn scripts_hash(home: &Path) -> Result<String, String> {
    let mut hasher = blake3::Hasher::new();
    for path in SCRIPTS.map(|name| home.join("bin").join(name)) {
        let text = fs::read_to_string(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        for line in text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
            hasher.update(line.as_bytes()).update(b"\n");
        }
    }
    Ok(hasher.finalize().to_hex()[..16].to_owned())
}

/// Lists the files in a directory and below it, in a stable order. Like the scripts, it follows no link to a directory.
pub(crate) fn files_below(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let is_dir = |entry: &fs::DirEntry| entry.file_type().is_ok_and(|kind| kind.is_dir());
    let mut files: Vec<_> = entries
        .flat_map(|entry| if is_dir(&entry) { files_below(&entry.path()) } else { vec![entry.path()] })
        .collect();
    files.sort();
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_path_of_the_log_may_be_expanded() {
        assert!(!is_computed("-Xlog:gc:${FLINK_LOG_PREFIX}.gc -XX:HeapDumpPath=$FLINK_LOG_DIR"));
        assert!(["-Da=$(date)", "-Da=`id`", "-Da=$$", "-Da=${HOME}"].into_iter().all(is_computed));
    }
}
