//! Knows where a cluster is installed and what runs its processes, and carries out operations on its hosts.
//!
//! Each operation is a function of one of the shell scripts in this folder, which are sent over ssh.

mod flink;
mod history;
pub mod loaded;
mod new_user;
pub(crate) mod push;
mod release;
mod saved_configs;
mod software;
mod validity;

use std::io::Write;
use std::path::{Path, PathBuf};

use clap::Args;
use ctl_client::{
    address::without_scheme,
    cli::Globals,
    exit::{CONFLICT, Failure},
};
use serde::{Deserialize, Serialize};
use server_runtime::config::expand_path;

pub(crate) use self::flink::Flink;
pub(crate) use self::history::History;
pub(crate) use self::new_user::check_new_user;
pub(crate) use self::release::Release;
use crate::{
    installation::{
        Home, Input, Output, absolute_path,
        inventory::{self, Found},
        lists::replace_file,
        survey::Survey,
    },
    setup::{self, Kind, Location, Process, members},
};

const DEFAULT_HOME: &str = "/opt/metastore";
const DEFAULT_CONFIG_DIR: &str = "/etc/metastore";
/// The file in the cluster directory that says that systemd runs the processes.
const SYSTEMD_FILE: &str = "systemd.json";
/// The file in the cluster directory that exists while a restore is unfinished.
pub(crate) const RESTORE_FILE: &str = "restore.json";
/// The same for a recovery.
pub(crate) const RECOVERY_FILE: &str = "recover.json";

/// A script of operations.
#[derive(Clone, Copy)]
pub enum Script {
    /// `files.sh`: reads and writes the processes' TLS files.
    Files,
    /// `restore.sh`: replaces the processes' data with a backup.
    Restore,
    /// `software.sh`: installs releases, Java and Flink.
    Software,
    /// `units.sh`: manages the systemd units and their configs.
    Units,
}

impl Script {
    fn text(self) -> String {
        let functions = match self {
            Self::Files => include_str!("files.sh"),
            Self::Restore => concat!(include_str!("units.sh"), include_str!("restore.sh")),
            Self::Software => include_str!("software.sh"),
            Self::Units => include_str!("units.sh"),
        };
        format!("set -eu\n{functions}\"$@\"")
    }
}

/// The flags that locate an installation.
#[derive(Debug, Args)]
pub(crate) struct SiteFlags {
    /// Path of the unpacked archive on every host [default: the archive that contains this program]
    #[arg(long, value_name = "DIR", env = "METASTORE_HOME", value_parser = expand_path)]
    home: Option<PathBuf>,
    /// Directory with ROLE.toml on the hosts, under systemd [default: /etc/metastore]
    #[arg(long, value_name = "DIR")]
    config_dir: Option<String>,
    #[command(flatten)]
    location: Location,
}

/// The flag that selects systemd.
#[derive(Debug, Args)]
pub(crate) struct SystemdFlag {
    /// The processes run as the systemd units metastore-ROLE, and not under start-cluster.sh. A cluster directory
    /// remembers this.
    #[arg(long, env = "METASTORE_SYSTEMD", value_parser = clap::builder::BoolishValueParser::new())]
    pub systemd: bool,
}

/// The content of [`SYSTEMD_FILE`].
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Systemd {
    home: PathBuf,
    config_dir: String,
}

impl Systemd {
    fn read(directory: &Path) -> Result<Option<Self>, Failure> {
        let path = directory.join(SYSTEMD_FILE);
        match std::fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| Failure::of_file(&path, error)),
            Err(_) if !path.exists() => Ok(None),
            Err(error) => Err(Failure::of_file(&path, error)),
        }
    }
}

/// Where the cluster is installed, and what runs its processes.
pub struct Site {
    /// Where the hosts have the archive.
    pub home: Home,
    /// The directory of the units' configs, if systemd runs the processes.
    pub systemd: Option<String>,
    /// The cluster directory, if this machine has one.
    pub(crate) directory: Option<PathBuf>,
}

impl Site {
    pub(crate) fn open(flags: &SiteFlags, is_systemd: bool) -> Result<Self, Failure> {
        let own = || own_home().filter(|_| !is_systemd);
        let path = flags.home.clone().or_else(own).unwrap_or_else(|| DEFAULT_HOME.into());
        let path = std::path::absolute(&path).map_err(|error| Failure::of_file(&path, error))?;
        // An archive that the start scripts have used has its own cluster.
        let is_in_use = path.join("secure").exists() || (!is_systemd && path.join("run").exists());
        let found = || Some(flags.location.path().ok()?).filter(|it| !is_in_use && setup::is_directory(it));
        let named_directory = flags.location.named().map(Path::to_owned).or_else(found).map(absolute_path);
        let mut site = Self::of_home(Home { path, named_directory, this_machine: Vec::new() })?;
        if is_systemd || site.systemd.is_some() {
            let remembered = site.systemd.take();
            site.systemd = flags.config_dir.clone().or(remembered).or(Some(DEFAULT_CONFIG_DIR.to_owned()));
        }
        if let Some(home) = flags.home.as_ref().and_then(|home| std::path::absolute(home).ok()) {
            site.home.path = home;
        }
        Ok(site)
    }

