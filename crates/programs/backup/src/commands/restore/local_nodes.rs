//! Checks that a `--work-dir` of `backup restore` belongs to a node. Packages in any other directory would all be LOST.

use std::path::{Path, PathBuf};
use std::process::Command;

use ctl_client::{
    exit::Failure,
    local::metastored::{ReplicaFlags, metastored},
};

/// Where the systemd units have their configs.
const UNIT_CONFIGS: &str = "/etc/metastore";
/// The key with which a dispatcher runs no jobs, and so keeps no packages.
const SEPARATE_JOBMASTERS: &str = "jobmanager.jobmaster.single.enable";

/// What the configs on this host say about its nodes.
#[derive(Default)]
pub(crate) struct LocalNodes {
    /// Each config of a process that runs jobs, with its `work-dir`.
    nodes: Vec<(PathBuf, PathBuf)>,
    /// The config of a dispatcher that runs no jobs.
    dispatcher: Option<PathBuf>,
}

impl LocalNodes {
    /// Reads the configs beside the replica's, or those of the units if no replica is restored.
    pub(crate) fn find(replica: &ReplicaFlags) -> Self {
        let directory = match replica.config() {
            Some(config) => config.parent(),
            None if replica.names_a_replica() => None,
            None => Some(Path::new(UNIT_CONFIGS)),
        };
        let mut found = Self::default();
        // The start scripts, whose configs are beside the host lists, set `work-dir` on the command line.
        let Some(directory) = directory.filter(|it| !it.join("REPLICAS").exists()) else { return found };
        for role in ["dispatcher", "jobmaster"] {
            let config = directory.join(format!("{role}.toml"));
            let Some(printed) = print_config(role, &config) else { continue };
            if role == "dispatcher" && value(&printed, SEPARATE_JOBMASTERS) == Some("true") {
                found.dispatcher = Some(config);
            } else if let Some(work_dir) = value(&printed, "work-dir") {
                found.nodes.push((config, work_dir.into()));
            }
        }
        found
    }

    /// Fails if the configs contradict `work_dir`. Returns a warning if nothing shows that it is a node's.
    pub(crate) fn check(&self, work_dir: &Path) -> Result<Option<String>, Failure> {
        // Only a process that runs jobs leaves both.
        let was_used = work_dir.join("boots").is_file() && work_dir.join("icp-store").is_dir();
        if self.nodes.iter().any(|(_, configured)| resolve(configured) == resolve(work_dir)) {
            return Ok(None);
        }
        let describe =
            |(config, dir): &(PathBuf, PathBuf)| format!("{} sets {}", config.display(), dir.display());
        let configured = match (&self.nodes[..], &self.dispatcher) {
            ([], None) if was_used => return Ok(None),
            ([], None) => {
                return Ok(Some(format!(
                    "no node has used {}: the packages will be LOST unless it is the work-dir of a node",
                    work_dir.display()
                )));
            }
            ([], Some(config)) => format!("the dispatcher of {} runs no jobs", config.display()),
            (nodes, _) => nodes.iter().map(describe).collect::<Vec<_>>().join(", and "),
        };
        Err(Failure::usage(format!(
            "--work-dir {} is not the work-dir of a node on this host, so the packages would be LOST: {configured}; \
             correct it, or pass --force; nothing was restored",
            work_dir.display()
        )))
    }
}

/// `None` if the file is missing, unreadable or invalid.
fn print_config(role: &str, config: &Path) -> Option<String> {
    if !config.is_file() {
        return None;
    }
    let output =
        Command::new(metastored()).args([role, "--print-config", "--config"]).arg(config).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Finds the value in the line `KEY = VALUE  # SOURCE`.
fn value<'a>(printed: &'a str, key: &str) -> Option<&'a str> {
    let rest = printed.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(" = "))?;
    Some(syntax::text::unquote(rest.rsplit_once("  # ")?.0))
}

/// Makes a path absolute, and resolves the links in the part of it that exists.
fn resolve(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let resolved =
        |existing: &Path| Some(existing.canonicalize().ok()?.join(path.strip_prefix(existing).ok()?));
    path.ancestors().find_map(resolved).unwrap_or(path.clone())
}
