//! Puts a release, a Java or a Flink on a host, from this machine or from another host.

use std::io::{self, Write};
use std::process::Stdio;

use ctl_client::{exit::Failure, show::one_line};
use records::version::{OLDEST_SUPPORTED, is_too_old};

use super::{Release, Script, Site, warn};
use crate::{
    installation::{
        ConfigFile, Input, Terminal,
        survey::{Host, version_in},
    },
    setup::Process,
};

impl Site {
    /// Copies a release beside a host's software, and checks the configs of `processes` with it.
    pub(crate) fn stage(&self, host: &str, release: &Release, processes: &[&Process]) -> Result<(), Failure> {
        if release.is_package && self.systemd.is_none() {
            return Err(Failure::usage(
                "the start scripts need an archive; if systemd runs the cluster, pass --systemd",
            ));
        }
        let printed = self.receive(host, release.is_package, &|to| release.pack(to))?;
        let version = version_in(&printed);
        if is_too_old(version) {
            return Err(Failure::usage(format!(
                "{} has version {version}: this metactl installs only {OLDEST_SUPPORTED} and newer",
                release.path.display()
            )));
        }
        processes.iter().try_for_each(|process| self.check_config(process, true))?;
        self.run(host, Script::Software, &["staged", &release.digest])
    }

    /// Returns what the received binary prints for `--version`.
    fn receive(&self, host: &str, is_package: bool, files: Input) -> Result<String, Failure> {
        let operation = if is_package { "stage_package" } else { "stage_archive" };
        self.operate(host, Script::Software, &[operation], Some(files))
    }

    /// Replaces a host's software with the staged release, and restarts nothing.
    pub(crate) fn install(&self, host: &str) -> Result<(), Failure> {
        self.run(host, Script::Software, &["install_release"])
    }

    /// Gives a host the software that `source` has.
    pub(crate) fn provision(&self, host: &str, source: &str, found: &Host) -> Result<(), Failure> {
        let files = |to: &mut dyn Write| self.relay(source, &["pack"], to);
        if self.systemd.is_none() {
            return self.operate(host, Script::Software, &["provision"], Some(&files)).map(drop);
        }
        self.receive(host, found.has_package, &files)?;
        self.run(host, Script::Software, &["staged", found.release.as_deref().unwrap_or("unknown")])?;
        self.install(host)
    }

    /// Gives the host of a new node a Java, unless `config` names one. A failure is only a warning.
    pub(crate) fn provide_java(&self, process: &Process, config: &str) -> Result<(), Failure> {
        let names_java =
            ConfigFile::parse(config).is_ok_and(|config| config.text("engine.process.java").is_some());
        if !process.runs_jobs() || names_java {
            return Ok(());
        }
        let Process { name, host, .. } = process;
        let cause = self.operate(host, Script::Software, &["provide_java"], None)?;
        if !cause.is_empty() {
            let cause = one_line(cause.trim_end());
            warn(format!(
                "{host} has no Java, and {cause}; install Java 17, or set engine.process.java, and restart {name}"
            ));
        }
        Ok(())
    }

    /// Puts a Flink into `path` on the host of a node, unless one is there, and adds the plugin.
    pub(crate) fn install_flink(&self, node: &Process, path: &str, files: Input) -> Result<(), Failure> {
        if !self.has_directory(&node.host, &format!("{path}/lib"))? {
            self.operate(
                &node.host,
                Script::Software,
                &["receive_flink", path, node.kind.name()],
                Some(files),
            )?;
        }
        self.run(&node.host, Script::Software, &["install_flink", path])
    }

    /// Copies the Flink in `path` from `source`, unless the node's host has one there.
    pub(crate) fn copy_flink(&self, node: &Process, path: &str, source: &str) -> Result<(), Failure> {
        if self.has_directory(&node.host, &format!("{path}/lib"))? {
            return Ok(());
        }
        let files = |to: &mut dyn Write| self.relay(source, &["pack_flink", path], to);
        self.operate(&node.host, Script::Software, &["receive_flink", path, node.kind.name()], Some(&files))?;
        self.run(&node.host, Script::Software, &["mv", "-T", &format!("{path}.staged"), path])
    }

    /// Writes the output of an operation on `source` to `to`.
    fn relay(&self, source: &str, arguments: &[&str], to: &mut dyn Write) -> io::Result<()> {
        let mut pack = self.home.command(source, &self.words(Script::Software, arguments), Terminal::NoInput);
        let mut child = pack.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
        let copied = child.stdout.take().map_or(Ok(0), |mut archive| io::copy(&mut archive, to));
        let status = child.wait()?;
        copied?;
        if status.success() { Ok(()) } else { Err(io::Error::other(format!("cannot read them on {source}"))) }
    }
}