    /// The installation of the cluster that `globals` names, with its processes, for a command that has no `--dir`.
    /// `None` if this machine has no cluster directory, or that of another cluster.
    pub fn of_context(globals: &Globals) -> Option<(Self, Vec<Process>)> {
        let flags = SiteFlags { home: None, config_dir: None, location: Location::of_environment() };
        let site = Self::open(&flags, false).ok()?;
        let listed = members::listed(site.directory.as_deref()?).ok()?;
        let mut named = globals.endpoints.iter().chain(&globals.dispatchers);
        let is_listed = |url: &String| {
            listed.iter().any(|process| process.address().eq_ignore_ascii_case(without_scheme(url)))
        };
        named.any(is_listed).then_some((site, listed))
    }

    /// The installation of an archive, or the one that its cluster directory remembers.
    pub(crate) fn of_home(mut home: Home) -> Result<Self, Failure> {
        let candidate = home.named_directory.clone().unwrap_or_else(|| home.path.join("secure"));
        if candidate.join(".commit").exists() {
            // This completes a change that was interrupted.
            members::listed(&candidate)?;
        }
        let Some(Found::Directory(directory)) = inventory::find(&home)? else {
            return Ok(Self { home, systemd: None, directory: None });
        };
        let systemd = Systemd::read(&directory)?.map(|remembered| {
            home.path = remembered.home;
            remembered.config_dir
        });
        Ok(Self { home, systemd, directory: Some(directory) })
    }

    /// The cluster directory, for a command that cannot work without one.
    pub(crate) fn cluster_directory(&self) -> Result<&Path, Failure> {
        self.directory.as_deref().ok_or_else(|| {
            Failure::usage(
                "this needs the cluster directory: run the command as the user who has it, or name it with --dir or \
                 METASTORE_SECURE_DIR; for a new cluster, 'metactl cluster init' writes one; if it is lost, see \
                 'Replace a lost cluster directory' in the manual",
            )
        })
    }

    /// Stores that systemd runs the processes, and where the cluster directory is, so that later commands need no flags.
    pub(crate) fn remember(&self) -> Result<(), Failure> {
        let (Some(directory), Some(config_dir)) = (&self.directory, self.systemd.clone()) else {
            return Ok(());
        };
        let systemd = Systemd { home: self.home.path.clone(), config_dir };
        replace_file(&directory.join(SYSTEMD_FILE), &format!("{:#}\n", ctl_client::show::json(&systemd)))?;
        setup::remember(directory);
        Ok(())
    }

    /// Fails while a restore or a recovery is unfinished. Replicas that start without their data could then form an
    /// empty cluster.
    pub(crate) fn check_no_restore(&self) -> Result<(), Failure> {
        let Some(directory) = &self.directory else { return Ok(()) };
        for (command, file) in [("restore", RESTORE_FILE), ("recover", RECOVERY_FILE)] {
            let path = directory.join(file);
            if path.exists() {
                let text = format!(
                    "'metactl cluster {command}' is unfinished (see {}): run it again",
                    path.display()
                );
                return Err(Failure::new(CONFLICT, text));
            }
        }
        Ok(())
    }

    /// A survey that has read no host yet.
    pub fn survey(&self) -> Survey {
        Survey::new(self.systemd.clone())
    }

    /// The config file of a role on the hosts.
    pub(crate) fn config(&self, kind: Kind) -> String {
        format!("{}/{}.toml", self.systemd.clone().unwrap_or_else(|| self.home.file("conf")), kind.name())
    }

    fn words(&self, script: Script, arguments: &[&str]) -> Vec<String> {
        self.home.script(&script.text(), arguments, self.systemd.as_deref())
    }

    /// Runs an operation, and returns its output.
    pub fn operate(
        &self,
        host: &str,
        script: Script,
        arguments: &[&str],
        input: Option<Input>,
    ) -> Result<String, Failure> {
        report(self.home.run(host, &self.words(script, arguments), input))
    }

    /// Runs an operation that reads nothing, and prints only warnings.
    pub(crate) fn run(&self, host: &str, script: Script, arguments: &[&str]) -> Result<(), Failure> {
        self.operate(host, script, arguments, None).map(drop)
    }

    pub(crate) fn has_directory(&self, host: &str, path: &str) -> Result<bool, Failure> {
        Ok(!self.operate(host, Script::Files, &["is_directory", path], None)?.is_empty())
    }

    /// Reads the config file of a process on its host.
    pub(crate) fn read_config(&self, process: &Process) -> Result<String, Failure> {
        self.operate(&process.host, Script::Files, &["cat", &self.config(process.kind)], None)
    }

    /// Replaces the content of a config file that exists.
    pub(crate) fn write_config(&self, process: &Process, text: &str) -> Result<(), Failure> {
        let input = |to: &mut dyn Write| to.write_all(text.as_bytes());
        let arguments = ["write", &self.config(process.kind), &text.len().to_string()];
        self.operate(&process.host, Script::Files, &arguments, Some(&input)).map(drop)
    }

    /// Gives a unit its Java, its TLS files, its directories and, last, its first config.
    pub(crate) fn configure_unit(&self, process: &Process, text: &str) -> Result<(), Failure> {
        self.provide_java(process, text)?;
        let mut directories = Vec::new();
        let lines = text.lines().filter_map(|line| line.split_once('='));
        for (_, value) in
            lines.filter(|(key, _)| ["data-dir", "wal-dir", "work-dir", "web.tmpdir"].contains(&key.trim()))
        {
            directories.push(syntax::text::unquote(value).to_owned());
        }
        if let Some(directory) = &self.directory {
            self.install_secrets(process, &members::secrets_on_host(directory, &process.name)?, &[])?;
            let root = members::data_on_hosts(directory)?;
            if directories.iter().any(|path| Path::new(path).starts_with(&root)) {
                directories.insert(0, root.display().to_string());
            }
        }
        let size = text.len().to_string();
        let mut arguments = vec!["configure", process.kind.name(), &size];
        arguments.extend(directories.iter().map(String::as_str));
        let input = |to: &mut dyn Write| to.write_all(text.as_bytes());
        self.operate(&process.host, Script::Units, &arguments, Some(&input)).map(drop)
    }

    /// Copies the TLS files of a unit into `secrets` on its host. Each of `used` is `FILE=PATH`, for a path that must
    /// then have that file's content.
    fn install_secrets(&self, process: &Process, secrets: &str, used: &[String]) -> Result<(), Failure> {
        let directory = self.cluster_directory()?;
        let files = |to: &mut dyn Write| inventory::pack(directory, &process.name, to);
        let mut arguments = vec!["install_secrets", process.kind.name(), secrets];
        arguments.extend(used.iter().map(String::as_str));
        self.operate(&process.host, Script::Files, &arguments, Some(&files)).map(drop)
    }

    /// Fails unless the installed `metastored`, or the staged one, runs on the host and accepts the process's config.
    pub(crate) fn check_config(&self, process: &Process, is_staged: bool) -> Result<(), Failure> {
        let (host, role) = (&process.host, process.kind.name());
        if self.systemd.is_some() {
            return self.run(host, Script::Units, &["check", role, if is_staged { "staged" } else { "" }]);
        }
        // The start scripts complete a config with their own settings, so only its keys can be checked.
        let metastored = self.home.file(if is_staged { ".staged/bin/metastored" } else { "bin/metastored" });
        self.run(
            host,
            Script::Files,
            &[&metastored, role, "--config", &self.config(process.kind), "--print-config"],
        )
    }

    pub(crate) fn systemctl(&self, process: &Process, verb: &[&str]) -> Result<(), Failure> {
        self.run(&process.host, Script::Units, &[&["control", process.kind.name()], verb].concat())
    }
}

/// The archive that contains this program. A link to it is preferred, because the start scripts also keep the path by
/// which they were called, and a new host gets only one path.
fn own_home() -> Option<PathBuf> {
    let real = setup::home().canonicalize().ok()?;
    let search = std::env::var_os("PATH").unwrap_or_default();
    let called =
        std::env::args_os().next().and_then(|program| Some(PathBuf::from(program).parent()?.to_owned()));
    let above = called
        .into_iter()
        .chain(std::env::split_paths(&search))
        .filter_map(|bin| Some(bin.parent()?.to_owned()));
    let mut paths = above.chain(std::env::var_os("PWD").map(PathBuf::from)).chain([DEFAULT_HOME.into()]);
    paths.find(|path| path.is_absolute() && path.canonicalize().is_ok_and(|path| path == real)).or(Some(real))
}

/// Returns a command's output, and passes its warnings on.
pub(crate) fn report(output: Output) -> Result<String, Failure> {
    let warnings = output
        .err
        .lines()
        .filter(|line| output.is_ok && (line.starts_with("warning: ") || line.ends_with("SIGKILL")));
    warnings.for_each(|line| warn(line.trim_start_matches("warning: ")));
    output.into_result()
}

pub(crate) fn warn(text: impl std::fmt::Display) {
    ctl_client::show::Progress::new().line(format!("warning: {text}"));
}
